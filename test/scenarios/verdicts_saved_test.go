package scenarios

import (
	"context"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
)

// This file tests which verdicts about health the record keeps, and when a call goes by them.

func TestRepeatedCallKeepsWhatWasVerified(t *testing.T) {
	t.Parallel()
	runDeployments(t, []deployment{
		{
			name: "nodes are retired after the success", size: 2, options: webInBatches("1"),
			calls: []deployCall{
				{wantBatches: "n01 | n02"},
				{
					given:      changes{"n01": nodeLeaves},
					wantStates: "n01: exit 0, n02: exit 0",
					wantStatus: "succeeded; n01: exit 0, n02: exit 0",
				},
				{
					given:      changes{"n02": webBreaks},
					wantStatus: "succeeded; n01: exit 0, n02: exit 0",
				},
				{
					given:      changes{"n02": webDeregisters},
					wantStatus: "succeeded; n01: exit 0, n02: exit 0",
				},
			},
		},
		{
			name: "a call that has a node to start judges anew", size: 3, options: webInBatches("1"),
			calls: []deployCall{
				{given: changes{"n03": webDeregisters}, wantBatches: "n01 | n02"},
				{
					given:      changes{"n01": webBreaks, "n03": webRegisters},
					wantStates: "n01: unhealthy, n02: exit 0, n03: skipped",
					wantErrIs:  haltedByFailures,
				},
			},
		},
		{
			name: "a run that has not succeeded is judged anew", size: 2,
			options: webInBatches("1", consulexec.WithMaxFailures(2)),
			calls: []deployCall{
				{failsOn: "n02", wantBatches: "n01 | n02", wantErr: "n02: exit status 1"},
				{given: changes{"n01": webBreaks}, wantErr: "n01: unhealthy"},
			},
		},
		{
			name: "the success was never verified", size: 2,
			calls: []deployCall{
				{
					options:     options{consulexec.WithService("web"), batchesOfOne},
					wantBatches: "n01 | n02",
				},
				{
					given:   changes{"n01": webBreaks},
					options: webInBatches("1"),
					wantErr: "n01: unhealthy",
				},
			},
		},
		{
			name: "a later call has verified it for this service", size: 2, options: webInBatches("1"),
			calls: []deployCall{
				{options: options{batchesOfOne, onWeb}, wantBatches: "n01 | n02"},
				{wantSteps: "stay n01 n02"},
				{
					given:      changes{"n01": webBreaks},
					wantStatus: "succeeded; n01: exit 0, n02: exit 0",
				},
			},
		},
		{
			name: "a halted rollout is reported as in Status", size: 4, options: webInBatches("1,2"),
			calls: []deployCall{
				{failsOn: "n02", wantBatches: "n01 | n02 n03", wantErrIs: haltedByFailures},
				{
					wantStates: "n01: exit 0, n02: exit 1, n03: unverified, n04: skipped",
					wantStatus: "halted; n01: exit 0, n02: exit 1, n03: unverified, n04: skipped",
					wantErrIs:  haltedByFailures,
				},
			},
		},
	})
}

func TestVerdictOutlivesTheSessionThatShouldSaveIt(t *testing.T) {
	t.Parallel()
	withCluster(t, webFleet(2), func(_ *testing.T, c *cluster) {
		var once sync.Once
		loseSession := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			once.Do(c.destroySessions)
			next.ServeHTTP(w, r)
		}
		c.atStartOn("n01", func() { webBreaks(c, "n01") })
		time.AfterFunc(3*time.Second, func() { c.failWritesTo("/nodes/", loseSession) })

		c.rollOut(checkedWeb(withoutFloor, consulexec.WithMaxFailures(2))...)

		c.checkStatus("failed; n01: unhealthy, n02: exit 0")
	})
}

