package deploys

import (
	"context"
	"testing"

	"github.com/consulexec/consulexec"
)

// This file tests rollouts that watch all services, while the command of an earlier run is still running.

// The checks of such a node pass, but its command may stop the service at any moment.
func TestExcludedNodeIsOutWhileAnEarlierCommandRunsThere(t *testing.T) {
	t.Parallel()
	const layout = "db db -"
	inGroup := with(patching, oneByOne, consulexec.WithDeployGroup("patches"))
	skipsFirst := with(inGroup, consulexec.WithoutNodes("n1"))

	runOnLayout(t, "its partner is held", layout, func(_ *testing.T, f *fleet) {
		f.on("v1", hangs, "n1")
		c := f.newCaller()
		c.start("patch", "v1", with(inGroup, atAck("n1", c.cancel))...).mustFail(context.Canceled)

		f.start("next", "v2", skipsFirst...).mustBeHeld("can't spare n2", "(down on n1)").checkBatches("n3")

		f.checkRunning("n1")
	})
	runOnLayout(t, "unless the command has ended", layout, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n1")
		f.start("patch", "v1", inGroup...).mustFail(consulexec.ErrHalted)

		f.start("next", "v2", skipsFirst...).mustSucceed().checkBatches("n2 | n3")
	})
}
