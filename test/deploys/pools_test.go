package deploys

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// This file tests the floor of a pool: the nodes of the service that have the run's tag.

var (
	inProd  = consulexec.WithTagRegexp("^prod$")
	inStage = consulexec.WithTagRegexp("^stage$")

	toleratesOne = consulexec.WithMaxFailures(2)

	dropsService = leaves()
	leavesGossip = change(func(f *fleet, node string) { f.after(minHealthyTime/2, func() { f.Leave(node) }) })
)

// tag gives the service these tags on a node, as in "prod,a". The service is critical if the list ends
// in "!", and has a warning if it ends in "?".
func (f *fleet) tag(node, word string) {
	tags := strings.TrimRight(word, "!?")
	f.SetServices(node, exectest.WithService(service, strings.Split(tags, ",")...))

	statuses := map[string]string{"": api.HealthPassing, "!": api.HealthCritical, "?": api.HealthWarning}
	f.SetHealth(node, service, statuses[word[len(tags):]])
}

func retags(word string) change {
	return func(f *fleet, node string) { f.tag(node, word) }
}

// runOnPools is runOnFleet for nodes with these tags. layout has a word for each node; see tag.
func runOnPools(t *testing.T, name, layout string, test func(*testing.T, *fleet)) {
	words := strings.Fields(layout)
	runOnFleet(t, name, len(words), func(t *testing.T, f *fleet) {
		for i, word := range words {
			f.tag(f.names[i], word)
		}
		test(t, f)
	})
}

// planDeploy returns the batches of a dry run, as in "n1 | n2 n3", and its error.
func (f *fleet) planDeploy(more ...consulexec.Option) (string, error) {
	plan, err := f.newCaller().prepare("deploy-v1", "v1", with(rollout, more...)...).Plan(f.t.Context())
	if err != nil {
		return "", err
	}

	var batches []string
	for _, batch := range plan.Batches {
		batches = append(batches, strings.Join(batch, " "))
	}
	return strings.Join(batches, " | "), nil
}

// checkPoolHalt checks that the pool prod has halted the call at a node, with exactly this advice.
func (c *call) checkPoolHalt(held, advice string) *call {
	c.t.Helper()
	return c.mustBeHeld("halted: service web can't spare " + held +
		`, because no other node with the tag "^prod$" counts as healthy: ` + advice + "; 1 of ")
}