// The call needs the lock to save the verdicts of its last wait, and is cancelled while it takes that lock.
func TestNextCallVerifiesWhatACancelledCallCouldNotSave(t *testing.T) {
	t.Parallel()
	withCluster(t, webFleet(2), func(t *testing.T, c *cluster) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		cancelAndRefuse := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			cancel()
			refuse(w, r, next)
		}
		c.atStartOn("n02", func() {
			time.AfterFunc(minHealthyTime/2, func() { c.failTimes(1, isLocking, cancelAndRefuse) })
		})

		_, err := c.runContext(ctx, checkedWeb(withID, onFleet)...)

		must(t, err)
		c.checkStatus("interrupted; n01: exit 0, n02: unverified")

		c.rollOut(checkedWeb()...)

		c.checkStatus("succeeded; n01: exit 0, n02: exit 0")
		c.checkTimesRun(1, "n01")
		c.checkTimesRun(1, "n02")
	})
}

// The first caller finds the canary healthy, and loses Consul. Then the canary breaks, and a second call
// records that. When the first caller returns, its verdict is the older one.
func TestOldVerdictDoesNotReplaceANewerOne(t *testing.T) {
	t.Parallel()
	const commandTakes = 10 * time.Second
	tests := []struct {
		name      string
		selection consulexec.Option
		outageAt  time.Duration
		wantSaved consulexec.State // of the canary, before the second call
	}{
		{
			name: "it was saved before the outage", selection: onFleet,
			outageAt: commandTakes + minHealthyTime + 5*time.Second, wantSaved: consulexec.StateSucceeded,
		},
		{
			name: "it was never saved", selection: onFleet,
			outageAt: commandTakes + 5*time.Second, wantSaved: consulexec.StateUnverified,
		},
		{
			name: "it was never saved, and is that of the last wait", selection: consulexec.WithNodes("n01"),
			outageAt: commandTakes + 5*time.Second, wantSaved: consulexec.StateUnverified,
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			nodes := withAgents(uniformFleet(3, sleeps(commandTakes)), hasWeb, 1, 2, 3)
			withCluster(t, nodes, func(t *testing.T, c *cluster) {
				opts := checkedWeb(withID, test.selection, consulexec.WithHealthyDeadline(5*time.Second))
				var first sync.WaitGroup
				first.Go(func() { c.runUnchecked(append(options{asSlowCaller}, opts...)...) })

				// The outage spares the reads of health, so that a wait can still reach its verdict.
				time.Sleep(test.outageAt)
				isCutOff := func(r *http.Request) bool { return fromToken(slowToken)(r) && !healthPolls(r) }
				c.fail(isCutOff, refuse)
				time.Sleep(minHealthyTime)
				canary := c.mustStatus().Nodes[0]
				checkText(t, "the canary's state", string(canary.State), string(test.wantSaved))

				webBreaks(c, "n01")
				_, err := c.runUnchecked(opts...)
				checkErrorText(t, err, "n01: unhealthy")
				starts := c.timesRun(c.names...)

				// The first caller may die at any moment, so the record must be right all along.
				c.endFaults()
				requests := c.countRequestsOf(slowToken)
				c.checkCanaryStaysFailed(time.Minute)
				first.Wait()

				checkFlag(t, "whether the caller is back", c.countRequestsOf(slowToken) > requests, true)
				checkErrorText(t, c.mustStatus().Err(), "n01: unhealthy")
				c.checkTimesRun(starts, c.names...)
			})
		})
	}
}

// checkCanaryStaysFailed reads the status each second, for d.
func (c *cluster) checkCanaryStaysFailed(d time.Duration) {
	c.t.Helper()
	for passed := time.Duration(0); passed < d; passed += time.Second {
		status, err := c.status()
		must(c.t, err)
		if state := status.Nodes[0].State; state != consulexec.StateFailed {
			c.t.Errorf("after %v, the canary is %v and the run %v, want a failure",
				passed, state, status.State)
			return
		}
		time.Sleep(time.Second)
	}
}
