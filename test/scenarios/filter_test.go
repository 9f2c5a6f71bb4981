package scenarios

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/catalogfault"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// This file is about nodes for which WithFilter has no answer, because they lack a key or have not synced
// their metadata. The conformance tests in test/integration cover the operators.

var (
	notInProduction = consulexec.WithFilter(`Meta.env != "prod"`)
	unlessOptedOut  = consulexec.WithFilter(`("env" not in Meta or Meta.env != "prod")`)
)

const (
	refusedForEnv = `lacks the key "env"`
	downForEnv    = `lacks the key "env", which the filter needs`
	notSynced     = "has not synced its metadata"
)

// Besides a value, the key "env" of a node can be one of these.
const (
	noEnv    = "(none)"
	unsynced = "(unsynced)"
)

// withEnvs gives n01, n02 and so on these values of the key "env".
func withEnvs(envs ...string) func(*cluster) {
	return func(c *cluster) {
		c.endFaults()
		c.removeFaults = append(c.removeFaults, c.Fault(catalogfault.Unsynced()))

		for i, env := range envs {
			meta := map[string]string{catalogfault.SyncedKey: "", "env": env}
			switch env {
			case noEnv:
				delete(meta, "env")
			case unsynced:
				clear(meta)
			}
			c.SetMeta(fmt.Sprintf("n%02d", i+1), meta)
		}
	}
}

func TestNegativeFilterIsRefusedForANodeThatLacksItsKey(t *testing.T) {
	refused := func(name string, nodes []nodeSpec, more ...consulexec.Option) scenario {
		return scenario{
			name:    name,
			nodes:   nodes,
			before:  withEnvs("dev", noEnv),
			options: append(options{onFleet, notInProduction}, more...),
			wantErr: refusedForEnv + " (n02)",
		}
	}
	accepted := func(name string, nodes []nodeSpec, more ...consulexec.Option) scenario {
		s := refused(name, nodes, more...)
		s.wantErr = ""
		s.wantStates = "n01: exit 0"
		return s
	}
	secondIsDown := withAgents(webFleet(2), down, 2)
	secondLacksWeb := withAgents(uniformFleet(2, succeeds), hasWeb, 1)
	web := consulexec.WithService("web")

	runScenarios(t, []scenario{
		refused("a plain run", webFleet(2)),
		refused("with an ID", webFleet(2), withID),
		refused("with a gate", webFleet(2), approvingGate),
		refused("although one node would be enough", webFleet(2), consulexec.WithMaxNodes(1)),
		refused("although nodes that are down may be left out", webFleet(2), consulexec.WithoutDown()),
		refused("the node is down", secondIsDown),
		refused("it is named, but has no service", secondLacksWeb, web, consulexec.WithNodes("n01", "n02")),

		accepted("the node is excluded", webFleet(2), consulexec.WithoutNodes("n02")),
		accepted("the node is not named", webFleet(2), consulexec.WithNodes("n01")),
		accepted("the node lacks the service", secondLacksWeb, web),
		accepted("the node lacks the instance", secondLacksWeb, consulexec.WithServiceIDRegexp("web")),
		accepted("the node is left out as down", secondIsDown, consulexec.WithoutDown()),
		accepted("a deploy leaves it out", secondIsDown, consulexec.WithoutDown(), withID, inOneGroup),
	})
}

func TestDryRunAndTargetsRefuseAFilterWithTheWholeAdvice(t *testing.T) {
	t.Parallel()
	withCluster(t, uniformFleet(2, succeeds), func(t *testing.T, c *cluster) {
		withEnvs("dev", noEnv)(c)
		rest := ` and Node != "` + strings.Repeat("x", 1000) + `"`
		e := newExec(t, c.client(), onFleet, consulexec.WithFilter(`Meta.env != "prod"`+rest))

		_, planErr := e.Plan(t.Context())
		_, _, targetsErr := e.Targets(t.Context())

		for _, err := range []error{planErr, targetsErr} {
			skipping, selecting := testutil.AdvisedFilters(t, err)
			checkText(t, "the first advice", skipping, `("env" in Meta and Meta.env != "prod")`+rest)
			checkText(t, "the second advice", selecting, `("env" not in Meta or Meta.env != "prod")`+rest)
		}
	})
}

