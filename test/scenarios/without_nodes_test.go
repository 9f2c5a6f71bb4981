package scenarios

import (
	"errors"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

const unknownName = "no node is known by this name"

func TestWithoutNodesSparesTheNamedNodes(t *testing.T) {
	hideCatalog := failing(healthReads, exectest.FilteredByACLs)
	plain := func(name string, nodes []nodeSpec, call rolloutCall) rolloutTest {
		return rolloutTest{name: name, nodes: nodes, withoutID: true, calls: []rolloutCall{call}}
	}

	runRolloutTests(t, []rolloutTest{
		plain("they are not in the result", uniformFleet(3, succeeds), rolloutCall{
			options:     options{consulexec.WithoutNodes("n02")},
			wantStarted: "n01 n03",
			wantStates:  "n01: exit 0, n03: exit 0",
		}),
		plain("the option accumulates", uniformFleet(3, succeeds), rolloutCall{
			options: options{
				consulexec.WithoutNodes("n01"),
				consulexec.WithoutNodes("n03", "n01"),
				consulexec.WithoutNodes(),
			},
			wantStarted: "n02",
		}),
		plain("one may be down", withAgents(uniformFleet(2, succeeds), down, 2), rolloutCall{
			options:     options{consulexec.WithoutNodes("n02")},
			wantStarted: "n01",
			wantStates:  "n01: exit 0",
		}),
		plain("a node outside the selection is known", uniformFleet(2, succeeds), rolloutCall{
			options:     options{consulexec.WithNodes("n01"), consulexec.WithoutNodes("n02", "server")},
			wantStarted: "n01",
		}),
		plain("a name that only WithNodes has is known", fleet(succeeds), rolloutCall{
			options:     options{consulexec.WithNodes("n01", "n99"), consulexec.WithoutNodes("n99")},
			wantStarted: "n01",
		}),
		plain("they do not count for percentages", uniformFleet(4, succeeds), rolloutCall{
			options:     options{consulexec.WithoutNodes("n01", "n02"), consulexec.WithBatches("50%")},
			wantStarted: "n03 n04",
			wantBatches: "n03 | n04",
		}),
		plain("no node is left", fleet(succeeds), rolloutCall{
			options: options{consulexec.WithoutNodes("n01")},
			wantErr: "WithoutNodes",
		}),
		plain("a name in the wrong case is a typo", uniformFleet(2, succeeds), rolloutCall{
			options: options{consulexec.WithoutNodes("N02")},
			wantErr: unknownName,
		}),
		plain("a hidden catalog is an error", uniformFleet(2, succeeds), rolloutCall{
			before:  hideCatalog,
			options: options{consulexec.WithoutNodes("n02")},
			wantErr: "the nodes are not known",
		}),
		plain("WithNodes replaces a hidden catalog", uniformFleet(2, succeeds), rolloutCall{
			before:      hideCatalog,
			options:     options{consulexec.WithNodes("n01", "n02"), consulexec.WithoutNodes("n02")},
			wantStarted: "n01",
		}),
		plain("a typo is noticed without the catalog", uniformFleet(2, succeeds), rolloutCall{
			before:  hideCatalog,
			options: options{consulexec.WithNodes("n01", "n02"), consulexec.WithoutNodes("n2")},
			wantErr: unknownName,
		}),
	})
}

func TestWithoutNodesKeepsTheNodesOfEarlierCalls(t *testing.T) {
	runRolloutTests(t, []rolloutTest{
		{
			name:    "a later call can still reach the spared node",
			nodes:   uniformFleet(2, succeeds),
			options: options{consulexec.WithoutNodes("n02")},
			calls: []rolloutCall{
				{wantStarted: "n01", wantStates: "n01: exit 0"},
				{options: options{}, wantStarted: "n01 n02"},
				{wantStarted: "n01 n02", wantStates: "n01: exit 0, n02: exit 0", wantReplayed: true},
			},
		},
		{
			name:  "the record knows a node that has left",
			nodes: uniformFleet(2, succeeds),
			calls: []rolloutCall{
				{options: options{consulexec.WithNodes("n02")}, wantStarted: "n02"},
				{
					before:      leavingCatalog("n02"),
					options:     options{consulexec.WithoutNodes("n02")},
					wantStarted: "n01 n02",
					wantStates:  "n01: exit 0, n02: exit 0",
				},
			},
		},
	})
}

func TestTypoInWithoutNodesRunsAndLeavesNothing(t *testing.T) {
	typo := consulexec.WithoutNodes("n01", "n2")
	tests := map[string]options{
		"plain":       {typo},
		"with an ID":  {typo, withID},
		"with a gate": {typo, gateThat(func([]string) {})},
	}
	for name, opts := range tests {
		t.Run(name, func(t *testing.T) {
			withCluster(t, uniformFleet(2, succeeds), func(t *testing.T, c *cluster) {
				result, runErr := c.run(opts...)
				_, targetsErr := newExec(t, append(options{c.client()}, opts...)...).Targets(t.Context())

				for _, err := range []error{runErr, targetsErr} {
					var optionErr *consulexec.OptionError
					if !errors.As(err, &optionErr) || !strings.Contains(optionErr.Value, "n2") {
						t.Errorf("got the error %v, want an OptionError about n2", err)
					}
				}
				checkFlag(t, "Submitted", result.Submitted, false)
				checkFlag(t, "Retryable", result.Retryable, false)
				checkText(t, "the list of keys", strings.Join(c.Keys(""), " "), "")
				c.checkStartedOn("")
			})
		})
	}
}
