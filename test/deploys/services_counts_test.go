package deploys

import (
	"context"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
)

// This file tests which nodes and instances count in a rollout that watches all services.

func TestShareOfAServiceIsOfTheNodesThatCanSucceed(t *testing.T) {
	t.Parallel()

	// If eight nodes count, a batch of 4 is half of them, and may hold two of the four nodes of db. If all
	// nine count, it may hold only one.
	const layout = "- db db db db - - - -"
	inFours := options{
		consulexec.WithBatches("1", "4"), consulexec.WithMinAvailable("0"), consulexec.WithMaxFailures(2),
	}

	runOnLayout(t, "an intact node counts", layout, func(_ *testing.T, f *fleet) {
		f.patch("patch", inFours...).mustSucceed().checkBatches("n1 | n2 n6 n7 n8 | n3 n9 | n4 | n5")
	})
	runOnLayout(t, "a down node does not", layout, func(_ *testing.T, f *fleet) {
		f.on("v1", change(func(f *fleet, _ string) { f.KillAgent("n9") }).script(), "n1")

		f.patch("patch", inFours...).mustFail().checkBatches("n1 | n2 n6 n7 n8 | n3 n4 | n5")
	})
	runOnLayout(t, "nor does a failed node", layout, func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n1")

		f.patch("patch", inFours...).mustFail().checkBatches("n1 | n2 | n3 n4 n6 n7 | n5 n8 n9")
	})
}

func TestGateDoesNotLowerTheBaselineOfItsBatch(t *testing.T) {
	t.Parallel()
	drains := map[string]change{"maintenance": setsMail(api.HealthMaint), "deregistration": leaves(hasWeb)}

	for name, drain := range drains {
		runOnMixedFleet(t, name, func(_ *testing.T, f *fleet) {
			drainsBatch := func(_ context.Context, next []string, _ *consulexec.Result) error {
				drain(f, next[0])
				return nil
			}

			patch := f.patch("patch", consulexec.WithGate(drainsBatch)).mustFail(consulexec.ErrHalted)

			patch.checkErrorSays("n1: unhealthy", lostMail)
			f.checkReleases("v1 v0 v0 v0")
		})
	}
}

func TestBaselineRisesWhileTheGateDecides(t *testing.T) {
	t.Parallel()
	withMixedFleet(t, func(_ *testing.T, f *fleet) {
		f.SetServices("n1", hasWeb)
		addsMail := func(context.Context, []string, *consulexec.Result) error {
			f.SetServices("n1", hasWeb, hasMail)
			return nil
		}
		f.on("v1", leaves(hasWeb).script())

		patch := f.patch("patch", consulexec.WithGate(addsMail)).mustFail(consulexec.ErrHalted)

		patch.checkErrorSays("n1: unhealthy", lostMail)
		f.checkReleases("v1 v0 v0 v0")
	})
}
