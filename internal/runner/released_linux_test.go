package runner

// Each job brings its own runner, so two releases that share a run also share its state directory.
// testdata/released has the text of a job as each earlier release sends it. If these tests fail, fix the
// runner and not those texts: see "Compatibility" in docs/internals/maintaining.md.

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

var freeze = flag.String("freeze", "", "add the runner to testdata/released under this name")

// A release is the name of a directory in testdata/released.
type release string

const (
	// releaseWithoutWorkspaces runs scripts from /dev/shm, and keeps none of their files.
	releaseWithoutWorkspaces release = "91b4a3da"

	// releaseThatMovesLeftovers runs scripts from /dev/shm if there is no private place, and then
	// moves their files to a workspace.
	releaseThatMovesLeftovers release = "d3a45f1e"
)

// forEachRelease calls test in a subtest for each earlier release.
func forEachRelease(t *testing.T, test func(t *testing.T, r release)) {
	for _, dir := range glob("testdata/released", "*") {
		name := filepath.Base(dir)
		t.Run(name, func(t *testing.T) { test(t, release(name)) })
	}
}

func (r release) path(name string) string {
	return filepath.Join("testdata/released", string(r), name)
}

func (r release) read(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(r.path(name))
	must(t, err)
	return string(text)
}

// releasedSpec is what the released job starts.
var releasedSpec = Spec{
	Command: "echo x >>ran; echo a; echo e >&2; : >ready; " +
		"until [ -e continue ]; do sleep 0.1; done 2>/dev/null; echo b; exit 3",
	RetainOutput: true,
	Stderr:       true,
}

// A sender starts a job of one release. A start runs releasedSpec, and other actions ask for all output.
type sender func(a *agent, runID string, action Action) *startedJob

func sendCurrent(a *agent, runID string, action Action) *startedJob {
	retention := withDefaults(releasedSpec).Retention
	jobs := map[Action]Job{
		ActionStart:  newStartJob(runID, releasedSpec),
		ActionStatus: StatusJob(runID, newDispatch(), true, 0, retention),
		ActionKill:   KillJob(runID, newDispatch(), true, 0, retention),
		ActionRead:   ReadJob(runID, newDispatch(), true, 0, retention),
	}
	return a.start(jobs[action])
}

func (r release) send(a *agent, runID string, action Action) *startedJob {
	return r.sendCommand(a, runID, action, releasedSpec.Command)
}

// sendCommand is send with another command, which must not contain a single quote.
func (r release) sendCommand(a *agent, runID string, action Action, command string) *startedJob {
	values := strings.NewReplacer("@RUN@", runID, "@DISPATCH@", newDispatch(), "@ACTION@", string(action),
		releasedSpec.Command, command)
	read := func(name string) string {
		return a.patcher().Replace(values.Replace(r.read(a.t, name)))
	}

	// The text begins with a comment, so the harness does not recognize it, and leaves it as it is.
	args := []string{a.shell.path, "-c", read("launcher.txt"), "consulexec-" + runID, read("job.txt")}
	job := a.start(Job{Args: args})
	job.name = "the " + string(action) + " job of " + string(r)
	job.runID = runID
	return job
}

// inBothOrders calls test with each earlier release and the current one, and with either as the first on
// a node. The sweeper is that of the first, unless the second replaces it.
func inBothOrders(t *testing.T, test func(a *agent, runID string, first, second sender)) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, r release) {
		orders := map[string][2]sender{
			"upgrade":   {r.send, sendCurrent},
			"downgrade": {sendCurrent, r.send},
		}
		forEachShell(t, func(t *testing.T, sh shell) {
			for name, order := range orders {
				t.Run(name, func(t *testing.T) {
					a := newAgent(t, sh)
					test(a, newRunID(), order[0], order[1])
					a.checkNothingIsLeft()
				})
			}
		})
	})
}

func TestAnotherReleaseReportsTheCommandAndDoesNotRepeatIt(t *testing.T) {
	inBothOrders(t, func(a *agent, runID string, first, second sender) {
		start := first(a, runID, ActionStart)
		a.awaitReady()

		query := second(a, runID, ActionStatus)
		query.awaitOutput("a\n")
		a.letContinue()

		start.checkExit(3, "a\nb\n")
		query.checkExit(3, "a\nb\n")
		query.checkStderr("e\n")
		second(a, runID, ActionRead).checkExit(3, "a\nb\n")
		second(a, runID, ActionStart).checkExit(3, "a\nb\n")
		a.checkHasRunOnce()
	})
}

