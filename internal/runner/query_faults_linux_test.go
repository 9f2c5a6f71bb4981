package runner

import (
	"os"
	"path/filepath"
	"testing"
)

func TestFailingUtilityEndsQuery(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		s := a.start(kept(Spec{Command: "echo abc"}).Job(runID(), "start"))
		s.check("the command", "abc\n", ended(0, "abc\n"))

		for _, utility := range []string{"tail", "wc", "head"} {
			failing := *a
			failing.wrap(utility, "exit 1")
			got := failing.start(StatusJob(s.id, utility, true, 0, 0)).wait()

			// With any other status, the end of the output could pass for a trailer.
			isInconclusive := got.code == -1 || got.code == 255
			if got.noted || !isInconclusive {
				t.Errorf("%s fails: got %+v, want no trailer, and the status -1 or 255", utility, got)
			}
		}
	})
}

func TestQueryOfGrowingOutputIsExact(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		s := a.start(kept(Spec{Command: "echo abc"}).Job(runID(), "start"))
		s.wait()

		// The file grows by more than a pipe holds, after it was measured.
		a.wrap("tail", "head -c 500000 /dev/zero >>"+a.kept()[0])
		s.tell(0).check("a query", "abc\n", ended(0, "abc\n"))
	})
}

func TestQueryReportsRemovedStderrAsLost(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		for command, wantLost := range map[string]bool{"echo error >&2": true, ":": false} {
			a := newAgent(t, sh)
			s := a.start(kept(Spec{Command: command, Stderr: true}).Job(runID(), "start"))
			s.wait()

			must(t, os.RemoveAll(filepath.Dir(a.kept()[0])))
			s.tell(0).check(command, "", Trailer{OutputLost: wantLost})
		}
	})
}