func TestAgentThatHasNotSyncedIsDownIfConsulWouldSelectIt(t *testing.T) {
	reported := func(name string, opts ...consulexec.Option) scenario {
		return scenario{
			name:       name,
			nodes:      withAgents(uniformFleet(2, succeeds), hasWeb, 1),
			before:     withEnvs("dev", unsynced),
			options:    append(options{onFleet}, opts...),
			wantStates: "n01: exit 0, n02: down",
			wantErr:    "n02 (" + notSynced,
		}
	}
	leftOut := func(name string, opts ...consulexec.Option) scenario {
		s := reported(name, opts...)
		s.wantStates = "n01: exit 0"
		s.wantErr = ""
		return s
	}
	web := consulexec.WithService("web")
	bothNodes := consulexec.WithNodes("n01", "n02")

	runScenarios(t, []scenario{
		reported("nodes opt out", unlessOptedOut),
		reported("a negative comparison", notInProduction),
		reported("matches", consulexec.WithFilter("Meta.env matches dev")),
		reported("with an ID", unlessOptedOut, withID),
		reported("with a gate", unlessOptedOut, approvingGate),
		reported("the node is named", unlessOptedOut, bothNodes),
		reported("it is named, but has no service", unlessOptedOut, bothNodes, web),

		leftOut("Consul does not select it", consulexec.WithFilter("Meta.env == dev")),
		leftOut("the node is excluded", unlessOptedOut, consulexec.WithoutNodes("n02")),
		leftOut("the node is not named", unlessOptedOut, consulexec.WithNodes("n01")),
		leftOut("the node lacks the service", unlessOptedOut, web),
		leftOut("WithoutDown", unlessOptedOut, consulexec.WithoutDown()),
		leftOut("WithoutDown, although it is named", unlessOptedOut, bothNodes, consulexec.WithoutDown()),

		{
			name:       "the filter needs no metadata",
			nodes:      uniformFleet(2, succeeds),
			before:     withEnvs("dev", unsynced),
			options:    options{onFleet, consulexec.WithFilter("Node != x")},
			wantStates: "n01: exit 0, n02: exit 0",
		},
		{
			name:       "it is the only match",
			nodes:      uniformFleet(2, succeeds),
			before:     withEnvs("prod", unsynced),
			options:    options{onFleet, unlessOptedOut},
			wantStates: "n02: down",
			wantErr:    "n02 (" + notSynced,
			wantErrIs:  []error{consulexec.ErrNoTargets},
		},
		{
			name:      "WithoutDown leaves out the only match",
			nodes:     uniformFleet(2, succeeds),
			before:    withEnvs("prod", unsynced),
			options:   options{onFleet, unlessOptedOut, consulexec.WithoutDown()},
			wantErr:   "n02 " + notSynced,
			wantErrIs: []error{consulexec.ErrNoTargets},
		},
		{
			name:       "WithMinNodes needs it",
			nodes:      uniformFleet(2, succeeds),
			before:     withEnvs("dev", unsynced),
			options:    options{onFleet, unlessOptedOut, consulexec.WithMinNodes(2)},
			wantStates: "n02: down",
			wantErr:    "n02 (" + notSynced,
			wantErrIs:  []error{consulexec.ErrNoTargets},
		},
		{
			name:    "no agent has Consul's own key",
			nodes:   uniformFleet(2, succeeds),
			before:  withEnvs(unsynced, unsynced),
			options: options{onFleet, notInProduction},
			wantErr: refusedForEnv,
		},
	})
}

