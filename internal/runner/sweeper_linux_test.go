package runner

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// clocked returns an agent whose sweeper looks often, and a function that moves the
// sweeper's clock ahead and waits until it has looked.
func clocked(t *testing.T, sh shell) (a *agent, at func(time.Duration)) {
	a = newAgent(t, sh)
	a.edits = []string{"sleep 60", "(echo >>" + a.dir + "/looks; exec sleep 0.1)", "cx_agent_seen_at=${cx_agent_seen_at:-", "read n <" + a.dir + "/clock || n=0; cx_now=$((cx_now + n)); cx_agent_seen_at=${cx_agent_seen_at:-"}
	return a, func(d time.Duration) {
		must(t, os.Rename(a.file(a.dir, "new", []byte(seconds(d)+"\n")), a.dir+"/clock"))
		looks := a.file(a.dir, "looks", nil)
		a.untilTrue("a look", func() bool { text, _ := os.ReadFile(looks); return len(text) > 2 || !has(a.shm, "*") })
	}
}

// knows checks which runs the node remembers.
func (a *agent) knows(runs map[string]bool) {
	a.t.Helper()
	for id, want := range runs {
		if has(a.shm, "*-"+id+"*") != want || has(a.tmp, "*-"+id+"*") != want {
			a.t.Errorf("that it knows %q should be %v: %v", id, want, a)
		}
	}
}

// TestSweeper has one sweeper for all runs of an agent. It forgets each of them after its
// time, and ends with the last one, whatever other agents have.
func TestSweeper(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a, at := clocked(t, sh)
		lives, short, long := a.run(Spec{Command: "#!/bin/sh\n" + waits}), a.run(Spec{Command: ":"}), a.run(Spec{Command: "#!/bin/sh", Retention: 24 * time.Hour})
		lives.until("up")
		short.wait()
		long.wait()
		a.signal(syscall.SIGHUP, "-sweeper")
		a.untilTrue("a single sweeper", func() bool { return a.count(".*-sweeper.*") == 1 })
		guards, _ := filepath.Glob(a.shm + "/*" + long.id + "-*")
		sum := guards[0][strings.LastIndexByte(guards[0], '-'):]
		// Runs from before the machine's start, of killed shells, of another agent, and a link.
		must(t, exec.Command("sh", "-ec", `g() { mkdir -m 700 .consulexec-$1; (cd .consulexec-$1; touch $2); }; for d; do cd $d
			g old-1 "outcome-0-0 retention-1 expires-999999999"; g killed$0 supervisor-99999999; g other-1 "outcome-0-0 retention-9999999"; g unseen-1 supervisor-99999999
			ln -s .consulexec-unseen-1 .consulexec-link$0; done`, sum, a.tmp, a.shm).Run())
		at(0)
		a.file(guards[0], "script", nil)
		a.file(guards[0], "supervisor-99999999", nil) // as if the sweeper had looked only before the start
		at(0)
		at(23 * time.Hour)
		a.knows(map[string]bool{lives.id: true, long.id: true, short.id: false, "old": false, "killed": false, "link": true})
		if has(a.shm, "*"+long.id) || has(a.shm, "*"+long.id+"*/script") || !has(a.shm, "*"+lives.id) {
			t.Errorf("only the script that runs should be there: %v", a)
		}
		a.file(a.dir, "go", nil)
		lives.check("the command that has run all the time", "a\n", ended(3, "a\n"))

		// systemd waits 90 s for what ignores SIGTERM. Each job brings a sweeper back.
		for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
			a.signal(signal, "-sweeper")
			a.untilTrue("its end", func() bool { return a.count(".*") == 0 && (signal == syscall.SIGKILL || !has(a.shm, ".consulexec.*")) })
			long.tell(0).check("a question", "", Trailer{})
			at(23 * time.Hour)
		}
		a.file(a.dir, "clock", []byte("90000\n"))
		a.untilTrue("its end", func() bool { return a.count(".*") == 0 && !has(a.shm, ".consulexec.*") })
		a.knows(map[string]bool{lives.id: false, long.id: false, "other": true, "unseen": true})
	})
}

// TestAgentGone has an agent that ends, is started again without getting a job, and ends for good.
func TestAgentGone(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a, at := clocked(t, sh)
		a.mortal = true
		usual, spared := a.run(Spec{Command: ":", Retention: 48 * time.Hour}), a.run(Spec{Command: ":", Retention: 48 * time.Hour, OrphanRetention: 2 * time.Hour})
		usual.wait()
		spared.wait()
		again := a.start(Job{Args: []string{"", "", "while echo; do sleep 0.1; done", "", ""}})
		at(0)
		at(10 * time.Hour)
		again.die()
		at(10*time.Hour + 48*time.Minute)
		a.knows(map[string]bool{usual.id: true})
		at(10*time.Hour + 51*time.Minute)
		a.knows(map[string]bool{usual.id: false, spared.id: true})
		at(13 * time.Hour)
		a.nothingLeft()
	})
}

// TestFirstProcess has an agent that is a container's first process. Its sweeper goes on without
// guards, or it would be a zombie. But if it can't start sleep it ends, or it would take a core.
func TestFirstProcess(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a, at := clocked(t, sh)
		a.edits = append(a.edits, `"$cx_shm" "$PPID"`, `"$cx_shm" 1`)
		a.edits[1] = "(echo >>" + a.dir + "/looks; [ ! -e " + a.dir + "/gone ] || exit 127; exec sleep 0.1)"
		a.run(Spec{Command: ":"}).wait()
		at(0)
		if at(time.Hour); has(a.shm, ".consulexec-*") || !has(a.shm, ".consulexec.*") {
			t.Errorf("only the sweeper should be left: %v", a)
		}
		a.file(a.dir, "gone", nil)
		a.nothingLeft()
	})
}
