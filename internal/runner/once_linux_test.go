package runner

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// waits is a command that goes on until there is a file go.
const waits = "echo a; echo x >>ran; : >up; until [ -e go ]; do sleep 0.1; done; exit 3"

// once checks that the command has run once.
func (a *agent) once() {
	a.t.Helper()
	if ran, err := os.ReadFile(filepath.Join(a.dir, "ran")); err != nil || string(ran) != "x\n" {
		a.t.Errorf("the command has written %q, error %v", ran, err)
	}
}

// silent checks that a job ended by SIGKILL without a byte, as only then its agent
// writes nothing over the output of the first copy.
func (s *started) silent(what string) {
	s.t.Helper()
	if r := s.wait(); r.code != -1 || s.output.String() != "" {
		s.t.Errorf("%s: exit status %d, output %q", what, r.code, s.output.String())
	}
}

// TestCopies starts a dispatch again while its command runs and when it has ended, and
// the run by another dispatch.
func TestCopies(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		for _, spec := range []Spec{{Command: waits}, {Command: "#!/bin/sh\n" + waits, Stdin: []byte("a"), RetainOutput: true}} {
			a, id := newAgent(t, sh), runID()
			spec.Retention = time.Minute
			job := killable(spec).Job(id, "one")
			first := a.start(job)
			first.until("up")
			a.start(job).silent("a second copy, while it runs")
			again := a.start(killable(spec).Job(id, "two"))
			a.file(a.dir, "go", nil)
			first.check("the first copy", "a\n", ended(3, "a\n"))
			a.start(job).silent("a second copy, after the end")
			output := ""
			if spec.RetainOutput {
				output = "a\n"
			}
			again.check("another dispatch", output, ended(3, "a\n"))
			a.once()
		}
	})
}

// TestCopiesAtOnce starts copies of one dispatch at the same time, on agents with one
// TMPDIR and one /dev/shm. On each of them one copy runs.
func TestCopiesAtOnce(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		for _, head := range []string{"", "#!/bin/sh\n", "", "#!/bin/sh\n"} {
			a, job := newAgent(t, sh), killable(Spec{Command: head + "echo x >>ran; echo a; exit 3"}).Job(runID(), "one")
			b := a.beside()
			for _, s := range []*started{a.start(job), b.start(job), a.start(job), b.start(job), a.start(job), b.start(job)} {
				if s.wait().code != -1 || s.output.String() != "" {
					s.check("the first copy", "a\n", ended(3, "a\n"))
				}
			}
			a.once()
			b.once()
			a.nothingLeft()
		}
	})
}

// TestOvertaken asks for a run whose start has come before, but is slow.
func TestOvertaken(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		slow := *a
		slow.edits = append(slow.edits, "cx_mkdir_error=$(", ": >up; sleep 0.5; cx_mkdir_error=$(")
		s := slow.run(Spec{Command: "echo a; exit 3", RetainOutput: true})
		s.until("up")
		a.start(StatusJob(s.id, "two", true, 0, time.Minute)).check("the question", "a\n", ended(3, "a\n"))
		s.check("the command", "a\n", ended(3, "a\n"))
	})
}

// stranger is another user's number.
const stranger = 54321

// TestGuardTaken has something else with the guard's name in both places, or no place for
// it. The command does not run, and what is there stays as it is.
func TestGuardTaken(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a, id := newAgent(t, sh), runID()
		script := a.shm + "/.consulexec-" + id // its owner could put another file in a script's place
		must(t, os.Mkdir(script, 0o777))
		a.start(kept(Spec{Command: "#!/bin/sh\necho; ls " + script}).Job(id, "one")).check("a script", "\n", ended(0, "\n"))
		guards, _ := filepath.Glob(script + "-*")
		sum := strings.TrimPrefix(guards[0], script)
		for name, take := range map[string]func(path string) error{
			"file":     func(path string) error { return os.WriteFile(path, []byte("theirs"), 0o600) },
			"open":     func(path string) error { return errors.Join(os.Mkdir(path, 0), os.Chmod(path, 0o777)) },
			"link":     func(path string) error { return os.Symlink(t.TempDir(), path) },
			"bad link": func(path string) error { return os.Symlink("/no/such", path) },
			"stranger": func(path string) error { return errors.Join(os.Mkdir(path, 0o755), os.Chown(path, stranger, -1)) },
		} {
			if name == "stranger" && os.Getuid() != 0 {
				continue
			}
			id := runID()
			guard := "/.consulexec-" + id + sum
			must(t, errors.Join(take(a.shm+guard), take(a.tmp+guard)))
			r := a.start(killable(Spec{Command: ": >ran"}).Job(id, "one")).wait()
			if !strings.HasPrefix(r.output, "consulexec: not run: ") || r.note != (Trailer{Status: 126, Length: -1, StartFailed: true}) {
				t.Errorf("%s: %+v", name, r)
			}
			if r := a.start(StatusJob(id, "two", false, 0, 0)).wait(); r.noted || r.output != "" {
				t.Errorf("%s: a question: %+v", name, r)
			}
			if has(a.shm+guard, "*") || has(a.tmp+guard, "*") {
				t.Errorf("%s: there is something in it", name)
			}
		}
		a.shm = "/no/such" // then it is in TMPDIR
		for _, tmp := range []string{filepath.Join(a.dir, "no such"), a.file(a.dir, "file", nil)} {
			a.setenv("TMPDIR", tmp)
			r := a.run(Spec{Command: ": >ran"}).wait()
			if !strings.HasPrefix(r.output, "consulexec: not run: ") || !strings.Contains(r.output, tmp) || r.note.Status != 126 {
				t.Errorf("no place: %+v", r)
			}
		}
		if has(a.dir, "ran") {
			t.Error("the command has run")
		}
	})
}

