package scenarios

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// This file tests that no delay lets a batch start on an old answer about health.

func TestBatchThatAnOutageHoldsUpIsCheckedAgain(t *testing.T) {
	t.Parallel()
	const outage = 22 * time.Second
	noLeader := exectest.Respond(http.StatusInternalServerError, "No cluster leader")

	faults := map[string]exectest.Fault{
		"the job":                {Match: exectest.Path("PUT", "/v1/kv/"), Do: noLeader},
		"the event":              {Match: exectest.Path("PUT", "/v1/event/"), Do: noLeader},
		"the event's connection": {Match: exectest.Path("PUT", "/v1/event/"), Do: exectest.RefuseConnection},
	}
	for name, fault := range faults {
		for _, staysHealthy := range []bool{true, false} {
			t.Run(fmt.Sprint(name, " ", staysHealthy), func(t *testing.T) {
				withWeb(t, 2, func(t *testing.T, c *webCluster) {
					time.AfterFunc(outage, c.Fault(fault))
					wantStarts := []string{"n01"}
					if !staysHealthy {
						time.AfterFunc(outage/2, func() { webBreaks(c.cluster, "n02") })
						wantStarts = nil
					}

					_, err := c.runUnchecked(webInBatches("1", withID, consulexec.WithNodes("n01"))...)

					c.checkNewStarts(wantStarts)
					checkAtFloor(t, "the run", err, !staysHealthy)
				})
			})
		}
	}
}

// The job is written before the nodes are known, and ends with the session when the wait begins.
func TestFirstBatchStartsAfterAnUnforeseenWait(t *testing.T) {
	t.Parallel()
	withCluster(t, webFleet(2), func(t *testing.T, c *cluster) {
		c.failFor(10*time.Second, kvWrites, noLeader)
		time.AfterFunc(time.Second, func() { c.failFor(25*time.Second, healthReads, noLeader) })

		_, err := c.run(webInBatches("1")...)

		checkNoError(t, err)
		c.checkStartedOn("n01 n02")
	})
}

func TestBatchThatACallbackHoldsUpIsCheckedAgain(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name        string
		meanwhile   changes
		wantBatches string
		wantStarts  string
	}{
		{name: "nothing changes", wantBatches: "n01 | n02 n03", wantStarts: "n01 n02 n03"},
		{
			name: "the canary breaks", meanwhile: changes{"n01": webBreaks},
			wantBatches: "n01 | n02 n03", wantStarts: "n01",
		},
		{
			name: "one node goes into maintenance", meanwhile: changes{"n02": nodeDrains},
			wantBatches: "n01 | n02 n03", wantStarts: "n01 n03",
		},
		{
			name: "both do", meanwhile: changes{"n02 n03": nodeDrains},
			wantBatches: "n01 | n02 n03", wantStarts: "n01",
		},
		{
			name: "it no longer fits", meanwhile: changes{"n04": webBreaks},
			wantBatches: "n01 | n02 n03 | n02 | n03", wantStarts: "n01 n02 n03",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withWeb(t, 4, func(t *testing.T, c *webCluster) {
				var batches [][]string
				block := testutil.OnBatch(func(number int, nodes []string) {
					batches = append(batches, nodes)
					if number == 2 {
						test.meanwhile.apply(c.cluster)
					}
					time.Sleep(time.Minute)
				})
				opts := webInBatches("1,2", withID, block, floorOf("2"),
					consulexec.WithoutNodes("n04"), consulexec.WithoutDown())

				result, _ := c.runUnchecked(opts...)

				checkFlag(t, "Done", result.Done, true)
				checkText(t, "the list of batches", spellBatches(batches), test.wantBatches)
				c.checkNewStarts(strings.Fields(test.wantStarts))
			})
		})
	}
}

