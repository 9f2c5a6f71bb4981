package scenarios

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// This file tests which instances of its service a node needs to be healthy.

var instancesLike = consulexec.WithServiceIDRegexp

var (
	// halfBroken gives a node the passing instance a and the critical instance b.
	halfBroken = inTurn(registers("a", "b"), becomes("b", api.HealthCritical))

	// providesBoth gives a node the services web and cache.
	providesBoth = provides(exectest.WithService("web"), exectest.WithService("cache"))
)

// tagged gives a node one instance of web, with a tag.
func tagged(tag string) change {
	return provides(exectest.WithService("web", tag))
}

func TestNodeMustKeepItsPassingInstances(t *testing.T) {
	t.Parallel()
	runDeployments(t, []deployment{
		{
			name: "an instance is missing until it is repaired", size: 2, options: webInBatches("1"),
			calls: []deployCall{
				{
					given:       changes{"n01 n02": registers("a", "b")},
					release:     changes{"n01": registers("a")},
					wantBatches: "n01",
					wantStates:  "n01: unhealthy, n02: skipped",
					wantErrIs:   haltedByFailures,
				},
				{wantStates: "n01: unhealthy, n02: skipped", wantErrIs: haltedByFailures},
				{given: changes{"n01": registers("a", "b")}, wantBatches: "n02"},
			},
		},
		{
			name: "instances get new IDs", size: 2, options: webInBatches("1"),
			calls: []deployCall{{
				given:       changes{"n01 n02": registers("a", "b")},
				release:     changes{"n01 n02": registers("c", "d")},
				wantBatches: "n01 | n02",
			}},
		},
		{
			name: "instances that were not passing may go", size: 3, options: webInBatches("1"),
			calls: []deployCall{{
				given: changes{
					"n01": halfBroken,
					"n02": inTurn(registers("a", "b"), becomes("b", api.HealthWarning)),
				},
				release:     changes{"n01 n02": registers("a")},
				wantBatches: "n01 | n02 | n03",
			}},
		},
		{
			name: "a node that was out of service needs one", size: 2, options: webInBatches("1"),
			calls: []deployCall{{
				given:       changes{"n01": webBreaks},
				release:     changes{"n01": webDeregisters},
				wantBatches: "n01",
				wantStates:  "n01: unhealthy, n02: skipped",
				wantErrIs:   haltedByFailures,
			}},
		},
		{
			name: "an instance that goes before the batch", size: 2, options: webInBatches("1"),
			calls: []deployCall{{
				given:       changes{"n01 n02": registers("a", "b")},
				later:       timeline{afterCanary: {"n02": registers("a")}},
				wantBatches: "n01 | n02",
			}},
		},
		{
			name: "an instance that comes before the batch", size: 2, options: webInBatches("1"),
			calls: []deployCall{{
				later:       timeline{afterCanary: {"n02": registers("a", "b")}},
				release:     changes{"n02": registers("a")},
				wantBatches: "n01 | n02",
				wantErr:     "n02: unhealthy",
			}},
		},
		{
			name: "an instance that comes while the gate decides", size: 2, options: webInBatches("1"),
			calls: []deployCall{{
				atGate:      []changes{{"n01": registers("a", "b")}},
				release:     changes{"n01": registers("a")},
				wantBatches: "n01",
				wantErrIs:   haltedByFailures,
			}},
		},
		{
			name: "a release removes an instance that does not count", size: 2,
			options: webInBatches("1", instancesLike("^a$")),
			calls: []deployCall{{
				given:       changes{"n01 n02": registers("a", "b")},
				release:     changes{"n01 n02": registers("a")},
				wantBatches: "n01 | n02",
			}},
		},
		{
			name: "an instance that does not count is always critical", size: 2,
			options: webInBatches("1", instancesLike("^a$")),
			calls: []deployCall{{
				given:       changes{"n01 n02": halfBroken},
				release:     changes{"n01 n02": nothingChanges},
				wantBatches: "n01 | n02",
			}},
		},
		{
			name: "an instance that does not count replaces none", size: 2,
			options: webInBatches("1", instancesLike("^a$")),
			calls: []deployCall{{
				given:       changes{"n01 n02": registers("a", "b")},
				release:     changes{"n01": registers("b", "c")},
				wantBatches: "n01",
				wantStates:  "n01: unhealthy, n02: skipped",
				wantErrIs:   haltedByFailures,
			}},
		},
		{
			name: "the floor goes by the instances of this call", size: 3,
			calls: []deployCall{
				{
					given: changes{"n01 n02": registers("a", "b"), "n03": halfBroken},
					options: webInBatches(
						"1", floorOf("2"), instancesLike("^a$"), consulexec.WithNodes("n01"),
					),
					wantBatches: "n01",
				},
				{
					options: webInBatches(
						"1", floorOf("2"), instancesLike("^b$"), consulexec.WithNodes("n02"),
					),
					wantErrIs: haltedAtFloor,
				},
			},
		},
		{
			name: "a success with other instances does not count for the floor", size: 2,
			calls: []deployCall{
				{
					given:       changes{"n01 n02": registers("a", "b")},
					options:     webInBatches("1", instancesLike("^a$"), matching("n01")),
					release:     changes{"n01": halfBroken},
					wantBatches: "n01",
				},
				{options: webInBatches("1", instancesLike("^b$"), onFleet), wantErrIs: haltedAtFloor},
			},
		},
		{
			name: "a later call cannot overlook the broken instance", size: 3,
			calls: []deployCall{
				{
					given:       changes{"n01 n02 n03": registers("a", "b")},
					options:     webInBatches("1", instancesLike("^b$")),
					release:     changes{"n01": halfBroken},
					wantBatches: "n01",
					wantErrIs:   haltedByFailures,
				},
				{
					options:   webInBatches("1", instancesLike("^a$")),
					wantErrIs: haltedByFailures,
					wantErr:   "n01: unhealthy",
				},
			},
		},
		{
			name: "a later call does not judge more instances", size: 3,
			calls: []deployCall{
				{
					given:       changes{"n01": halfBroken},
					options:     webInBatches("1", instancesLike("^a$"), floorOf("0")),
					release:     changes{"n01": nothingChanges},
					wantBatches: "n01",
				},
				{options: webInBatches("1", instancesLike("."), floorOf("0")), wantBatches: "n02 | n03"},
			},
		},
		{
			name: "a release changes the tag that selects", size: 2,
			options: webInBatches("1", instancesLike("web"), consulexec.WithTagRegexp("v1")),
			calls: []deployCall{{
				given:       changes{"n01 n02": tagged("v1")},
				release:     changes{"n01 n02": tagged("v2")},
				wantBatches: "n01 | n02",
			}},
		},
	})
}