func TestBatchesKeepTheFloorOfThePool(t *testing.T) {
	t.Parallel()
	const stage = " stage stage stage stage stage stage stage stage stage stage stage stage"
	tests := map[string]struct{ layout, floor, nodes, want string }{
		"the default keeps one": {layout: "prod prod prod stage", want: "n1 n2 | n3"},
		"so does any number":    {layout: "prod prod prod stage stage", floor: "2", want: "n1 n2 | n3"},
		"a percentage":          {layout: "prod prod prod prod" + stage, floor: "50%", want: "n1 n2 | n3 n4"},
		"is rounded up":         {layout: "prod prod prod" + stage, floor: "50%", want: "n1 | n2 | n3"},
		"but never needs all":   {layout: "prod prod" + stage, floor: "75%", want: "n1 | n2"},
		"a pool of one":         {layout: "prod stage", floor: "50%", want: "n1"},
		"no floor":              {layout: "prod prod stage", floor: "0", want: "n1 n2"},
		"the service's floor":   {layout: "prod prod prod stage", floor: "3", want: "n1 | n2 | n3"},
		"any tag of a node":     {layout: "a,prod prod,b preprod", want: "n1 | n2"},
		"unselected nodes":      {layout: "prod prod prod stage", nodes: "n1 n2", want: "n1 n2"},
		"broken nodes":          {layout: "prod prod! prod! stage", want: "n2 n3 | n1"},
		"warnings":              {layout: "prod prod? stage", want: "n2 | n1"},

		"a repair comes first": {layout: "prod prod prod!" + stage, floor: "50%", want: "n3 | n1 | n2"},
		"as do several": {
			layout: "prod prod prod! prod!" + stage, floor: "50%", want: "n3 n4 | n1 n2",
		},
		"unless the pool keeps its floor": {
			layout: "prod prod prod prod!" + stage, floor: "50%", want: "n4 n1 | n2 n3",
		},
		"also with a warning": {
			layout: "prod prod? prod!" + stage, floor: "50%", want: "n3 | n1 | n2",
		},
		"still short after a repair": {
			layout: "prod prod prod! prod! prod!" + stage, floor: "60%", nodes: "n1 n2 n3",
			want: "n3 | n1 | n2",
		},
		"below the percentage": {
			layout: "prod prod prod prod! prod!" + stage, floor: "60%", nodes: "n1 n2 n3",
			want: "n1 | n2 | n3",
		},
		"with only warnings": {
			layout: "prod? prod? prod? prod! prod!" + stage, floor: "60%", nodes: "n1 n2 n3",
			want: "n1 | n2 | n3",
		},
		"with some warnings": {
			layout: "prod prod prod? prod?" + stage, floor: "50%", nodes: "n1 n3", want: "n1 | n3",
		},
	}
	for name, test := range tests {
		runOnPools(t, name, test.layout, func(t *testing.T, f *fleet) {
			f.on("v1", setsInstance(service, api.HealthPassing).script())
			opts := options{inProd, allAtOnce}
			if test.floor != "" {
				opts = append(opts, consulexec.WithMinAvailable(test.floor))
			}
			if test.nodes != "" {
				opts = append(opts, named(test.nodes))
			}

			if got, err := f.planDeploy(opts...); got != test.want || err != nil {
				t.Errorf("the dry run has the batches %q and the error %v, want %q", got, err, test.want)
			}
			f.deploy("v1", opts...).mustSucceed().checkBatches(test.want)
		})
	}
}

func TestPoolHasOnlyTheInstancesThatCount(t *testing.T) {
	t.Parallel()
	runOnPools(t, "", "prod prod stage", func(_ *testing.T, f *fleet) {
		f.SetServices("n2", hasWeb, exectest.WithServiceInstance("admin", service, "prod"))
		f.SetHealth("n2", service, api.HealthCritical)

		f.deploy("v1", inProd, consulexec.WithServiceIDRegexp("^web$")).mustSucceed().checkBatches("n1")
	})
}

func TestCommandMayChangeTheTagOfItsPool(t *testing.T) {
	t.Parallel()
	runOnPools(t, "", "prod prod prod stage", func(_ *testing.T, f *fleet) {
		f.on("v1", retags("new").script())

		f.deploy("v1", inProd, oneByOne).mustSucceed().checkBatches("n1 | n2 | n3")
		f.rollBack("v1", allAtOnce, named("n1"), withID("undo-first")).mustSucceed().checkBatches("n1")
		f.rollBack("v1", allAtOnce).mustSucceed().checkBatches("n1 n2 | n3")
	})
}

