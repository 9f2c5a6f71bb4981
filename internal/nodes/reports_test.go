package nodes

import (
	"testing"

	"github.com/consulexec/consulexec/internal/runner"
)

func TestReportIsDequeuedBeforeItIsYielded(t *testing.T) {
	r := newAckedRun(t, Config{}, "a")
	r.exit("a", 0)

	// The watchdog does this while a callback is blocked.
	for report := range r.Reports {
		wantEqual(t, "kind of the first report", report.Kind, Acked)
		r.wantReports(Ended)
	}
}

func TestNodeIsSavedAgainWhenItIsExplainedOrRemoved(t *testing.T) {
	r := newRun(t, Config{}, "a")
	r.reconcileUntil(5)
	wantEqual(t, "changed nodes after the silence", len(r.TakeChanged()), 1)

	r.Explain("a", Reason{Code: IsServer})
	wantEqual(t, "changed nodes after Explain", len(r.TakeChanged()), 1)

	r.Remove("a")
	wantEqual(t, "changed nodes after Remove", len(r.TakeChanged()), 1)
	wantEqual(t, "Retryable", r.Limits().Retryable, false)
}

func TestNodeInDoubtIsReportedAsAckedFirst(t *testing.T) {
	t.Run("heartbeat", func(t *testing.T) {
		r := newInDoubtRun(t)
		r.write("a", beginMarker)
		r.wantReports()

		r.write("a", "")
		r.wantReports(Acked, Heartbeat)
	})

	t.Run("output", func(t *testing.T) {
		r := newInDoubtRun(t)
		r.write("a", beginMarker+"up")
		r.wantReports(Acked, Printed)
	})

	t.Run("output that is held back until the exit", func(t *testing.T) {
		r := newInDoubtRun(t)
		r.answer("a", "consulexec: not run", runner.Trailer{Status: 126, StartFailed: true})
		r.wantReports(Acked, Printed, Ended)
	})

	t.Run("only a trailer", func(t *testing.T) {
		r := newInDoubtRun(t)
		r.answer("a", "", runner.Trailer{})
		r.wantReports(Acked, Ended)
	})
}
