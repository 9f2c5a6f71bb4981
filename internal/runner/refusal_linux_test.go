package runner

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

// notRun is the trailer of a job that was refused.
var notRun = Trailer{Status: 126, Length: -1, StartFailed: true}

// withEdit returns the same agent, but its jobs have a text of the program replaced.
func (a *agent) withEdit(text, replacement string) *agent {
	edited := *a
	edited.edits = append(slices.Clone(a.edits), text, replacement)
	return &edited
}

// withFailing returns the same agent, but a utility cannot start in its jobs.
func (a *agent) withFailing(utility string) *agent {
	failing := *a
	failing.wrap(utility, "exit 127")
	return &failing
}

func TestFailingCopyDoesNotSpeakForRunningCommand(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		spec := killable(Spec{Command: waits})
		first := a.start(spec.Job(runID(), "one"))
		first.until("up")

		secondCopy := spec.Job(first.id, "one")
		for _, utility := range []string{"cksum", "mkdir", "find"} {
			a.withFailing(utility).start(secondCopy).silent("a copy without " + utility)
		}
		a.withEdit("in setsid", "in no-such-utility").start(secondCopy).silent("a broken host")

		// A shell that cannot fork exits with 2.
		for dispatch, failing := range map[string]*agent{
			"before-state": a.withFailing("cksum"),
			"before-claim": a.withEdit("\nrecord_retention\n", "\nexit 2\n"),
		} {
			if got := failing.start(spec.Job(first.id, dispatch)).wait(); got.noted {
				t.Errorf("dispatch %s: got %+v, want no trailer", dispatch, got)
			}
		}

		a.file(a.dir, "go", nil)
		first.check("the first copy", "a\n", ended(3, "a\n"))
		a.once()
	})
}

func TestRefusedCommandNeverStarts(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		job := killable(Spec{Command: ": >ran"}).Job(runID(), "one")
		if got := a.withFailing("cksum").start(job).wait(); got.note != notRun {
			t.Errorf("the first copy: got %+v, want %+v", got, notRun)
		}
		if got := a.start(job).wait(); got.note != notRun {
			t.Errorf("the second copy: got %+v, want %+v", got, notRun)
		}
		if has(a.dir, "ran") {
			t.Error("the command has run")
		}

		refusals, err := filepath.Glob(filepath.Dir(a.tmp) + "/*/.consulexec-*.refused.*")
		must(t, err)
		for _, refusal := range refusals {
			must(t, os.Chtimes(refusal, time.Time{}, time.Now().Add(-time.Hour)))
		}
		a.nothingLeft()
	})
}

// A job that cannot examine one copy of the state directory must not use the other alone,
// as another job may be taking the claim in the first.
func TestFailingFindDoesNotSplitClaim(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		spec := killable(Spec{Command: "echo x >>ran"})
		const create = `if true >"$cx_shm_state/$1"`
		const pause = `[ "$1" != claimed ] || until [ -e go ]; do : >>up; sleep 0.1; done; `
		slow := a.withEdit(create, pause+create)
		first := slow.start(spec.Job(runID(), "one"))
		first.until("up")

		failing := *a
		failing.fail("find", 1) // for the copy in /dev/shm
		second := failing.start(spec.Job(first.id, "two")).wait()
		a.file(a.dir, "go", nil)
		first.wait()

		if second.note != notRun || has(a.dir, "ran") {
			t.Errorf("got %+v, has run: %v; want a refusal and no run", second, has(a.dir, "ran"))
		}
	})
}

func TestFailingSleepDoesNotDeclareSupervisorDead(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		const record = `state_put "supervisor-$$"`
		slow := a.withEdit(record, ": >up; until [ -e go ]; do sleep 0.1; done; "+record)
		s := slow.run(Spec{Command: "exit 3"})
		s.until("up")

		query := a.withFailing("sleep").start(StatusJob(s.id, "two", false, 0, time.Minute))
		if got := query.wait(); got.noted {
			t.Errorf("got %+v, want no trailer", got)
		}

		a.file(a.dir, "go", nil)
		s.check("the command", "", ended(3, ""))
	})
}

func TestRefusedScriptIsRemoved(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh).withEdit("(exec_child)", "false")
		s := a.run(Spec{Command: "#!/bin/sh\necho secret"})
		if got := s.wait(); got.note != notRun {
			t.Errorf("got %+v, want %+v", got, notRun)
		}
		if has(a.shm, ".consulexec-"+s.id) {
			t.Fatal("the script's link is left")
		}
		a.nothingLeft()
	})
}
