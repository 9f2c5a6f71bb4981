package deploys

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
)

// This file tests that a rollout that watches all services keeps the order of WithNodes.

func named(names string) consulexec.Option { return consulexec.WithNodes(strings.Fields(names)...) }

func TestFirstNodeThatDoesNotFitEndsTheBatch(t *testing.T) {
	t.Parallel()
	tests := map[string]struct{ layout, names, sizes, want string }{
		"a quota":  {layout: "a a - db", names: "n1 n2 n3 n4", sizes: "2", want: "n1 | n2 n3 | n4"},
		"reversed": {layout: "db - a a", names: "n4 n3 n2 n1", sizes: "2", want: "n4 | n3 n2 | n1"},
		"a canary": {layout: "a b b c", names: "n1 n2 n3 n4", sizes: "1,100%", want: "n1 | n2 | n3 n4"},
	}
	for name, test := range tests {
		runOnLayout(t, name, test.layout, func(_ *testing.T, f *fleet) {
			batches := consulexec.WithBatches(strings.Split(test.sizes, ",")...)
			f.checkPatchBatches(test.want, named(test.names), batches)
		})
	}
}

func TestNoNodeOvertakesAHeldNode(t *testing.T) {
	t.Parallel()
	const layout = "- db - db! -"
	inOrder := options{named("n1 n2 n3 n4 n5"), inPairs}

	runOnLayout(t, "not even the one that is to be repaired", layout, func(_ *testing.T, f *fleet) {
		f.on("v1", repairsDB.script(), "n4")
		const advice = "; else if the command repairs the service, name n4 first in WithNodes; or"
		f.checkPatchIsHeld("n1", advice, inOrder...)

		f.patch("patch", named("n4 n1 n2 n3 n5"), inPairs).mustSucceed().checkBatches("n4 | n2 n3 | n5")
	})
	runOnLayout(t, "the run waits for a recovery", layout, func(_ *testing.T, f *fleet) {
		f.after(2*minHealthyTime+healthyDeadline/2, func() { repairsDB(f, "n4") })

		f.patch("patch", inOrder...).mustSucceed().checkBatches("n1 | n2 n3 | n4 n5")
	})
	runOnLayout(t, "but one whose own check is critical goes first", "db db", func(_ *testing.T, f *fleet) {
		f.SetHealth("n2", "", api.HealthCritical)
		f.on("v1", setsInstance("", api.HealthPassing).script())

		f.patch("patch", named("n1 n2")).mustSucceed().checkBatches("n2 | n1")
	})
}

// Naming the broken node first would change nothing in these cases.
func TestAdviceIsToRepairInASeparateCallIfTheOrderIsFixed(t *testing.T) {
	t.Parallel()
	const advice = `name n2 first, in a separate call with WithNodes("n2") as the only list of nodes`

	runOnLayout(t, "in a rollback", "db db", func(_ *testing.T, f *fleet) {
		f.patch("patch").mustSucceed()
		killsDB(f, "n2")
		f.on("v0", repairsDB.script())
		f.undoPatch("undo", named("n2 n1")).mustBeHeld(advice).checkBatches("")

		f.undoPatch("undo", named("n2")).mustSucceed()
		f.undoPatch("undo", named("n2 n1")).mustSucceed().checkBatches("n1")
	})
	runOnLayout(t, "behind a suspect", "db db", func(_ *testing.T, f *fleet) {
		inGroup := consulexec.WithDeployGroup("patches")
		f.on("v1", fails, "n1")
		f.patch("patch", inGroup).mustFail(consulexec.ErrHalted)
		killsDB(f, "n2")
		f.on("v2", repairsDB.script())
		retry := func(names string) *call {
			return f.start("retry", "v2", with(patching, inGroup, named(names))...)
		}
		retry("n2 n1").mustBeHeld(advice).checkBatches("")

		retry("n2").mustSucceed()
		retry("n2 n1").mustSucceed().checkBatches("n1")
	})
}

func TestAdviceForHeldNodesKeepsTheOrder(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "", "zk zk - db db! zk!", func(_ *testing.T, f *fleet) {
		f.checkPatchIsHeld("", `with WithNodes("n2", "n1") as the only list`, named("n2 n1 n3 n4"))
	})
}

func TestLongSortedListIsNoOrder(t *testing.T) {
	t.Parallel()
	const notKept = "the order of WithNodes is not kept"
	var numerically []string
	for i := range 21 {
		numerically = append(numerically, fmt.Sprint("n", i+1))
	}
	bytewise := slices.Sorted(slices.Values(numerically))
	rotated := slices.Concat(numerically[1:], numerically[:1])

	tests := map[string]struct {
		names    []string
		layout   string // of the first two names
		isKept   bool
		warnings []string
	}{
		"numerically":      {names: numerically, layout: "db", warnings: []string{"many more batches"}},
		"bytewise":         {names: bytewise, layout: "db", warnings: []string{notKept}},
		"twenty names":     {names: numerically[:20], layout: "db", isKept: true},
		"not quite sorted": {names: rotated, layout: "db", isKept: true},
		"nothing is moved": {names: numerically, layout: service, isKept: true},
	}
	for name, test := range tests {
		runOnFleet(t, name, len(numerically), func(t *testing.T, f *fleet) {
			for _, node := range test.names[:2] {
				f.provideOn(node, test.layout)
			}
			opts := options{consulexec.WithNodes(test.names...), consulexec.WithBatches("5")}
			planned := f.planPatch(opts...).Warnings

			patch := f.patch("patch", opts...).mustSucceed()

			patch.checkWarnings(test.warnings...)
			if !slices.Equal(planned, patch.warnings) {
				t.Errorf("the plan has the warnings %q, want those of the run, %q", planned, patch.warnings)
			}
			started := strings.Fields(strings.Join(patch.batches, " "))
			if isKept := slices.Equal(started, test.names); isKept != test.isKept {
				t.Errorf("got the batches %q for the names %q, want the order kept: %v",
					patch.batches, test.names, test.isKept)
			}
		})
	}
}
