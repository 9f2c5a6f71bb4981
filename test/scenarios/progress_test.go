package scenarios

import (
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// This file tests what a run shows while it is under way: batches, waits and warnings.

// progressOf returns a text such as "waiting_for_health 2/4 n02 critical".
func progressOf(status *consulexec.RunStatus) string {
	text := fmt.Sprintf("%s %d/%d", status.State, status.Batch, status.Batches)
	if check := status.FailingCheck; check != nil {
		text += " " + check.Node + " " + check.Status
	}
	return text
}

// onEventOf returns a callback for one type of event.
func onEventOf(eventType consulexec.EventType, fn func(consulexec.Event)) consulexec.Option {
	return consulexec.OnEvent(func(event consulexec.Event) {
		if event.Type == eventType {
			fn(event)
		}
	})
}

// inBackground makes a call as rollOut does. The function waits for its end.
func (c *cluster) inBackground(opts ...consulexec.Option) (wait func()) {
	var call sync.WaitGroup
	call.Go(func() { c.runUnchecked(append(options{withID, onFleet}, opts...)...) })
	return call.Wait
}

func TestBatchesAreCountedAcrossCalls(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(fails, succeeds, succeeds, succeeds), func(t *testing.T, c *cluster) {
		var seen []string
		opts := options{
			consulexec.WithBatches("1", "100%"),
			gateThat(func([]string) { seen = append(seen, progressOf(c.mustStatus())) }),
			consulexec.OnEvent(func(e consulexec.Event) {
				if e.Batch > 0 {
					seen = append(seen, fmt.Sprintf("%s %d/%d %s", e.Type, e.Batch, e.Batches, e.Nodes))
				}
			}),
		}

		c.rollOut(opts...)
		seen = append(seen, progressOf(c.mustStatus()))
		c.rollOut(append(opts, consulexec.WithMaxFailures(2))...)
		c.outliveNodes()
		seen = append(seen, progressOf(c.mustStatus()))

		want := []string{
			"approval_wait 1/2 [n01]", "waiting_for_approval 0/2", "batch 1/2 [n01]", "halted 1/2",
			"approval_wait 2/3 [n02]", "waiting_for_approval 1/3", "batch 2/3 [n02]",
			"approval_wait 3/3 [n03 n04]", "waiting_for_approval 2/3", "batch 3/3 [n03 n04]", "failed 3/3",
		}
		if !slices.Equal(seen, want) {
			t.Errorf("got %q, want %q", seen, want)
		}
	})
}

func TestNoBatchIsExpectedForExcludedNodes(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(fails, succeeds), func(t *testing.T, c *cluster) {
		c.rollOut(batchesOfOne)
		c.rollOut(batchesOfOne, consulexec.WithoutNodes("n02"))

		checkText(t, "the progress", progressOf(c.mustStatus()), "failed 1/1")
	})
}

func TestFirstEventHasThePlanOfADryRun(t *testing.T) {
	t.Parallel()
	nodes := withAgents(fleet(fails, succeeds, succeeds, succeeds, succeeds), down, 5)
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		for limit := 1; limit <= 3; limit++ {
			opts := options{onFleet, consulexec.WithBatches("1", "2"), consulexec.WithMaxFailures(limit)}
			want, err := c.plan(opts...)
			checkNoError(t, err)

			var got *consulexec.Plan
			vandal := onEventOf(consulexec.EventTargets, func(e consulexec.Event) { clear(e.Plan.Batches) })
			reader := onEventOf(consulexec.EventTargets, func(e consulexec.Event) { got = e.Plan })
			c.run(append(opts, withID, vandal, reader)...)

			if !reflect.DeepEqual(got, want) {
				t.Errorf("call %d has the plan %+v, want %+v", limit, got, want)
			}
		}
	})
}

func TestFirstEventHasNoPlanForUnknownNodesOrOutputOf(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(succeeds), func(t *testing.T, c *cluster) {
		var seen []string
		onTargets := onEventOf(consulexec.EventTargets, func(e consulexec.Event) {
			seen = append(seen, fmt.Sprint(e.Nodes, " ", describePlan(e.Plan)))
		})
		c.rollOut()

		c.outputOf(onTargets)
		c.runUnchecked(consulexec.WithoutDiscovery(), onTargets)

		checkText(t, "the nodes and plans", strings.Join(seen, ", "), "[n01] none, [] none")
	})
}

func TestEventsUntilTheSubmission(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name    string
		before  func(*cluster)
		options options
		want    string
	}{
		{
			name:    "a node is down at the first gate",
			before:  killingAgent("n02"),
			options: options{withID, onFleet, approvingGate},
			want:    "[targets give_up approval_wait submit]",
		},
		{
			name:    "the service has a slow check",
			before:  func(c *cluster) { c.Fault(testutil.ChecksEvery(time.Minute)) },
			options: checkedWeb(),
			want:    "[targets warning submit]",
		},
		{
			name:    "the floor lets no node start",
			options: checkedWeb(floorOf("2")),
			want:    "[targets node_result node_result]",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withCluster(t, webFleet(2), func(t *testing.T, c *cluster) {
				if test.before != nil {
					test.before(c)
				}

				var seen []consulexec.EventType
				for event := range newExec(t, append(test.options, c.client())...).Events(t.Context()) {
					seen = append(seen, event.Type)
					if event.Type == consulexec.EventSubmit {
						break
					}
				}

				checkText(t, "the list of events", fmt.Sprint(seen), test.want)
			})
		})
	}
}

