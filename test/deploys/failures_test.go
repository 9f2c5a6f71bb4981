package deploys

import (
	"context"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// This file tests that the limits of a rollout treat all failures alike.

// failures are the ways in which a command can fail. None of them shows in the node's checks.
var failures = map[string]struct {
	script script
	agent  exectest.NodeOption
}{
	"exit status": {script: fails},
	"timed out":   {script: hangs},
	"refused":     {agent: exectest.RefuseJobs("the disk is full")},
	"lost": {script: func(ctx context.Context, f *fleet, node string) int {
		f.after(time.Second, func() {
			f.Reboot(node)
			f.register(node, service)
		})
		return hangs(ctx, f, node)
	}},
}

// forEachFailure runs a test on three nodes, of which n1 fails in each way: in the test's own call, or in an
// earlier one. The rollout has no default limits.
func forEachFailure(t *testing.T, test func(*fleet, rollOutFunc)) {
	t.Parallel()
	calls := map[string]struct {
		id      string
		isLater bool
		options options
	}{
		"without an ID": {options: options{withoutDown}},
		"a later call":  {id: "deploy", isLater: true, options: options{consulexec.WithoutReplay()}},
		"not named":     {id: "deploy", isLater: true, options: options{consulexec.WithNodes("n2", "n3")}},
		"written off":   {id: "deploy", isLater: true, options: options{consulexec.WithoutNodes("n1")}},
	}
	common := options{consulexec.WithService(service), consulexec.WithCommandTimeout(5 * time.Second)}

	for failureName, failure := range failures {
		for callName, kind := range calls {
			t.Run(failureName+"/"+callName, func(t *testing.T) {
				withCustomFleet(t, 3, nodeOptions{"n1": failure.agent}, func(_ *testing.T, f *fleet) {
					f.on("v1", failure.script, "n1")

					test(f, func(more ...consulexec.Option) *call {
						opts := with(common, more...)
						if kind.isLater {
							f.start(kind.id, "v1", with(opts, consulexec.WithNodeRegexp("n1"))...).mustFail()
						}

						opts = with(opts, consulexec.WithNodeRegexp("n"))
						return f.start(kind.id, "v1", with(opts, kind.options...)...)
					})
				})
			})
		}
	}
}

// checkOthers is checkReleases for n2 and n3, because the release of n1 depends on its failure.
func (f *fleet) checkOthers(want string) {
	f.t.Helper()
	f.checkReleases(f.releaseOf("n1") + " " + want)
}

func TestEveryFailureCountsForTheLimit(t *testing.T) {
	forEachFailure(t, func(f *fleet, rollOut rollOutFunc) {
		f.on("v1", fails, "n2")

		rollOut(consulexec.WithConcurrency(1), consulexec.WithMaxFailures(2)).mustFail(consulexec.ErrHalted)

		f.checkOthers("v1 v0")
	})
}

func TestEveryFailureCountsForMaxNodes(t *testing.T) {
	forEachFailure(t, func(f *fleet, rollOut rollOutFunc) {
		rollOut(consulexec.WithMaxNodes(2)).wait()

		f.checkOthers("v1 v0")
	})
}

func TestEveryFailureIsFollowedByAnotherCanary(t *testing.T) {
	forEachFailure(t, func(f *fleet, rollOut rollOutFunc) {
		f.on("v1", fails, "n2")
		growing := consulexec.WithBatches("1", "100%")

		rollOut(growing, consulexec.WithMaxFailures(2)).mustFail(consulexec.ErrHalted)

		f.checkOthers("v1 v0")
	})
}

func TestEveryFailureKeepsItsNodeFromCountingForTheFloor(t *testing.T) {
	forEachFailure(t, func(f *fleet, rollOut rollOutFunc) {
		rollOut(with(waitsForHealth, keepsHalf, consulexec.WithMaxFailures(2))...).mustFail(haltedAtFloor...)

		f.checkOthers("v0 v0")
	})
}