func TestAgentThatHasNotSyncedIsDownIfItsNameOrServiceSelectsIt(t *testing.T) {
	inZone := consulexec.WithFilter("Meta.env == dev")
	reported := func(name string, opts ...consulexec.Option) scenario {
		nodes := withAgents(uniformFleet(3, succeeds), exectest.WithService("web", "blue"), 1)
		return scenario{
			name:       name,
			nodes:      withAgents(nodes, exectest.WithService("web", "green"), 2),
			before:     withEnvs("dev", unsynced, unsynced),
			options:    append(options{onFleet, inZone}, opts...),
			wantStates: "n01: exit 0, n02: down",
			wantErr:    "n02 (" + notSynced,
		}
	}
	leftOut := func(name string, opts ...consulexec.Option) scenario {
		s := reported(name, opts...)
		s.wantStates = "n01: exit 0"
		s.wantErr = ""
		return s
	}
	web := consulexec.WithService("web")
	bothNodes := consulexec.WithNodes("n01", "n02")

	runScenarios(t, []scenario{
		reported("by name", bothNodes),
		reported("by service", web),
		reported("by both", bothNodes, web),
		reported("in a deploy", web, withID, inOneGroup),

		leftOut("only a pattern selects it"),
		leftOut("only an instance's ID selects it", consulexec.WithServiceIDRegexp("web")),
		leftOut("it is not named", web, consulexec.WithNodes("n01")),
		leftOut("it lacks the tag", web, consulexec.WithTagRegexp("blue")),
		leftOut("it is excluded", web, consulexec.WithoutNodes("n02")),
		leftOut("WithoutDown", web, consulexec.WithoutDown()),
	})
}

func TestRepeatedDeployOfAZoneSettlesAnAgentOnceItHasSynced(t *testing.T) {
	begin := sequenceCall{
		before:        withEnvs("dev", unsynced),
		wantStarted:   "n01",
		wantStates:    "n01: exit 0, n02: down",
		wantErr:       "n02 (" + notSynced,
		wantRetryable: true,
	}
	inZone := sequenceCall{before: withEnvs("dev", "dev"), wantStarted: "n01 n02"}
	elsewhere := sequenceCall{
		before: withEnvs("dev", "prod"), wantStarted: "n01", wantStates: "n01: exit 0", wantReplayed: true,
	}
	zone := options{consulexec.WithService("web"), consulexec.WithFilter("Meta.env == dev")}

	runSequences(t, []sequence{
		{name: "it is in the zone", nodes: webFleet(2), options: zone, calls: []sequenceCall{begin, inZone}},
		{name: "it is elsewhere", nodes: webFleet(2), options: zone, calls: []sequenceCall{begin, elsewhere}},
	})
}

func TestPlanListsAnAgentThatHasNotSyncedWithTheLastingCauses(t *testing.T) {
	t.Parallel()
	withCluster(t, uniformFleet(2, succeeds), func(t *testing.T, c *cluster) {
		withEnvs("dev", unsynced)(c)

		plan, err := newExec(t, c.client(), onFleet, unlessOptedOut).Plan(t.Context())

		checkNoError(t, err)
		if len(plan.Down) != 1 || len(plan.Warnings) != 0 {
			t.Fatalf("the plan has %v as down, and warns %q; want only n02 as down", plan.Down, plan.Warnings)
		}
		checkErrorIs(t, plan.Down[0].Err, consulexec.ErrIneligible)
		for _, cause := range []string{"a few seconds", "token lacks node:write", "last reload failed"} {
			checkErrorText(t, plan.Down[0].Err, cause)
		}
	})
}

func TestRepeatedCallStartsAnAgentOnlyOnceItHasSynced(t *testing.T) {
	secondIsDown := func(before func(*cluster), isReplayed bool) sequenceCall {
		return sequenceCall{
			before:        before,
			wantStarted:   "n01",
			wantStates:    "n01: exit 0, n02: down",
			wantErr:       "n02 (" + notSynced,
			wantRetryable: true,
			wantReplayed:  isReplayed,
		}
	}
	withoutSecond := func(before func(*cluster), more ...consulexec.Option) sequenceCall {
		return sequenceCall{
			before:       before,
			options:      append(options{unlessOptedOut}, more...),
			wantStarted:  "n01",
			wantStates:   "n01: exit 0",
			wantReplayed: true,
		}
	}
	begin := secondIsDown(withEnvs("dev", unsynced), false)
	again := secondIsDown(nil, true)

	sequences := []sequence{
		{
			name:  "it syncs",
			calls: []sequenceCall{begin, again, {before: withEnvs("dev", noEnv), wantStarted: "n01 n02"}},
		},
		{name: "it has opted out", calls: []sequenceCall{begin, withoutSecond(withEnvs("dev", "prod"))}},
		{name: "it leaves", calls: []sequenceCall{begin, withoutSecond(leavingCatalog("n02"))}},
		{name: "its agent fails", calls: []sequenceCall{begin, secondIsDown(killingAgent("n02"), true)}},
		{
			name:  "it is excluded",
			calls: []sequenceCall{begin, withoutSecond(nil, consulexec.WithoutNodes("n02"))},
		},
		{
			name:  "WithoutDown leaves it out",
			calls: []sequenceCall{begin, withoutSecond(nil, consulexec.WithoutDown()), again, again},
		},
		{
			name: "the run had selected it before it opted out",
			calls: []sequenceCall{
				{
					before:        func(c *cluster) { withEnvs("dev", "dev")(c); c.KillAgent("n02") },
					wantStarted:   "n01",
					wantErr:       "n02",
					wantRetryable: true,
				},
				withoutSecond(func(c *cluster) { withEnvs("dev", "prod")(c); c.StartAgent("n02") }),
				secondIsDown(withEnvs("dev", unsynced), true),
				again,
			},
		},
	}
	for i := range sequences {
		sequences[i].nodes = uniformFleet(2, succeeds)
		sequences[i].options = options{unlessOptedOut}
	}
	runSequences(t, sequences)
}