func TestAnotherReleaseKillsTheCommand(t *testing.T) {
	inBothOrders(t, func(a *agent, runID string, first, second sender) {
		start := first(a, runID, ActionStart)
		a.awaitReady()

		kill := second(a, runID, ActionKill)

		want := Trailer{Status: statusSIGTERM, Length: 2, Killed: true}
		kill.check("a\n", want)
		start.check("a\n", want)
	})
}

func TestAnotherReleaseDoesNotStartAfterAKill(t *testing.T) {
	inBothOrders(t, func(a *agent, runID string, first, second sender) {
		a.letContinue()
		first(a, runID, ActionKill).check("", neverStartedTrailer)

		second(a, runID, ActionStart).check("", neverStartedTrailer)

		a.checkHasNotRun()
	})
}

// Without read.sh, a read acts as a status query. Both report a command that has run, but a query also
// prevents a later start.
func TestAnotherReleaseStartsAfterARead(t *testing.T) {
	inBothOrders(t, func(a *agent, runID string, first, second sender) {
		a.letContinue()
		first(a, runID, ActionRead).check("", Trailer{NeverStarted: true, Length: -1})

		second(a, runID, ActionStart).checkExit(3, "a\nb\n")

		a.checkHasRunOnce()
	})
}

// That release keeps the first and the last 32 KiB of standard error, and its client accepts no more.
func TestAnotherReleaseReportsALongStderr(t *testing.T) {
	const old = releaseWithoutWorkspaces
	command := lookPath(t, "seq") + " -f %07.0f 25000 >&2"

	forEachShell(t, func(t *testing.T, sh shell) {
		t.Run("upgrade", func(t *testing.T) {
			a := newAgent(t, sh)
			runID := newRunID()
			old.sendCommand(a, runID, ActionStart, command).checkExit(0, "")

			query := sendCurrent(a, runID, ActionStatus)

			query.check("", Trailer{StderrCut: true})
			query.checkStderr(paddedLines(1, 4096) + "\n... omitting 134464 bytes ...\n" +
				paddedLines(20905, 25000))
		})
		t.Run("downgrade", func(t *testing.T) {
			a := newAgent(t, sh)
			start := a.startCommand(Spec{Command: command, RetainOutput: true, Stderr: true})
			start.checkExit(0, "")

			old.send(a, start.runID, ActionStatus).checkStderr(paddedLines(1, 8192))
		})
	})
}

// sendScript starts a script with the runner of the release.
func (r release) sendScript(a *agent, script string) *startedJob {
	job := newStartJob(newRunID(), Spec{Command: script})
	params, _ := decodeParameters(job)

	job.Args[4] = params.assignments() + releasedHeader.ReplaceAllString(r.read(a.t, "job.txt"), "")
	return a.start(job)
}

// releasedHeader matches the comment and the parameters with which job.txt begins.
var releasedHeader = regexp.MustCompile(`^#.*\n(cx_\w+='.*'\n)*`)

func TestSweeperReplacesTheReleasedOneAndRemovesItsScripts(t *testing.T) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, r release) {
		inBothKindsOfPlace(t, func(_ *testing.T, a *agent, store string) {
			old := r.sendScript(a, leavesBackup)
			wantOld := filesLeftTrailer(store, old.runID)
			if r == releaseWithoutWorkspaces {
				wantOld = Trailer{}
			}
			old.check("", wantOld)
			a.awaitSuspendedSweeper()

			job := a.startCommand(Spec{Command: leavesBackup})

			want := filesLeftTrailer(store, job.runID)
			job.check("", want)
			a.startQuery(old.runID, 0).check("", wantOld)
			if r == releaseWithoutWorkspaces {
				want = Trailer{}
			}
			r.send(a, job.runID, ActionStatus).check("", want)
			a.awaitCurrentSweeper()
			a.checkNothingIsLeft()
		})
	})
}

// Without a private place, both releases run a script from /dev/shm, and in the state directory if the
// usual name is taken.
func TestSweeperRemovesAReleasedScriptOnlyAfterItHasEnded(t *testing.T) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, r release) {
		forEachShell(t, func(t *testing.T, sh shell) {
			for _, dirs := range []string{"*.d", "*/script.d"} {
				a := newAgent(t, sh, shellIsSh)
				a.useSweeperClock()
				old := a.clone()
				if dirs == "*/script.d" {
					old.patches[`[ $# = 1 ] && (exec_mkdir_private "$cx_stem.d")`] = "false"
				}
				job := r.sendScript(old, "#!/bin/sh\n"+endlessCommand)
				a.awaitReady()
				a.startCommand(Spec{Command: ":"}).checkExit(0, "")
				a.awaitCurrentSweeper()

				a.sweepAt(0)
				a.sweepAt(time.Hour)
				onlyMatch(t, a.shm, dirs+"/run/bin/script-*")

				a.startKill(job.runID).check("", Trailer{Status: statusSIGTERM, Killed: true})
				a.sweepAt(time.Hour)
				a.setSweeperClock(2 * time.Hour)
				a.checkNothingIsLeft()
			}
		})
	})
}

