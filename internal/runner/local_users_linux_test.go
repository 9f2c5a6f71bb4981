package runner

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// startBystander starts a shell that has nothing to do with the agent, but has its
// directory and TMPDIR. The shell runs setup, and then waits for the end of the test.
// startBystander returns its PID when setup is done.
func (a *agent) startBystander(setup string, args ...string) int {
	a.t.Helper()
	script := setup + "; : >bystander; read -r line"
	cmd := exec.Command("/bin/sh", append([]string{"-c", script}, args...)...)
	cmd.Dir = a.dir
	cmd.Env = []string{"TMPDIR=" + a.tmp}

	stdin, err := cmd.StdinPipe()
	must(a.t, err)
	must(a.t, cmd.Start())
	a.t.Cleanup(func() {
		stdin.Close()
		cmd.Wait()
	})

	a.untilTrue("a bystander", func() bool { return has(a.dir, "bystander") })
	return cmd.Process.Pid
}

// The process belongs to the sweeper's own user, as a setuid program would, so that no
// check of the owner helps.
func TestLongArgumentsDoNotStallSweeper(t *testing.T) {
	for _, test := range []struct {
		name         string
		isRegistered bool
	}{
		{name: "taken for a sweeper", isRegistered: true},
		{name: "taken for the agent"},
	} {
		t.Run(test.name, func(t *testing.T) {
			eachShell(t, func(t *testing.T, sh shell) {
				a, advanceTo := clocked(t, sh)
				a.mortal = true // the sweeper then searches all processes for the agent
				pid := a.startBystander(":", slices.Repeat([]string{strings.Repeat("x", 100_000)}, 3)...)
				if test.isRegistered {
					must(t, os.Mkdir(fmt.Sprintf("%s/.consulexec.0.%d", a.tmp, pid), 0o700))
				}

				s := a.run(Spec{Command: ":"})
				s.wait()
				a.untilTrue("a time of expiry", func() bool { return has(a.shm, "*/expires-*") })
				advanceTo(time.Hour)
				a.untilTrue("an end of the run", func() bool { return !has(a.shm, "*"+s.id+"*") })
			})
		})
	}
}

func TestQueryIgnoresProcessWithRecordersPID(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, "SHELL=/bin/sh")
		s := a.start(kept(Spec{Command: waits}).Job(runID(), "start"))
		s.untilKept("a\n")

		pid := a.startBystander("echo secret >secret; exec 9<secret")
		for _, place := range []string{a.tmp, a.shm} {
			markers, err := filepath.Glob(place + "/*/recorder-*")
			must(t, err)
			must(t, os.Rename(markers[0], fmt.Sprint(filepath.Dir(markers[0]), "/recorder-", pid)))
		}
		must(t, os.Remove(a.kept()[0]))

		query := s.tell(0)
		query.untilTrue("the begin frame", func() bool { return query.output.String() != "" })
		a.file(a.dir, "go", nil)
		if got := query.wait(); got.output != "" || !got.noted {
			t.Errorf("got %+v, want a trailer and no output", got)
		}
	})
}

// A name has room for the imitation if the supervisor's PID is small, as in a container.
func TestProcessNameCannotImitateBusyRelay(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, "SHELL=/bin/sh")
		// It must not wait for input, as an idle relay does.
		a.startBystander(`printf 'dd) R 1 7 7 ' >/proc/$$/comm; : >bystander; cat`)
		a.edits = append(a.edits,
			"$$ $$", "7 7",
			"relay_is_busy || break", "relay_is_busy || break; : >>delayed")

		a.run(Spec{Command: "sleep 4321 &", Timeout: time.Second}).wait()
		if has(a.dir, "delayed") {
			t.Error("the timer has waited for a process that is not the relay")
		}
	})
}