func TestRollbackKeepsThePoolsOfItsNodes(t *testing.T) {
	t.Parallel()
	const layout = "prod prod stage stage"
	runOnPools(t, "one tag", layout, func(_ *testing.T, f *fleet) {
		f.deploy("v1", inProd, keepsHalf).mustSucceed()

		f.rollBack("v1", allAtOnce, keepsHalf).mustSucceed().checkBatches("n1 | n2")
	})
	runOnPools(t, "stages", layout, func(_ *testing.T, f *fleet) {
		f.deploy("v1", inStage).mustSucceed()
		f.deploy("v1", inProd).mustSucceed()

		f.rollBack("v1", allAtOnce).mustSucceed().checkBatches("n1 n3 | n2 n4")
	})
	runOnPools(t, "an earlier deploy", layout, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n4")
		f.deploy("v1", inStage).mustFail()
		f.on("v2", fails)
		f.deploy("v2", consulexec.WithTagRegexp("."), named("n4 n3")).mustFail(consulexec.ErrHalted)

		f.rollBack("v2", allAtOnce).mustSucceed().checkBatches("n4 | n3")
	})
	runOnPools(t, "its own tag", layout, func(_ *testing.T, f *fleet) {
		f.deploy("v1").mustSucceed()

		f.rollBack("v1", allAtOnce, inProd).mustSucceed().checkBatches("n1 | n2")
	})
	runOnPools(t, "no tag", layout, func(_ *testing.T, f *fleet) {
		f.deploy("v1", allAtOnce, keepsHalf).mustSucceed().checkBatches("n1 n2 | n3 n4")

		f.rollBack("v1", allAtOnce, keepsHalf).mustSucceed().checkBatches("n1 n2 | n3 n4")
	})
	runOnPools(t, "no floor", layout, func(_ *testing.T, f *fleet) {
		f.deploy("v1", inProd).mustSucceed()

		f.rollBack("v1", allAtOnce, liftsFloors).mustSucceed().checkBatches("n1 n2")
	})
	runOnPools(t, "a partner without the tag", layout, func(_ *testing.T, f *fleet) {
		f.on("v1", retags("new").script(), "n2")
		f.deploy("v1", inProd).mustSucceed()

		f.rollBack("v1", consulexec.WithoutNodes("n2")).checkPoolHalt("n1", "repair n2"+orAdd+orLift)
	})
	runOnPools(t, "a partner that it has left without the tag", layout, func(_ *testing.T, f *fleet) {
		f.deploy("v1", inProd).mustSucceed()
		f.on("v0", retags("old").script(), "n2")
		f.rollBack("v1", named("n2")).mustSucceed()

		f.rollBack("v1", named("n1")).mustBeHeld("can't spare n1")
	})
	runOnPools(t, "further attempts", layout, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n2")
		f.deploy("v1", inProd).mustFail()
		f.deploy("v1", inProd, withID("retry")).mustFail(consulexec.ErrHalted).checkBatches("n2")
		undo := with(rollout, allAtOnce, consulexec.WithRollbackOf("retry"))

		f.on("v0", failsDeregistered, "n1")
		f.start("undo-1", "v0", undo...).mustFail().checkBatches("n2 | n1")
		f.start("undo-2", "v0", with(undo, consulexec.WithoutNodes("n1"))...).mustBeHeld("can't spare n2")

		f.on("v0", retags("prod").script(), "n1")
		f.start("undo-3", "v0", undo...).mustSucceed().checkBatches("n1 | n2")
	})
	runOnPools(t, "a node that is gone since an earlier attempt", layout, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n2")
		f.deploy("v1", inProd).mustFail()
		f.deploy("v1", inProd, withID("retry")).mustFail(consulexec.ErrHalted).checkBatches("n2")
		f.Leave("n1")

		undo := with(rollout, consulexec.WithRollbackOf("retry"))
		for _, more := range (options{allAtOnce, withoutDown, consulexec.WithoutNodes("n1")}) {
			f.start("undo", "v0", with(undo, more)...).mustBeHeld("can't spare n2", "repair n1")
		}
	})
	runOnPools(t, "a node that is gone", layout, func(_ *testing.T, f *fleet) {
		f.on("v1", leavesGossip.script(), "n2")
		f.deploy("v1", inProd).mustFail()

		withoutSecond := consulexec.WithoutNodes("n2")
		f.rollBack("v1", withoutSecond).checkPoolHalt("n1", "repair n2"+orAdd+orLift).checkBatches("")

		f.tag("n3", "prod")
		f.rollBack("v1", withoutSecond).mustSucceed().checkBatches("n1")
	})
}

