package deploys

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// This file tests the batches of rollouts that watch all services.

// provide sets the services of all nodes. layout has a word for each node, which lists its instances,
// as in "web,db db". An instance that ends in "!" is critical, and one that ends in "?" has a warning.
// "nomad" is a task of Nomad, and "-" stands for no service.
func (f *fleet) provide(layout string) {
	for i, word := range strings.Fields(layout) {
		f.provideOn(f.names[i], word)
	}
}

// provideOn is provide for one node.
func (f *fleet) provideOn(node, word string) {
	var instances []exectest.NodeOption
	statuses := make(map[string]string)
	for j, instance := range strings.Split(word, ",") {
		name := strings.TrimRight(instance, "!?")
		id := fmt.Sprint(name, "-", j)
		if name == "nomad" {
			id = "_nomad-task-1"
		}
		if name != "-" {
			instances = append(instances, exectest.WithServiceInstance(id, name))
		}

		switch instance[len(name):] {
		case "!":
			statuses[id] = api.HealthCritical
		case "?":
			statuses[id] = api.HealthWarning
		}
	}

	f.SetServices(node, instances...)
	for id, status := range statuses {
		f.SetHealth(node, id, status)
	}
}

// runOnLayout is runOnFleet for nodes with these services; see provide.
func runOnLayout(t *testing.T, name, layout string, test func(*testing.T, *fleet)) {
	runOnFleet(t, name, len(strings.Fields(layout)), func(t *testing.T, f *fleet) {
		f.provide(layout)
		test(t, f)
	})
}

// checkPatchBatches checks the batches of a patch and of its dry run.
func (f *fleet) checkPatchBatches(want string, more ...consulexec.Option) {
	f.t.Helper()
	var planned []string
	for _, batch := range f.planPatch(more...).Batches {
		planned = append(planned, strings.Join(batch, " "))
	}
	if got := strings.Join(planned, " | "); got != want {
		f.t.Errorf("the plan has the batches %q, want %q", got, want)
	}
	f.patch("patch", more...).mustSucceed().checkBatches(want)
}

func TestBatchesSpareEveryService(t *testing.T) {
	t.Parallel()
	tests := map[string]struct{ layout, sizes, want string }{
		"later nodes take the place of one that does not fit": {
			layout: "db db - - - - - -", sizes: "2", want: "n1 n3 | n2 n4 | n5 n6 | n7 n8",
		},
		"a quorum": {
			layout: "zk zk zk - - - - - -", sizes: "3", want: "n1 n4 n5 | n2 n6 n7 | n3 n8 n9",
		},
		"a quarter is rounded up": {
			layout: "db db db db db - - - -", sizes: "3", want: "n1 n2 n6 | n3 n4 n7 | n5 n8 n9",
		},
		"a larger share of the fleet is rounded down": {
			layout: "db db db db db db db - -", sizes: "5", want: "n1 n2 n3 n8 n9 | n4 n5 n6 | n7",
		},
		"every service of a node counts": {
			layout: "db,mq db mq - - - - -", sizes: "3", want: "n1 n4 n5 | n2 n3 n6 | n7 n8",
		},
		"a warning is serving":      {layout: "db db? - - -", sizes: "2", want: "n1 n3 | n2 n4 | n5"},
		"a critical service is not": {layout: "db db! db db -", sizes: "2", want: "n1 n2 | n3 n5 | n4"},
		"names ignore case":         {layout: "db DB - - -", sizes: "2", want: "n1 n3 | n2 n4 | n5"},
		"Nomad's tasks":             {layout: "nomad nomad - - -", sizes: "2", want: "n1 n2 | n3 n4 | n5"},
		"the last live node":        {layout: "db", sizes: "1", want: "n1"},
		"all at once":               {layout: "db db zk zk zk,mq!", sizes: "100%", want: "n1 n2 n3 n4 n5"},
		"a uniform fleet": {
			layout: "a,b a,b a,b a,b a,b a,b", sizes: "1,3", want: "n1 | n2 n3 n4 | n5 n6",
		},
	}
	for name, test := range tests {
		runOnLayout(t, name, test.layout, func(_ *testing.T, f *fleet) {
			f.checkPatchBatches(test.want, consulexec.WithBatches(strings.Split(test.sizes, ",")...))
		})
	}
}