func TestWaitForTheFloorDoesNotTrustASlowAnswer(t *testing.T) {
	t.Parallel()
	recoversBriefly := func(c *cluster, name string) {
		c.Fault(exectest.Fault{
			Match: exectest.Path("GET", "/v1/health/service/"),
			Times: 1,
			Do: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				answer := httptest.NewRecorder()
				webPasses(c, name)
				next.ServeHTTP(answer, r)
				webBreaks(c, name)

				time.Sleep(4 * time.Second)
				maps.Copy(w.Header(), answer.Header())
				w.Write(answer.Body.Bytes())
			},
		})
	}

	withWeb(t, 3, func(_ *testing.T, c *webCluster) {
		c.deploy(deployCall{
			options: webInBatches("1", floorOf("2"), consulexec.WithoutNodes("n03")),
			later: timeline{
				afterCanary:                    {"n03": webBreaks},
				minHealthyTime + 5*time.Second: {"n03": recoversBriefly},
			},
			wantBatches: "n01",
			wantErrIs:   haltedAtFloor,
		})
	})
}

func TestRunEndsIfOnlyTheChecksOfNodesCannotBeRead(t *testing.T) {
	t.Parallel()
	failNodeChecks := func(c *cluster, _ string) {
		timeout := exectest.Respond(http.StatusGatewayTimeout, "timeout")
		c.Fault(exectest.Fault{Match: exectest.Path("GET", "/v1/health/state/"), Do: timeout})
	}

	withWeb(t, 3, func(_ *testing.T, c *webCluster) {
		c.deploy(deployCall{
			options:     webInBatches("1"),
			later:       timeline{afterCanary: {"n03": inTurn(webDeregisters, failNodeChecks)}},
			wantBatches: "n01",
			wantErr:     "Consul has failed for more than",
		})
	})
}

func TestBatchThatIsHeldUpSavesItsNewBaselines(t *testing.T) {
	t.Parallel()
	withWeb(t, 2, func(_ *testing.T, c *webCluster) {
		call := breakingCanary(registers("a"))
		call.later = timeline{time.Second: {"n01": registers("a", "b")}}
		refusal := exectest.Fault{Match: exectest.Path("PUT", "/v1/kv/"), Do: exectest.RefuseConnection}
		time.AfterFunc(10*time.Second, c.Fault(refusal))
		c.deploy(call)

		c.deploy(deployCall{options: call.options, wantErr: "only 1 of the 2", wantErrIs: haltedByFailures})
	})
}

func TestDelayedBatchDoesNotStartIfHealthCannotBeReadAgain(t *testing.T) {
	t.Parallel()
	withCluster(t, webFleet(2), func(t *testing.T, c *cluster) {
		c.failFor(20*time.Second, eventFires, refuse)
		time.AfterFunc(time.Second, func() { c.fail(healthReads, deny) })

		_, err := c.run(webInBatches("1")...)

		checkErrorIs(t, err, consulexec.ErrPermissionDenied)
		c.checkStartedOn("")
	})
}

func TestBatchThatACallbackHoldsUpEndsTheRunIfHealthIsDenied(t *testing.T) {
	t.Parallel()
	withCluster(t, webFleet(2), func(t *testing.T, c *cluster) {
		block := testutil.OnBatch(func(number int, _ []string) {
			if number == 2 {
				c.failTimes(1, healthReads, deny)
				time.Sleep(time.Minute)
			}
		})

		result, _ := c.runUnchecked(webInBatches("1", block)...)

		checkFlag(t, "Done", result.Done, false)
		c.checkStartedOn("n01")
	})
}

func TestBatchWhoseEventIsNeverSentIsSkipped(t *testing.T) {
	t.Parallel()
	withWeb(t, 2, func(t *testing.T, c *webCluster) {
		c.Fault(exectest.Fault{Match: exectest.Path("PUT", "/v1/event/"), Do: exectest.RefuseConnection})

		result, err := c.runUnchecked(webInBatches("1")...)

		checkErrorIs(t, err, consulexec.ErrUnavailable)
		checkStates(t, result, "n01: skipped, n02: skipped")
	})
}
