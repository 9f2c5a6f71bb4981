package rollout

import (
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/checks"
)

func TestNotesOfASilentCheckPrecedeTheGuessThatItHasNotRun(t *testing.T) {
	tests := []struct{ notes, context, wantPrefix string }{
		{wantPrefix: "it has not run yet"},
		{notes: "the disk is full", wantPrefix: "the disk is full; it has not run yet"},
		{notes: "ask ops", context: "service db", wantPrefix: "service db: ask ops; it has not run yet"},
	}
	for _, test := range tests {
		check := checks.Check{CheckID: "disk", Type: "script", Status: "critical", Notes: test.notes}

		if got := describe(check, test.context).Output; !strings.HasPrefix(got, test.wantPrefix) {
			t.Errorf("the output is %q, want it to begin with %q", got, test.wantPrefix)
		}
	}
}