// The floors are lifted, so that only the canaries limit these batches.
func TestEachServiceHasACanary(t *testing.T) {
	t.Parallel()
	tests := map[string]struct{ layout, want string }{
		"in a mixed fleet": {
			layout: "web web db db db mq mq", want: "n1 | n2 n3 n6 | n4 n5 n7",
		},
		"and each number of instances":       {layout: "a a,a a,a a,a a", want: "n1 | n2 n5 | n3 n4"},
		"a dead service is no canary":        {layout: "a,b! a a a", want: "n1 | n2 | n3 n4"},
		"nor is a warning":                   {layout: "a,b? a a a", want: "n1 | n2 | n3 n4"},
		"except for nodes with such a fault": {layout: "a,b! a,c! a,d? a", want: "n1 | n2 n3 n4"},
		"which any other node can be for":    {layout: "a a a,b! a", want: "n1 | n2 n3 n4"},
	}
	for name, test := range tests {
		runOnLayout(t, name, test.layout, func(_ *testing.T, f *fleet) {
			f.checkPatchBatches(test.want, consulexec.WithBatches("1", "100%"), liftsFloors)
		})
	}
}

func TestBatchesSpareConsulsServers(t *testing.T) {
	t.Parallel()
	server := exectest.ConsulServer()
	servers := nodeOptions{"n1": server, "n2": server, "n3": server}

	for _, status := range []string{api.HealthPassing, api.HealthCritical} {
		t.Run("a check of the node is "+status, func(t *testing.T) {
			withCustomFleet(t, 6, servers, func(_ *testing.T, f *fleet) {
				f.SetHealth("n1", "", status)
				repairs := change(func(f *fleet, node string) { f.SetHealth(node, "", api.HealthPassing) })
				f.on("v1", repairs.script())

				f.checkPatchBatches("n1 n4 | n2 n5 | n3 n6", consulexec.WithBatches("2"))
			})
		})
	}
}

func TestQuotasAllowForANodeThatAnEarlierGateDrained(t *testing.T) {
	t.Parallel()
	repeatAfterDrain := func(f *fleet, status string, batches consulexec.Option) *call {
		c := f.newCaller()
		drains := consulexec.WithGate(func(context.Context, []string, *consulexec.Result) error {
			f.SetHealth("n1", "", status)
			c.cancel()
			return nil
		})
		c.start("patch", "v1", with(patching, batches, drains)...).mustFail(context.Canceled)
		f.on("v1", change(func(f *fleet, node string) { f.SetHealth(node, "", api.HealthPassing) }).script())

		return f.patch("patch", batches, gate(0, nil))
	}

	runOnLayout(t, "with a check, it takes up its quota", "db db - - - -", func(_ *testing.T, f *fleet) {
		repeated := repeatAfterDrain(f, api.HealthCritical, consulexec.WithBatches("2"))

		repeated.mustSucceed().checkBatches("n1 n3 | n2 n4 | n5 n6")
	})
	runOnLayout(t, "in maintenance, it is absent", "zk zk zk zk zk - - - -", func(_ *testing.T, f *fleet) {
		repeated := repeatAfterDrain(f, api.HealthMaint, consulexec.WithBatches("1", "2"))

		repeated.mustFail().checkBatches("n2 | n3 n6 | n4 n7 | n5 n8 | n9")
	})
}