// The supervisor is killed before it can move the files. Its own sweeper would have done that.
func TestSweeperKeepsLeftoversThatAReleaseHasNotMoved(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.useSweeperClock()
		old := releaseThatMovesLeftovers.sendScript(a, leavesBackup+pausingCommand)
		a.awaitReady()
		a.startCommand(Spec{Command: ":"}).checkExit(0, "")
		a.awaitCurrentSweeper()
		old.signal(syscall.SIGKILL)
		a.letContinue()
		old.wait()

		a.sweepAt(0)
		a.sweepAt(time.Hour)

		if got := onlyMatch(t, a.shm, "*.d/run/bin/*"); filepath.Base(got) != "backup.sql" {
			t.Errorf("the script's directory has %s, want the backup", got)
		}
		setAge(t, onlyMatch(t, a.shm, stateDirPattern(old.runID)), 25*time.Hour)
		a.checkNothingIsLeft()
	})
}

func TestQueryReportsLeftoversThatAReleaseCouldNotMove(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		old := releaseThatMovesLeftovers.sendScript(a.withBrokenUtility("cp"), leavesBackup)
		old.wait()
		a.awaitSuspendedSweeper()

		dir := onlyMatch(t, a.shm, "*.d/run/bin")
		a.startQuery(old.runID, 0).check("", Trailer{FilesLeft: true, FilesUnsaved: true, FilesDir: dir})
		a.awaitCurrentSweeper()
		a.checkNothingIsLeft()
	})
}

// awaitCurrentSweeper waits until the current sweeper has replaced that of an earlier release.
func (a *agent) awaitCurrentSweeper() {
	a.t.Helper()
	a.await("only the current sweeper to remain", func() bool {
		current := a.findProcesses(fmt.Sprint(sweeperProcess, "version=", sweeperVersion))
		return current != nil && slices.Equal(current, a.findProcesses(sweeperProcess))
	})
}

// The sweeper of another agent removes the state directories of finished runs.
func TestReleasedSweeperLeavesLeftoversAlone(t *testing.T) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, r release) {
		inBothKindsOfPlace(t, func(_ *testing.T, a *agent, store string) {
			job := a.startCommand(Spec{Command: leavesBackup})
			job.wait()
			neighbor := a.newNeighbor()
			neighbor.useSweeperClock()
			r.sendCommand(neighbor, newRunID(), ActionStart, ":").checkExit(0, "")

			neighbor.sweepAt(0)
			neighbor.setSweeperClock(time.Hour)
			a.await("the run to be removed", func() bool { return !exists(a.shm, "*"+job.runID+"*") })

			a.checkHasBackup(store, job.runID)
		})
	})
}

// The tests above do not cause every marker, such as those of a time limit or a script.
func TestRunnerStillWritesAllReleasedMarkers(t *testing.T) {
	if *freeze != "" {
		release(*freeze).freeze(t)
	}

	markersOf := func(text string) (names []string) {
		writes := regexp.MustCompile(`state_(?:put|claim) "?(\w+)`)
		for _, match := range writes.FindAllStringSubmatch(text, -1) {
			names = append(names, match[1])
		}
		return names
	}

	current := markersOf(readFunctions + program)
	forEachRelease(t, func(t *testing.T, r release) {
		for _, name := range markersOf(r.read(t, "job.txt")) {
			// No script needs that flag any more. A query still reports it.
			if name != "files_unsaved" && !slices.Contains(current, name) {
				t.Errorf("the runner no longer writes the marker %s", name)
			}
		}
	})
}

// freeze saves the current runner as that of a new release.
func (r release) freeze(t *testing.T) {
	params, _ := decodeParameters(newStartJob(newRunID(), releasedSpec))
	params[paramRunID] = "@RUN@"
	params[paramAction] = "@ACTION@"
	params[paramDispatch] = "@DISPATCH@"

	must(t, os.Mkdir(r.path(""), 0o755))
	save := func(name, what, text string) {
		comment := "# The " + what + " as it was released. See ../../../released_linux_test.go.\n"
		must(t, os.WriteFile(r.path(name), []byte(comment+text), 0o644))
	}
	save("launcher.txt", "launcher", launcher)
	save("job.txt", "runner", params.assignments()+readFunctions+program)
}