func TestRollbackRepairsAPoolBeforeItTakesAServingNode(t *testing.T) {
	t.Parallel()
	const layout = "prod prod prod stage stage stage"
	breakSecond := func(f *fleet) {
		f.on("v1", retags("prod!").script(), "n2")
		f.deploy("v1", inProd, keepsHalf).mustFail(consulexec.ErrHalted).checkBatches("n1 | n2")
	}

	runOnPools(t, "the repair succeeds", layout, func(_ *testing.T, f *fleet) {
		breakSecond(f)
		f.on("v0", retags("prod").script())

		f.rollBack("v1", allAtOnce, keepsHalf).mustSucceed().checkBatches("n2 | n1")
	})
	runOnPools(t, "the repair fails", layout, func(_ *testing.T, f *fleet) {
		breakSecond(f)
		f.on("v0", fails, "n2")

		f.rollBack("v1", allAtOnce, keepsHalf).mustFail(consulexec.ErrHalted).checkBatches("n2")
	})
	runOnPools(t, "another pool does not wait", layout+" other other", func(_ *testing.T, f *fleet) {
		f.deploy("v1", inStage, keepsHalf).mustSucceed()
		f.deploy("v1", inProd, keepsHalf).mustSucceed()
		f.tag("n2", "prod!")
		f.on("v0", retags("prod").script(), "n2")

		f.rollBack("v1", allAtOnce, keepsHalf).mustSucceed().checkBatches("n2 n4 | n1 n5 | n3 n6")
	})
}

func TestRollbackAfterAScaleInKeepsAPercentageOfWhatRemains(t *testing.T) {
	t.Parallel()

	// scaleIn deploys to the pool, and lets all but its first nodes leave. It returns their exclusion.
	scaleIn := func(f *fleet, size, numLeft int) consulexec.Option {
		f.deploy("v1", inProd, allAtOnce, keepsHalf).mustSucceed()
		for _, name := range f.names[numLeft:size] {
			f.Leave(name)
		}
		return consulexec.WithoutNodes(f.names[numLeft:size]...)
	}

	runOnPools(t, "half have left", strings.Repeat("prod ", 60), func(t *testing.T, f *fleet) {
		excludesGone := scaleIn(f, 60, 30)

		for i, more := range (options{allAtOnce, withoutDown, excludesGone}) {
			undo := f.rollBack("v1", allAtOnce, keepsHalf, more, withID(fmt.Sprint("undo-", i)))
			undo.wait()
			if len(undo.batches) != 2 || len(strings.Fields(undo.batches[0])) != 15 {
				t.Errorf("%s has the batches %q, want two of 15 nodes", undo.ID(), undo.batches)
			}
		}
		f.checkNumWith("v0", 30)
	})

	// With so many other nodes, the service's floor limits no batch.
	layout := strings.Repeat("prod ", 8) + strings.Repeat("stage ", 12)
	runOnPools(t, "the pool keeps its own half", layout, func(_ *testing.T, f *fleet) {
		excludesGone := scaleIn(f, 8, 4)

		f.rollBack("v1", allAtOnce, keepsHalf, excludesGone).mustSucceed().checkBatches("n1 n2 | n3 n4")
	})
	runOnPools(t, "a survivor is no pool of one", layout, func(_ *testing.T, f *fleet) {
		excludesGone := scaleIn(f, 8, 1)

		f.rollBack("v1", allAtOnce, keepsHalf, excludesGone).mustBeHeld("can't spare n1").checkBatches("")
	})
	runOnPools(t, "crashed machines still count", layout, func(_ *testing.T, f *fleet) {
		f.deploy("v1", inProd, allAtOnce, keepsHalf).mustSucceed()
		for _, name := range f.names[4:8] {
			f.KillAgent(name)
		}

		f.rollBack("v1", allAtOnce, keepsHalf, withoutDown).mustSucceed().checkBatches("n1 | n2 | n3 | n4")
	})
	runOnPools(t, "so do the run's own nodes", layout, func(_ *testing.T, f *fleet) {
		f.deploy("v1", inProd, allAtOnce, keepsHalf, named("n5 n6 n7 n8")).mustSucceed()
		for _, name := range f.names[4:8] {
			f.Leave(name)
		}

		rest := f.deploy("v1", inProd, allAtOnce, keepsHalf, named("n1 n2 n3 n4"),
			consulexec.WithoutNodes(f.names[4:8]...))

		rest.mustSucceed().checkBatches("n1 | n2 | n3 | n4")
	})
	runOnPools(t, "also those of a rollback", layout, func(_ *testing.T, f *fleet) {
		f.deploy("v1", inProd, allAtOnce, keepsHalf).mustSucceed()
		f.on("v0", leavesGossip.script(), f.names[:4]...)
		f.rollBack("v1", allAtOnce, keepsHalf).mustFail(consulexec.ErrHalted).checkBatches("n1 n2 n3 n4")

		rest := f.rollBack("v1", allAtOnce, keepsHalf, consulexec.WithoutNodes(f.names[:4]...))

		rest.mustSucceed().checkBatches("n5 | n6 | n7 | n8")
	})
}