func TestRunThatIsUnderWayFinishesDespiteItsFilter(t *testing.T) {
	// After this call, the run has started n01, awaits n02, and has not selected n03.
	begin := sequenceCall{
		before:        func(c *cluster) { withEnvs("dev", "dev", "prod")(c); c.KillAgent("n02") },
		wantStarted:   "n01",
		wantErr:       "n02",
		wantRetryable: true,
	}
	restarted := func(envs ...string) func(*cluster) {
		return func(c *cluster) { withEnvs(envs...)(c); c.StartAgent("n02") }
	}
	thirdIsUndecided := sequenceCall{
		before:        restarted("dev", "dev", noEnv),
		wantStarted:   "n01 n02",
		wantStates:    "n01: exit 0, n02: exit 0, n03: down",
		wantErr:       downForEnv,
		wantRetryable: true,
	}
	again := func(before func(*cluster)) sequenceCall {
		call := thirdIsUndecided
		call.before = before
		call.wantReplayed = true
		return call
	}
	secondIsDown := func(before func(*cluster), why string, isReplayed bool) sequenceCall {
		return sequenceCall{
			before:        before,
			wantStarted:   "n01",
			wantErr:       why,
			wantRetryable: true,
			wantReplayed:  isReplayed,
		}
	}
	succeeded := sequenceCall{wantStarted: "n01 n02", wantStates: "n01: exit 0, n02: exit 0"}
	after := func(before func(*cluster), call sequenceCall) sequenceCall {
		call.before = before
		return call
	}
	replayed := succeeded
	replayed.wantReplayed = true
	excluding := replayed
	excluding.options = options{notInProduction, consulexec.WithoutNodes("n03")}

	sequences := []sequence{
		{
			name:  "its own nodes have lost the key",
			calls: []sequenceCall{begin, after(restarted(noEnv, noEnv), succeeded)},
		},
		{
			name:  "its own nodes have not synced",
			calls: []sequenceCall{begin, after(restarted(unsynced, unsynced), succeeded)},
		},
		{
			name:    "it keeps waiting for a node that Consul cannot select before it has synced",
			options: options{consulexec.WithFilter("Meta.env == dev")},
			calls: []sequenceCall{
				begin,
				secondIsDown(restarted("dev", unsynced), "n02 ("+notSynced, true),
				after(withEnvs("dev", "dev"), succeeded),
			},
		},
		{
			name: "reporting a new node as down does not make it one of its own",
			calls: []sequenceCall{
				begin, thirdIsUndecided, again(nil), again(killingAgent("n03")), again(startingAgent("n03")),
				after(leavingCatalog("n03"), replayed), again(startingAgent("n03")),
			},
		},
		{
			name: "the new node gets a key that selects it",
			calls: []sequenceCall{
				begin, thirdIsUndecided, {before: withEnvs("dev", "dev", "dev"), wantStarted: "n01 n02 n03"},
			},
		},
		{
			name:  "the new node gets a key that does not select it",
			calls: []sequenceCall{begin, thirdIsUndecided, after(withEnvs("dev", "dev", "prod"), replayed)},
		},
		{
			name: "the reason names a key that the filter does not test for",
			options: options{
				consulexec.WithFilter(`(hold not in Meta or Meta.hold != yes) and Meta.env != prod`),
			},
			calls: []sequenceCall{begin, thirdIsUndecided},
		},
		{
			name:    "a named node does not become one of its own by being absent",
			options: options{notInProduction, consulexec.WithNodes("n01", "n02")},
			calls: []sequenceCall{
				secondIsDown(func(c *cluster) { withEnvs("dev")(c); c.Leave("n02") }, "no such agent", false),
				secondIsDown(restarted("dev", unsynced), "has not synced", true),
				secondIsDown(nil, "has not synced", true),
				secondIsDown(withEnvs("dev", noEnv), downForEnv, true),
				secondIsDown(leavingCatalog("n02"), "no such agent", true),
				secondIsDown(startingAgent("n02"), downForEnv, true),
			},
		},
		{
			name: "a mistyped matches selects none of the nodes that another filter has selected",
			calls: []sequenceCall{begin, {
				before:      startingAgent("n02"),
				options:     options{consulexec.WithFilter("Meta.evn matches dev")},
				wantStarted: "n01",
				wantErrIs:   consulexec.ErrNoTargets,
			}},
		},
		{name: "the new node is excluded", calls: []sequenceCall{begin, thirdIsUndecided, excluding}},
		{
			name: "a node that it has dropped is new",
			calls: []sequenceCall{
				begin,
				{before: restarted("dev", "prod"), wantStarted: "n01", wantReplayed: true},
				secondIsDown(withEnvs("dev", noEnv), downForEnv, true),
				secondIsDown(nil, downForEnv, true),
			},
		},
	}
	for i := range sequences {
		sequences[i].nodes = uniformFleet(3, succeeds)
		if sequences[i].options == nil {
			sequences[i].options = options{notInProduction}
		}
	}
	runSequences(t, sequences)
}