func TestErrorOfAMissingInstanceHasNoCheck(t *testing.T) {
	t.Parallel()
	withWeb(t, 2, func(t *testing.T, c *webCluster) {
		result := c.deploy(deployCall{
			given:       changes{"n01 n02": registers("a", "b")},
			options:     checkedWeb(),
			release:     changes{"n01": registers("a")},
			wantBatches: "n01",
			wantErrIs:   haltedByFailures,
		})
		got := unhealthyIn(result.Err())
		if got == nil || got.Output == "" {
			t.Fatalf("got the UnhealthyError %#v, want one with Output", got)
		}

		want := consulexec.UnhealthyError{Node: "n01", Output: got.Output}
		checkErrorText(t, got, want.Output)
		checkUnhealthy(t, "the status", c.mustStatus().Err(), want)
		for how, decoded := range encodings(t, result) {
			checkUnhealthy(t, "the result "+how, decoded.Err(), want)
		}
	})
}

func TestCallerThatDiesBeforeItRecordsTheAckLeavesTheEarlierHealth(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name   string
		diesAt string // the node whose ack is not recorded
		first  deployCall
		next   deployCall
	}{
		{
			name: "the instances of the canary", diesAt: "n01",
			first: deployCall{
				given:   changes{"n01": registers("a", "b")},
				release: changes{"n01": registers("a")},
			},
			next: deployCall{wantErrIs: haltedByFailures, wantErr: "n01: unhealthy"},
		},
		{
			name: "the instances before a later batch", diesAt: "n02",
			first: deployCall{
				later:   timeline{afterCanary: {"n02": registers("a", "b")}},
				release: changes{"n02": registers("a")},
			},
			next: deployCall{wantErrIs: haltedByFailures, wantErr: "n02: unhealthy"},
		},
		{
			name: "a canary without its service", diesAt: "n01",
			first: deployCall{release: changes{"n01": webDeregisters}},
			next:  deployCall{wantErrIs: haltedByFailures, wantErr: "n01: unhealthy"},
		},
		{
			name: "that the node was out of service", diesAt: "n04",
			first: deployCall{given: changes{"n04": webBreaks}},
			next:  deployCall{wantBatches: "n01 | n02 n03"},
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			withWeb(t, 4, func(_ *testing.T, c *webCluster) {
				c.prepare(test.first)
				c.crashBeforeAckIsRecorded(test.diesAt, webInBatches("1"))

				test.next.options = webInBatches("1,100%", onFleet)
				c.deploy(test.next)
			})
		})
	}
}

// crashBeforeAckIsRecorded makes a call with withID and onFleet. No request of it arrives once it has sent
// the job to this node.
func (c *cluster) crashBeforeAckIsRecorded(name string, opts options) {
	c.t.Helper()
	ctx, kill := context.WithCancel(c.t.Context())
	defer kill()

	c.fail(fromToken(slowToken), func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if ctx.Err() != nil {
			refuse(w, r, next)
			return
		}
		if eventFires(r) && strings.Contains(r.URL.Query().Get("node"), name) {
			defer kill()
		}
		next.ServeHTTP(w, r)
	})
	consulexec.Run(ctx, "x", append(options{c.client(), asSlowCaller, withID, onFleet}, opts...)...)
	c.destroySessions()

	c.checkTimesRun(1, name)
	checkText(c.t, "the node's key in the record", c.recordValue(recordKeyOf(name)), "")
}

// recordKeyOf returns the key in the record that has the ack and the outcome of a node.
func recordKeyOf(name string) string {
	return fmt.Sprintf("nodes/%x", name)
}

func TestLostInstanceIsNotForgotten(t *testing.T) {
	t.Parallel()
	losesOne := breakingCanary(registers("a"))
	losesOne.given = changes{"n01": registers("a", "b")}

	afterDraining := losesOne
	afterDraining.atGate = []changes{{"n01": webBreaks}}

	runDeployments(t, []deployment{
		{name: "after a gate has failed the checks", size: 2, calls: []deployCall{afterDraining}},
		{
			name: "by a retry", size: 2,
			calls: []deployCall{
				losesOne,
				{options: retrying(), wantBatches: "n01", wantErrIs: haltedByFailures},
			},
		},
		{
			name: "unless that names the instances that stay", size: 2,
			calls: []deployCall{
				losesOne,
				{
					options:     retrying(consulexec.WithServiceIDRegexp("^(a|web)$")),
					wantBatches: "n01 | n02",
				},
			},
		},
	})
}