func TestQuarterIsOfTheNodesThatServeNow(t *testing.T) {
	t.Parallel()
	const layout = "- - db db db db db - -"

	// With five nodes, db could spare two.
	for name, lose := range map[string]change{
		"critical":     func(f *fleet, node string) { f.SetHealth(node, "db-0", api.HealthCritical) },
		"deregistered": leaves(),
		"out of service": func(f *fleet, node string) {
			f.SetHealth(node, "", api.HealthMaint)
		},
	} {
		runOnLayout(t, name, layout, func(t *testing.T, f *fleet) {
			f.on("v1", change(func(f *fleet, _ string) { lose(f, "n7") }).script(), "n1")

			patch := f.patch("patch", inPairs, withoutDown).mustSucceed()

			if second := patch.batches[1]; strings.Contains(second, "n4") {
				t.Errorf("the second batch is %q, want it to leave three of the four nodes of db", second)
			}
		})
	}

	runOnLayout(t, "nodes that are not selected do not count", layout, func(_ *testing.T, f *fleet) {
		f.checkPatchBatches("n1 n2 | n3 n8 | n4 n9 | n5 | n6", inPairs, consulexec.WithoutNodes("n7"))
	})
}

func TestQuotasDoNotWithdrawABatchAfterItsGate(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "", "db db db db db - - - -", func(t *testing.T, f *fleet) {
		var asked []string
		shrinks := consulexec.WithGate(func(_ context.Context, next []string, _ *consulexec.Result) error {
			asked = append(asked, strings.Join(next, " "))
			if len(asked) == 1 {
				for _, node := range f.names[:4] {
					f.SetServices(node, exectest.WithService("db"), exectest.WithService("new"))
				}
			}
			return nil
		})

		patch := f.patch("patch", consulexec.WithBatches("2"), shrinks).mustSucceed()

		if asked[0] != "n1 n2" || !slices.Equal(asked, patch.batches) {
			t.Errorf("got the batches %q after the questions %q, want the same, and n1 n2 first",
				patch.batches, asked)
		}
	})
}

func TestRepeatedCallKnowsTheCanariesOfEarlierCalls(t *testing.T) {
	t.Parallel()
	tests := map[string]struct{ layout, want string }{
		"the services of a verified node":   {layout: "a,b a,b a,b a,b", want: "n2 n3 n4"},
		"the numbers of their instances":    {layout: "a,a a,a a,a a a", want: "n2 n3 n4 | n5"},
		"a service that was critical there": {layout: "a,b! a a a", want: "n2 | n3 n4"},
		"or had a warning":                  {layout: "a? a? a? a?", want: "n2 n3 n4"},
	}
	for name, test := range tests {
		runOnLayout(t, name, test.layout, func(_ *testing.T, f *fleet) {
			c := f.newCaller()
			endsAtSecondBatch := consulexec.WithGate(
				func(_ context.Context, next []string, _ *consulexec.Result) error {
					if next[0] != "n1" {
						c.cancel()
					}
					return nil
				})
			c.start("patch", "v1", with(patching, endsAtSecondBatch)...).mustFail(context.Canceled)

			f.patch("patch", gate(0, nil), liftsFloors).mustSucceed().checkBatches(test.want)
		})
	}
}

func TestFlappingChecksDoNotHoldUpABatch(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "", "- db db db db db - - -", func(_ *testing.T, f *fleet) {
		// Each answer shows db as critical on one node, a different one each time.
		var answers atomic.Int32
		f.Fault(testutil.RewriteChecks(func(checks api.HealthChecks) api.HealthChecks {
			if len(checks) > 0 && checks[0].Node == "n2" {
				answers.Add(1)
			}
			for _, check := range checks {
				isHit := check.Node == fmt.Sprint("n", 2+answers.Load()%5)
				if isHit && check.ServiceName == "db" && f.releaseOf(check.Node) == "v0" {
					check.Status = api.HealthCritical
				}
			}
			return checks
		}))

		f.patch("patch", consulexec.WithBatches("1", "3")).mustSucceed()
	})
}