func TestUndecidedNodeIsIneligibleInTheResultAndInTargets(t *testing.T) {
	t.Parallel()
	withCluster(t, uniformFleet(2, succeeds), func(t *testing.T, c *cluster) {
		withEnvs("dev", "prod")(c)
		c.rollOut(notInProduction)
		withEnvs(noEnv, noEnv)(c)

		e := newExec(t, withRunToken(c.client(), withID, onFleet, notInProduction)...)
		alive, down, err := e.Targets(t.Context())
		result := c.rollOut(notInProduction)

		checkNoError(t, err)
		checkText(t, "the targets", fmt.Sprint(alive, len(down)), "[n01] 1")
		checkErrorIs(t, result.Nodes[1].Err, consulexec.ErrIneligible)
		c.checkStatus("incomplete; n01: exit 0, n02: down")
	})
}

func TestRollbackIsNotRefusedForItsFilter(t *testing.T) {
	tests := []struct{ filter, wantStates string }{
		{filter: `Meta.env != prod`, wantStates: "n01: exit 0, n02: exit 0, n03: exit 0"},
		{filter: `Meta.env == dev`, wantStates: "n01: exit 0, n03: down"},
		{filter: `Meta.env matches dev`, wantStates: "n01: exit 0, n03: down"},
		{filter: `not (Meta.env matches prod)`, wantStates: "n01: exit 0, n02: down, n03: down"},
	}
	for _, test := range tests {
		t.Run(test.filter, func(t *testing.T) {
			withCluster(t, uniformFleet(4, succeeds), func(t *testing.T, c *cluster) {
				c.pastRun(earlierID, onFleet)
				withEnvs("dev", noEnv, unsynced, "prod")(c)

				result := c.rollOut(consulexec.WithRollbackOf(earlierID), consulexec.WithFilter(test.filter))

				checkStates(t, result, test.wantStates)
			})
		})
	}
}

func TestRollbackLeavesOutANodeThatItsDeployFoundUnsynced(t *testing.T) {
	t.Parallel()
	inGroup := consulexec.WithDeployGroup("g")
	incomplete := consulexec.WithNodes("n01", "n02", "absent") // so n02 stays changed

	for name, more := range map[string]options{"down": nil, "left out": {consulexec.WithoutDown()}} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, uniformFleet(2, succeeds), func(t *testing.T, c *cluster) {
				withEnvs("dev", "dev")(c)
				c.pastRun("first", inGroup, incomplete)
				withEnvs("dev", unsynced)(c)
				c.pastRun(earlierID, append(more, inGroup, incomplete, unlessOptedOut)...)
				withEnvs("dev", "prod")(c)

				result := c.rollOut(inGroup, consulexec.WithRollbackOf(earlierID))

				checkStates(t, result, "n01: exit 0")
			})
		})
	}
}

