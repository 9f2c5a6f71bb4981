package deploys

import (
	"context"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// Each crash has a new cluster. In it, v1 has succeeded on n1, and is still running on n2 without a caller.
func TestSuccessorMayCrashAtAnyRequest(t *testing.T) {
	stride := int32(1)
	if testenv.HasRaceDetector() {
		stride = 11 // a few crashes for each sequel, before and after the takeover
	} else {
		testenv.RequireLong(t)
	}
	t.Parallel()

	sequels := map[string]func(*fleet){
		"it is resumed": func(f *fleet) {
			f.deploy("v2").mustSucceed()
			f.checkReleases("v2 v2")
			f.checkSupersededBy("deploy-v1", "deploy-v2")
		},
		"a bad release is rolled back": func(f *fleet) {
			status, err := consulexec.Status(f.t.Context(), "deploy-v2", consulexec.WithClient(f.Client()))
			if err == nil && status.Counts[consulexec.StateSucceeded] == len(f.names) {
				f.checkReleases("v2 v2") // so v0 is no longer the release to return to
				return
			}

			f.on("v3", fails)
			f.deploy("v3").mustFail(consulexec.ErrHalted)
			f.rollBack("v3").mustSucceed()
			f.checkReleases("v0 v0")
		},
		"its predecessor is resumed": func(f *fleet) {
			resumed := f.deploy("v1")
			if resumed.wait().Err() == nil {
				f.checkReleases("v1 v1")
				return
			}
			resumed.mustBeRefused(consulexec.ErrStopped, consulexec.ErrSuperseded)
		},
	}
	for name, sequel := range sequels {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			hasCrashed := true
			for request := stride; hasCrashed; request += stride {
				withFleet(t, 2, func(t *testing.T, f *fleet) {
					f.cancelDeployAt("n2", "v1")
					t.Logf("crash at request %d", request)
					hasCrashed = f.killDeployAtRequest(request, "v2")
					sequel(f)
				})
			}
		})
	}
}

// killDeployAtRequest makes a deploy whose caller dies in place of the request with this number. Requests
// with GET do not count, because a crash there leaves what one at the next request does. It returns false if
// the deploy has ended first.
func (f *fleet) killDeployAtRequest(number int32, release string) bool {
	c := f.newCaller()
	var count atomic.Int32
	isFatal := func(r *http.Request) bool {
		return c.hasSent(r) && r.Method != http.MethodGet && count.Add(1) >= number
	}
	die := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		c.kill()
		exectest.Deny(w, r, next)
	}
	f.Fault(exectest.Fault{Match: isFatal, Do: die})

	c.deploy(release).wait()
	time.Sleep(2 * ackTime) // a job that is on its way still starts
	f.destroySessions()
	return c.ctx.Err() != nil
}

func TestInstanceThatAppearsAtTheGateIsStillNeededAfterACrash(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		c := f.newCaller()
		f.on("v1", func(context.Context, *fleet, string) int {
			c.kill()
			f.register("n1", "web-a")
			return 0
		}, "n1")
		c.deploy("v1", atGate("n1", func() { f.register("n1", "web-a", "web-b") })).wait()

		f.deploy("v1", gate(0, nil)).mustFail(consulexec.ErrHalted).checkState("n1", consulexec.StateFailed)

		f.checkReleases("v1 v0")
	})
}

// savesTargets matches a write of the nodes' names and baselines to the record.
func savesTargets(_ *http.Request, body string) bool {
	return strings.Contains(body, "/targets/")
}

// After a silent canary, the next batch follows under the same session.
func TestBatchDoesNotStartIfItsBaselinesCannotBeSaved(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		c := f.newCaller()
		f.freeze("n1")
		f.after(3*time.Second, func() { c.interceptEach(savesTargets, exectest.Deny) })

		c.deploy("v1").mustFail()

		f.checkReleases("v0 v0 v0")
	})
}

// After a crash, the next call would not count the acks of nodes that the record lacks.
func TestNoNodeStartsUntilTheRecordHasItsName(t *testing.T) {
	t.Parallel()
	tests := map[string]options{
		"with many options": manyOptions,
		"on any one node":   {consulexec.WithMaxNodes(1)},
		"without discovery": {consulexec.WithNodes("n1"), consulexec.WithoutDiscovery()},
		"a rollback":        {consulexec.WithRollbackOf("deploy-v0")},
	}
	for name, opts := range tests {
		runOnFleet(t, name, 4, func(_ *testing.T, f *fleet) {
			f.start("deploy-v0", "v0", consulexec.WithService(service)).mustSucceed()
			c := f.newCaller()
			c.interceptEach(savesTargets, exectest.RefuseConnection)

			c.start("deploy-v1", "v1", opts...).mustFail(consulexec.ErrUnavailable)

			f.checkReleases("v0 v0 v0 v0")
		})
	}
}

// The first canary is silent, so the second one starts under the same session, with a new baseline.
func TestBatchWaitsUntilTheRecordHasItsBaselines(t *testing.T) {
	t.Parallel()
	tests := map[string]options{"deploy": nil, "rollback": {consulexec.WithRollbackOf("deploy-v0")}}
	for name, opts := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.start("deploy-v0", "v0", consulexec.WithService(service)).mustSucceed()
			c := f.newCaller()
			thaw := f.freeze("n1")
			f.after(3*time.Second, func() {
				f.register("n2", "web-a", "web-b")
				c.intercept(savesTargets, exectest.Hang)
				c.intercept(savesTargets, exectest.Hang) // the writer also tries in the background
			})
			f.on("v1", func(context.Context, *fleet, string) int {
				c.kill()
				f.register("n2", "web-a")
				return 0
			}, "n2")
			c.deploy("v1", opts...).wait()
			thaw()

			f.deploy("v1", opts...).mustFail(consulexec.ErrHalted).checkState("n2", consulexec.StateFailed)

			f.checkReleases("v0 v1 v0")
		})
	}
}
