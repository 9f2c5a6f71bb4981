package scenarios

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// This file tests what a run shows while it is under way: batches, waits, warnings, and Follow.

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

// follow returns the elements of Follow as text, without repetitions, and its last error.
func (c *cluster) follow(ctx context.Context) (string, error) {
	c.t.Helper()

	var texts []string
	var last *consulexec.RunStatus
	var lastErr error
	for status, err := range consulexec.Follow(ctx, runID, c.asReader()...) {
		if (err == nil) == (lastErr == nil) && reflect.DeepEqual(status, last) {
			c.t.Errorf("Follow has yielded %+v and %v twice, want only changes", status, err)
		}
		last = status
		lastErr = err

		switch {
		case status == nil:
			texts = append(texts, "error")
		case err != nil:
			texts = append(texts, "outage in "+progressOf(status))
		default:
			texts = append(texts, progressOf(status))
		}
	}

	c.checkReaderWroteNothing()
	return strings.Join(slices.Compact(texts), ", "), lastErr
}

func TestFollowEndsWhenNoCallIsAtWork(t *testing.T) {
	t.Parallel()

	// Calls begin between two reads of Follow.
	const offset = time.Second / 2
	start := func(c *cluster) {
		c.inBackground(batchesOfOne)
		time.Sleep(offset)
	}
	startSoon := func(c *cluster) { time.AfterFunc(3*time.Second+offset, func() { start(c) }) }
	pause := func(c *cluster) { c.runWithTimeout(time.Second, withID, onFleet, batchesOfOne) }
	outage := func(d time.Duration) func(*cluster) {
		return aSecondLater(failingFor(d, fromToken(readerToken), refuse))
	}

	tests := []struct {
		name     string
		setUp    []func(*cluster)
		want     string
		wantErr  error
		wantTime time.Duration // or up to a tenth more
	}{
		{name: "unknown", want: "error", wantErr: consulexec.ErrUnknownID, wantTime: 5 * time.Second},
		{
			name: "about to start", setUp: []func(*cluster){startSoon},
			want: "running 1/2, running 2/2, succeeded 2/2", wantTime: 2 * time.Minute,
		},
		{
			name: "over", setUp: []func(*cluster){func(c *cluster) { c.rollOut() }},
			want: "succeeded 0/0",
		},
		{
			name: "interrupted", setUp: []func(*cluster){pause},
			want: "interrupted 1/2", wantTime: 5 * time.Second,
		},
		{
			name: "about to resume", setUp: []func(*cluster){pause, startSoon},
			want: "interrupted 1/2, running 1/2, running 2/2, succeeded 2/2", wantTime: 115 * time.Second,
		},
		{
			name:  "stopped with a lost node",
			setUp: []func(*cluster){pause, func(c *cluster) { c.stop(consulexec.WithoutNodes("n01")) }},
			want:  "stopped 1/2",
		},
		{
			name: "short outage", setUp: []func(*cluster){start, outage(30 * time.Second)},
			want:     "running 1/2, outage in running 1/2, running 1/2, running 2/2, succeeded 2/2",
			wantTime: 115 * time.Second,
		},
		{
			name: "long outage", setUp: []func(*cluster){start, outage(time.Hour)},
			want:    "running 1/2, outage in running 1/2, error",
			wantErr: consulexec.ErrUnavailable, wantTime: 5 * time.Minute,
		},
		{
			name: "denied", setUp: []func(*cluster){failing(allRequests, deny)},
			want: "error", wantErr: consulexec.ErrPermissionDenied,
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			withCluster(t, uniformFleet(2, sleeps(time.Minute)), func(t *testing.T, c *cluster) {
				for _, setUp := range tt.setUp {
					setUp(c)
				}
				began := time.Now()

				got, err := c.follow(t.Context())

				checkText(t, "the sequence", got, tt.want)
				checkErrorIs(t, err, tt.wantErr)
				if took := time.Since(began); took < tt.wantTime || took > tt.wantTime*11/10 {
					t.Errorf("Follow has taken %v, want about %v", took, tt.wantTime)
				}
				time.Sleep(time.Minute) // a call may still be cleaning up
			})
		})
	}
}

func TestFollowEndsWithItsContextOrItsLoop(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(sleeps(time.Minute)), func(t *testing.T, c *cluster) {
		defer c.inBackground()()
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()

		got, err := c.follow(ctx)
		checkText(t, "the sequence", got, "running 0/0, error")
		checkErrorIs(t, err, context.DeadlineExceeded)

		for range consulexec.Follow(t.Context(), runID, c.asReader()...) {
			break
		}
		checkFlag(t, "whether the command is still running", c.isRunning("n01"), true)
	})
}

func TestFollowSeesTheKillsOfAStopThatIsSlowToTakeOver(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(runsForever), func(t *testing.T, c *cluster) {
		c.runWithTimeout(time.Second, withID, onFleet)
		isLocking := func(r *http.Request) bool {
			return transactions(r) && bytes.Contains(peekBody(r), []byte(`"Verb":"lock"`))
		}
		c.Fault(exectest.Fault{Match: isLocking, Times: 1, Delay: 2 * time.Second})
		var stop sync.WaitGroup
		defer stop.Wait()

		var last *consulexec.RunStatus
		for status, err := range consulexec.Follow(t.Context(), runID, c.asReader()...) {
			checkNoError(t, err)
			if last == nil {
				stop.Go(func() { c.stop() })
			}
			last = status
		}

		checkText(t, "the nodes", verdicts(t, last.Nodes), "n01: killed")
	})
}

func TestFollowOutlastsALostSessionAfterTheTTL(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(sleeps(62*time.Minute)), func(t *testing.T, c *cluster) {
		defer c.inBackground(consulexec.WithHeartbeat(time.Minute))()
		time.Sleep(61 * time.Minute)
		time.AfterFunc(5*time.Second/2, c.destroySessions) // the call notices at its next renewal

		got, err := c.follow(t.Context())

		checkNoError(t, err)
		checkText(t, "the sequence", got, "running 0/0, expired 0/0, running 0/0, succeeded 0/0")
	})
}