const (
	orAdd  = ", or add a node with that tag"
	orLift = `; if nothing needs that tag, give WithMinAvailable("0") for this call only`
)

func TestPoolHaltsAtItsLastNode(t *testing.T) {
	t.Parallel()
	const layout = "prod prod stage stage"
	runOnPools(t, "a dead partner", layout, func(t *testing.T, f *fleet) {
		f.KillAgent("n2")
		if _, err := f.planDeploy(inProd, withoutDown); !errors.Is(err, consulexec.ErrMinAvailable) {
			t.Errorf("the dry run has the error %v, want ErrMinAvailable", err)
		}
		f.deploy("v1", inProd, withoutDown).checkPoolHalt("n1", "repair n2"+orAdd+orLift).checkBatches("")
		f.deploy("v1", inProd, keepsHalf).mustBeHeld(orLift + ", in place of the run's value;")

		f.StartAgent("n2")
		f.deploy("v1", inProd, withoutDown).mustSucceed().checkBatches("n1 | n2")
	})
	runOnPools(t, "both floors hold", "prod prod stage", func(_ *testing.T, f *fleet) {
		f.KillAgent("n2")

		f.deploy("v1", inProd, withoutDown, keepsHalf).checkPoolHalt("n1", "repair n2"+orAdd)
	})
	runOnPools(t, "only the service's floor holds", "prod prod stage", func(_ *testing.T, f *fleet) {
		f.KillAgent("n3")

		const removal = "through an agent in its datacenter" + replaceMachine
		const withTags = "; replace a tagged node likewise, with its tags"
		f.deploy("v1", inProd, keepsHalf).mustBeHeld("2 of 3 nodes", removal+withTags)
		f.deploy("v1", keepsHalf).mustBeHeld(removal + "; 2 of 3 nodes skipped")
	})
	runOnPools(t, "the command failed", layout, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n1")

		const advice = "add a node with that tag, or retry under a new ID, because the command failed " +
			"on n1, but first make sure that the catalog still has the tag there"
		f.deploy("v1", inProd, toleratesOne).checkPoolHalt("n2", advice+orLift).checkBatches("n1")

		f.on("v1", succeeds)
		f.deploy("v1", inProd, toleratesOne, withID("retry")).mustSucceed().checkBatches("n1 | n2")
	})
	runOnPools(t, "the command of a rollback failed", layout, func(_ *testing.T, f *fleet) {
		f.deploy("v1", inProd).mustSucceed()
		f.on("v0", fails, "n1")

		f.rollBack("v1", toleratesOne).mustBeHeld("a new ID, because the command failed on n1" + orLift)
	})
	runOnPools(t, "no ID", layout, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n1")

		f.start("", "v1", with(rollout, inProd, toleratesOne)...).checkPoolHalt("n2", "repair n1"+orAdd)
	})
	runOnPools(t, "the canary has lost the service", layout, func(_ *testing.T, f *fleet) {
		f.on("v1", dropsService.script(), "n1")
		f.deploy("v1", inProd).mustFail(consulexec.ErrHalted)

		f.deploy("v1", inProd, toleratesOne).checkPoolHalt("n2", "repair n1"+orAdd+orLift)
		f.deploy("v1", inProd, toleratesOne, consulexec.WithoutNodes("n1")).
			checkPoolHalt("n2", "repair and stop excluding n1"+orAdd+orLift)

		f.tag("n1", "prod")
		f.deploy("v1", inProd, toleratesOne).mustSucceed().checkBatches("n2")
	})
}

