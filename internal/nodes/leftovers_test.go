package nodes

import (
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

var leftoversTrailer = runner.Trailer{FilesLeft: true, FilesDir: "/var/lib/x"}

func TestLeftoversAreAnErrorOfANodeThatSucceeds(t *testing.T) {
	for _, code := range []Code{FilesLeft, FilesUnsaved} {
		r := newAckedRun(t, Config{QueryFor: time.Minute}, "a")
		r.reportedOutput()
		trailer := leftoversTrailer
		trailer.FilesUnsaved = code == FilesUnsaved

		r.endJob("a", "", trailer)

		r.wantReports(Ended)
		wantEqual(t, "state", r.Node("a").State(), StateSucceeded)
		outcome, _ := r.Node("a").Outcome()
		wantReasons(t, outcome.Node("a"), code)
		wantEqual(t, "detail", outcome.Reasons[0].Detail, "/var/lib/x")
	}
}

// A repeated call would take a reason in the record for an error, and fail the deploy.
func TestWarningOfLeftoversStaysOutOfTheRecord(t *testing.T) {
	r := newAckedRun(t, Config{QueryFor: time.Minute, WarnsOfFiles: true}, "a")
	r.reportedOutput()

	r.endJob("a", "", leftoversTrailer)

	r.wantReports(Warned, Ended)
	wantReasons(t, r.Node("a"))
}

func TestReplayReportsLeftoversAsTheRecordHasThem(t *testing.T) {
	tests := []struct {
		recorded    []Code
		wantReports []ReportKind
	}{
		{recorded: []Code{FilesLeft}, wantReports: []ReportKind{Ended}},
		{wantReports: []ReportKind{Warned, Ended}},
	}
	for _, test := range tests {
		outcome := Outcome{State: stateExited}
		for _, code := range test.recorded {
			outcome.Reasons = Because(code)
		}
		r := newRun(t, Config{QueryFor: time.Minute}, "a")
		r.restore(map[string]Outcome{"a": outcome})
		r.reconcile()
		r.ack("a")
		r.reportedOutput()

		r.answer("a", "", leftoversTrailer)

		r.wantReports(test.wantReports...)
		wantReasons(t, r.Node("a"), test.recorded...)
	}
}