// TestOpenUmask has an agent with the umask 0. The mkdir of busybox and of uutils makes a
// directory first, and then sets its mode. Other users must not get into the guard meanwhile.
func TestOpenUmask(t *testing.T) {
	t.Parallel()
	a := newAgent(t, shell{name: "sh", path: "/bin/sh"})
	a.limits = "umask 0"
	a.wrap("mkdir", `case $3 in */.consulexec-*) umask >mask; esac`)
	a.run(Spec{Command: "cat mask; umask"}).check("the masks", "0077\n0000\n", ended(0, "0077\n0000\n"))
}

// TestDataNotWhole has agents whose disk is full: not all of the file is there, or
// nothing, but other files that look like it.
func TestDataNotWhole(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		spec := killable(Spec{Command: "#!/bin/sh\n: >ran\necho a\n", Stdin: []byte("b\n"), Env: map[string]string{"A": "c"}})
		whole := spec.Job(runID(), "one").Script
		size := len(whole)
		other := a.file(a.tmp, "other", whole)
		must(t,
			os.Truncate(a.file(a.tmp, "rexec1", whole), 1<<30),
			os.Truncate(a.file(a.tmp, "rexec2", nil), 1<<30), // has no line at all
			os.WriteFile(filepath.Join(a.tmp, "rexec3"), []byte(strings.Repeat("x", size)), 0o600),
			syscall.Mkfifo(filepath.Join(a.tmp, "rexec0"), 0o600),
			os.Symlink(strings.Repeat("/", size-len(other))+other, filepath.Join(a.tmp, "rexec4")), // of the same size
			os.Mkdir(filepath.Join(a.tmp, "rexec5"), 0o700),
		)
		before, _ := filepath.Glob(filepath.Join(a.tmp, "*"))
		for _, length := range []int{0, size - 1, size + 1, size} {
			full, id := *a, runID()
			if length == size { // it gets full when they are there
				full.edits = append(full.edits, `"$cx_stdin_size" >stdin`, `"$cx_stdin_size" >/dev/full`)
			}
			job := spec.Job(id, "one")
			job.Script = append(job.Script, '\n')[:length]
			r := full.start(job).wait()
			if r.note.Status != 126 || !strings.HasPrefix(r.output, "consulexec: not run: its script, input or environment is not whole in "+a.tmp) {
				t.Errorf("%d of %d bytes: %+v", length, size, r)
			}
			for _, name := range []string{"payload", "script", "stdin", "variables"} {
				if guard := "/.consulexec-" + id + "-*/" + name; has(a.tmp, guard) || has(a.shm, guard) {
					t.Errorf("%d of %d bytes: %s is left", length, size, name)
				}
			}
		}
		if has(a.dir, "ran") {
			t.Error("the command has run")
		}
		a.run(*spec).check("whole", "a\n", ended(0, "a\n"))
		for _, file := range before {
			must(t, os.Remove(file)) // it is still there
		}
	})
}

// TestDeadBeforeGuard has the agent die before the program knows the name of its
// guard. The command does not run: the guard would have another name.
func TestDeadBeforeGuard(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.mortal = true
		a.wrap("setsid", ": >up; until [ -e dead ]; do sleep 0.1; done")
		s := a.run(Spec{Command: ": >ran"})
		s.until("up")
		s.die()
		a.file(a.dir, "dead", nil)
		a.nothingLeft()
		if has(a.dir, "ran") {
			t.Error("the command has run")
		}
	})
}