func TestPoolOffersNoFloorOnlyForTheLastNodeToStart(t *testing.T) {
	t.Parallel()
	runOnPools(t, "two pools", "prod prod stage stage other other", func(t *testing.T, f *fleet) {
		f.deploy("v1", inStage).mustSucceed()
		f.deploy("v1", inProd).mustSucceed()
		f.KillAgent("n2")
		f.KillAgent("n4")

		held := f.rollBack("v1", allAtOnce, withoutDown).mustBeHeld("can't spare n1", "repair n2"+orAdd)

		if text := fmt.Sprint(held.wait().Err()); strings.Contains(text, "WithMinAvailable") {
			t.Errorf("got the error %q, want it not to offer a lower floor", text)
		}
	})
	runOnPools(t, "a silent node", "prod prod stage stage", func(_ *testing.T, f *fleet) {
		f.deploy("v1", inStage).mustSucceed()
		f.deploy("v1", inProd).mustSucceed()
		f.KillAgent("n2")
		thaw := f.freeze("n4")

		// A repeated call would also start n4, which may answer by then.
		f.rollBack("v1", allAtOnce, withoutDown).mustBeHeld("repair n2" + orAdd + "; no response from 1 of")

		thaw()
		f.rollBack("v1", allAtOnce, withoutDown).checkPoolHalt("n1", "repair n2"+orAdd+orLift)
	})
	runOnPools(t, "a dry run", "prod prod stage stage", func(t *testing.T, f *fleet) {
		f.deploy("v1", inStage).mustSucceed()
		f.deploy("v1", inProd).mustSucceed()
		f.KillAgent("n2")

		undo := with(rollout, allAtOnce, withoutDown, consulexec.WithRollbackOf("deploy-v1"))
		_, err := f.newCaller().prepare("undo-v1", "v0", undo...).Plan(t.Context())
		text := fmt.Sprint(err)
		if !strings.Contains(text, "after n3, n4") || strings.Contains(text, orLift) {
			t.Errorf("the dry run has the error %q, want a later halt that offers no lower floor", text)
		}

		held := f.start("undo-v1", "v0", undo...)
		held.checkPoolHalt("n1", "repair n2"+orAdd+orLift).checkBatches("n3 | n4")
		f.start("undo-v1", "v0", with(undo, liftsFloors)...).mustSucceed().checkBatches("n1")
	})
}

func TestRolloutWaitsForItsPoolToRecover(t *testing.T) {
	t.Parallel()
	runOnPools(t, "", "prod prod prod stage", func(_ *testing.T, f *fleet) {
		f.on("v1", func(context.Context, *fleet, string) int {
			f.tag("n3", "prod!")
			f.after(healthyDeadline/2, func() { f.tag("n3", "prod") })
			return 1
		}, "n1")

		f.deploy("v1", inProd, named("n1 n2"), toleratesOne).mustFail().checkBatches("n1 | n2")
	})
}

func TestNodeBehindABatchThatItsPoolHasFilledMayStillReturn(t *testing.T) {
	t.Parallel()
	runOnPools(t, "", "prod prod prod prod stage stage stage stage", func(_ *testing.T, f *fleet) {
		f.on("v1", setsInstance(service, api.HealthMaint).to("n3").script(), "n1")
		f.on("v1", setsInstance(service, api.HealthPassing).to("n3").script(), "n2")

		deploy := f.deploy("v1", inProd, keepsHalf, consulexec.WithBatches("1", "100%"))

		deploy.mustSucceed().checkBatches("n1 | n2 | n3 n4")
	})
}