func TestStatusShowsTheFailingCheckAndItsDeadline(t *testing.T) {
	t.Parallel()
	withCluster(t, webFleet(3), func(t *testing.T, c *cluster) {
		waits := make(chan consulexec.Event, 10)
		onWait := onEventOf(consulexec.EventHealthWait, func(e consulexec.Event) { waits <- e })
		defer c.inBackground(checkedWeb(onWait)...)()

		check := func(want string) {
			t.Helper()
			event := <-waits
			time.Sleep(time.Second / 2)

			status := c.mustStatus()
			checkText(t, "the progress", progressOf(status), want)
			checkText(t, "the nodes", verdicts(t, status.Nodes[:2]), "n01: unverified, n02: pending")
			checkFlag(t, "whether Until is that of the event", status.Until.Equal(event.Until), true)
			checkFlag(t, "whether Err wraps the check",
				errors.As(status.Err(), new(*consulexec.UnhealthyError)), false)
		}

		check("waiting_for_health 1/2")
		c.SetHealth("n01", "web", api.HealthWarning)
		check("waiting_for_health 1/2 n01 warning")
		c.SetHealth("n01", "web", api.HealthCritical)
		check("waiting_for_health 1/2 n01 critical")

		before := c.countRequests("PUT", "/v1/txn")
		time.Sleep(healthyDeadline / 2)
		if got := c.countRequests("PUT", "/v1/txn") - before; got > 0 {
			t.Errorf("got %d transactions while nothing has changed, want none", got)
		}

		c.SetHealth("n01", "web", api.HealthPassing)
		check("waiting_for_health 1/2")
	})
}

func TestStatusKeepsTheEndOfAWaitThatWasLeftForAVerdict(t *testing.T) {
	t.Parallel()
	withCluster(t, webFleet(2), func(t *testing.T, c *cluster) {
		afterStart("n01", 0, settingWeb(api.HealthCritical, "n01"))(c)
		defer c.inBackground(checkedWeb(
			withoutFloor,
			consulexec.WithBatches("2"),
			consulexec.WithMaxFailures(2),
			consulexec.WithMinHealthyTime(3*healthyDeadline),
		)...)()

		time.Sleep(2 * healthyDeadline)

		status := c.mustStatus()
		checkText(t, "the nodes", verdicts(t, status.Nodes), "n01: failed, n02: unverified")
		if got := time.Until(status.Until).Round(healthyDeadline); got != healthyDeadline {
			t.Errorf("the wait ends in %v, want %v", got, healthyDeadline)
		}
	})
}

func TestWarningDoesNotComeBetweenTheLastLookAtHealthAndTheOffer(t *testing.T) {
	t.Parallel()
	withCluster(t, webFleet(2), func(t *testing.T, c *cluster) {
		gate := gateBefore("n02", func() { c.failTimes(1, healthPolls, noLeader) })
		hasWarned := false
		onWarning := onEventOf(consulexec.EventWarning, func(e consulexec.Event) {
			if e.Node == "" {
				hasWarned = true
				c.checkStartedOn("n01 n02")
			}
		})

		checkNoError(t, c.rollOut(checkedWeb(gate, onWarning)...).Err())
		checkFlag(t, "whether the run has warned", hasWarned, true)
	})
}

func TestWaitWarnsOnceOfAnOutageButNotOfADenial(t *testing.T) {
	t.Parallel()
	withCluster(t, webFleet(2), func(t *testing.T, c *cluster) {
		time.AfterFunc(2*time.Second, func() { c.failFor(5*time.Second, healthReads, noLeader) })
		time.AfterFunc(12*time.Second, func() { c.fail(healthReads, deny) })
		started := time.Now()
		var warnedAfter []time.Duration
		onWarning := onEventOf(consulexec.EventWarning, func(e consulexec.Event) {
			if e.Node == "" {
				warnedAfter = append(warnedAfter, time.Since(started))
			}
		})

		result, _ := c.run(checkedWeb(onWarning)...)

		if len(warnedAfter) != 1 || warnedAfter[0] > 7*time.Second {
			t.Errorf("got warnings after %v, want one during the outage", warnedAfter)
		}
		checkTookAbout(t, result, 12*time.Second)
	})
}

func TestCallSaysWhoHoldsTheLock(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(sleeps(time.Minute)), func(t *testing.T, c *cluster) {
		defer c.inBackground()()
		time.Sleep(5 * time.Second)

		var holders []string
		c.rollOut(onEventOf(consulexec.EventLockWait, func(e consulexec.Event) {
			holders = append(holders, e.Holder)
			checkText(t, "the progress", progressOf(c.mustStatus()), "running 0/0")
		}))

		want := fmt.Sprintf("%s[%d]", c.mustStatus().StartedBy, os.Getpid())
		checkText(t, "the holders", strings.Join(holders, " "), want)
	})
}