// An answer is what a part of a filter says about a node. The order is that of three-valued logic.
type answer int

const (
	no answer = iota
	undecided
	yes
)

// A modelFilter is an expression, with a model of its meaning.
type modelFilter struct {
	text string

	// eval returns the answer for a node. isNegated says that the filter as a whole negates the part,
	// and the answer includes that negation.
	eval func(meta map[string]string, isNegated bool) answer
}

func randomComparison(random *rand.Rand) modelFilter {
	forms := []string{
		"Meta.K == x", "Meta.K matches x", "x in Meta.K", "Meta.K contains x", "K in Meta",
		"Meta.K != x", "Meta.K not matches x", "x not in Meta.K", "Meta.K not contains x", "K not in Meta",
	}
	form := random.IntN(len(forms))
	key := []string{"a", "b"}[random.IntN(2)]

	eval := func(meta map[string]string, isNegated bool) answer {
		value, hasKey := meta[key]
		isNegative := (form >= len(forms)/2) != isNegated
		holds := value == "x"
		if strings.HasSuffix(forms[form], "in Meta") {
			holds = hasKey
		} else if !hasKey && isNegative {
			return undecided
		}

		if holds != isNegative {
			return yes
		}
		return no
	}
	return modelFilter{text: strings.ReplaceAll(forms[form], "K", key), eval: eval}
}

func randomFilter(random *rand.Rand, depth int) modelFilter {
	if depth == 0 || random.IntN(5) == 0 {
		return randomComparison(random)
	}

	left := randomFilter(random, depth-1)
	operator := []string{"not", "and", "or"}[random.IntN(3)]
	if operator == "not" {
		eval := func(meta map[string]string, isNegated bool) answer { return left.eval(meta, !isNegated) }
		return modelFilter{text: "not " + left.text, eval: eval}
	}

	right := randomFilter(random, depth-1)
	eval := func(meta map[string]string, isNegated bool) answer {
		if needsBoth := (operator == "and") != isNegated; needsBoth {
			return min(left.eval(meta, isNegated), right.eval(meta, isNegated))
		}
		return max(left.eval(meta, isNegated), right.eval(meta, isNegated))
	}
	return modelFilter{text: "(" + left.text + " " + operator + " " + right.text + ")", eval: eval}
}

func TestRandomFiltersFollowThreeValuedLogic(t *testing.T) {
	t.Parallel()
	metas := []map[string]string{
		{"a": "x", "b": "x"}, {"a": "x", "b": "y"}, {"a": "y", "b": "x"}, {"a": "y", "b": "y"},
		{"a": "x"}, {"a": "y"}, {"b": "x"}, {"b": "y"}, {},
	}
	nodes := uniformFleet(len(metas), succeeds)
	for i, meta := range metas {
		withAgents(nodes, exectest.WithMeta(meta), i+1)
	}

	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		targetsOf := func(filter string) (string, error) {
			e := newExec(t, c.client(), onFleet, consulexec.WithFilter(filter))
			alive, _, err := e.Targets(t.Context())
			return strings.Join(alive, " "), err
		}
		check := func(filter, want string) {
			if got, err := targetsOf(filter); got != want || (err != nil && want != "") {
				t.Errorf("%s selects %q with the error %v, want %q", filter, got, err, want)
			}
		}

		random := rand.New(rand.NewPCG(1, 2))
		for range 200 {
			f := randomFilter(random, 3)
			atLeast := func(least answer) string {
				var names []string
				for i, meta := range metas {
					if f.eval(meta, false) >= least {
						names = append(names, nodes[i+1].name)
					}
				}
				return strings.Join(names, " ")
			}

			if atLeast(yes) == atLeast(undecided) {
				check(f.text, atLeast(yes))
				continue
			}
			_, err := targetsOf(f.text)
			skipping, selecting := testutil.AdvisedFilters(t, err)
			check(skipping, atLeast(yes))
			check(selecting, atLeast(undecided))
		}
	})
}
