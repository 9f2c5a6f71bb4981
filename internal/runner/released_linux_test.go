package runner

// Each job brings its own runner, so two releases that share a run also share its state directory.
// testdata/released has the text of a job as an earlier release sends it. If these tests fail, fix the
// runner and not that text: see "Compatibility" in docs/internals/maintaining.md.

import (
	"flag"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

var renew = flag.Bool("renew", false, "renew testdata/released; only on the commit of a release")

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

func sendReleased(a *agent, runID string, action Action) *startedJob {
	return sendReleasedCommand(a, runID, action, releasedSpec.Command)
}

// sendReleasedCommand is sendReleased with another command, which must not contain a single quote.
func sendReleasedCommand(a *agent, runID string, action Action, command string) *startedJob {
	values := strings.NewReplacer("@RUN@", runID, "@DISPATCH@", newDispatch(), "@ACTION@", string(action),
		releasedSpec.Command, command)
	read := func(name string) string {
		text, err := os.ReadFile("testdata/released/" + name)
		must(a.t, err)
		return a.patcher().Replace(values.Replace(string(text)))
	}

	// The text begins with a comment, so the harness does not recognize it, and leaves it as it is.
	args := []string{a.shell.path, "-c", read("launcher.txt"), "consulexec-" + runID, read("job.txt")}
	job := a.start(Job{Args: args})
	job.name = "the released " + string(action) + " job"
	job.runID = runID
	return job
}

// inBothOrders calls test with either release as the first on a node. The sweeper is that of the first,
// unless the second replaces it.
func inBothOrders(t *testing.T, test func(a *agent, runID string, first, second sender)) {
	orders := map[string][2]sender{
		"upgrade":   {sendReleased, sendCurrent},
		"downgrade": {sendCurrent, sendReleased},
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

// The released runner keeps the first and the last 32 KiB of standard error, and its client accepts no more.
func TestAnotherReleaseReportsALongStderr(t *testing.T) {
	command := lookPath(t, "seq") + " -f %07.0f 25000 >&2"

	forEachShell(t, func(t *testing.T, sh shell) {
		t.Run("upgrade", func(t *testing.T) {
			a := newAgent(t, sh)
			runID := newRunID()
			sendReleasedCommand(a, runID, ActionStart, command).checkExit(0, "")

			query := sendCurrent(a, runID, ActionStatus)

			query.check("", Trailer{StderrCut: true})
			query.checkStderr(paddedLines(1, 4096) + "\n... omitting 134464 bytes ...\n" +
				paddedLines(20905, 25000))
		})
		t.Run("downgrade", func(t *testing.T) {
			a := newAgent(t, sh)
			start := a.startCommand(Spec{Command: command, RetainOutput: true, Stderr: true})
			start.checkExit(0, "")

			sendReleased(a, start.runID, ActionStatus).checkStderr(paddedLines(1, 8192))
		})
	})
}

// sendReleasedScript starts a script with the released runner.
func sendReleasedScript(a *agent, runID, script string) *startedJob {
	job := newStartJob(runID, Spec{Command: script})
	params, _ := decodeParameters(job)
	released, err := os.ReadFile("testdata/released/job.txt")
	must(a.t, err)

	code := releasedHeader.ReplaceAllString(string(released), "")
	job.Args[4] = params.assignments() + code
	return a.start(job)
}

func TestSweeperReplacesTheReleasedOneAndRemovesItsScripts(t *testing.T) {
	inBothKindsOfPlace(t, func(_ *testing.T, a *agent, store string) {
		old := sendReleasedScript(a, newRunID(), leavesBackup)
		old.checkExit(0, "")
		a.awaitSuspendedSweeper()

		job := a.startCommand(Spec{Command: leavesBackup})

		job.check("", filesLeftTrailer(store, job.runID))
		a.startQuery(old.runID, 0).checkExit(0, "")
		sendReleased(a, job.runID, ActionStatus).checkExit(0, "")
		a.awaitProcessCount(sweeperProcess+"version=8.*", 0)
		a.checkNothingIsLeft()
	})
}

// The sweeper of another agent removes the state directories of finished runs.
func TestReleasedSweeperLeavesLeftoversAlone(t *testing.T) {
	inBothKindsOfPlace(t, func(_ *testing.T, a *agent, store string) {
		job := a.startCommand(Spec{Command: leavesBackup})
		job.wait()
		neighbor := a.newNeighbor()
		neighbor.useSweeperClock()
		sendReleasedCommand(neighbor, newRunID(), ActionStart, ":").checkExit(0, "")

		neighbor.sweepAt(0)
		neighbor.setSweeperClock(time.Hour)
		a.await("the run to be removed", func() bool { return !exists(a.shm, "*"+job.runID+"*") })

		a.checkHasBackup(store, job.runID)
	})
}

// The tests above do not cause every marker, such as those of a time limit or a script.
func TestRunnerStillWritesAllReleasedMarkers(t *testing.T) {
	if *renew {
		renewCopy(t, "launcher.txt", launcher)
		renewCopy(t, "job.txt", readFunctions+program)
	}

	released, err := os.ReadFile("testdata/released/job.txt")
	must(t, err)

	markersOf := func(text string) (names []string) {
		writes := regexp.MustCompile(`state_(?:put|claim) "?(\w+)`)
		for _, match := range writes.FindAllStringSubmatch(text, -1) {
			names = append(names, match[1])
		}
		return names
	}

	current := markersOf(readFunctions + program)
	for _, name := range markersOf(string(released)) {
		if !slices.Contains(current, name) {
			t.Errorf("the runner no longer writes the marker %s", name)
		}
	}
}

// releasedHeader matches the comment and the parameters with which a file of testdata/released begins.
var releasedHeader = regexp.MustCompile(`^#.*\n(cx_\w+='.*'\n)*`)

// renewCopy replaces the code in a file of testdata/released, and keeps its comment and parameters.
func renewCopy(t *testing.T, name, code string) {
	path := "testdata/released/" + name
	old, err := os.ReadFile(path)
	must(t, err)

	header := releasedHeader.FindString(string(old))
	if header == "" {
		t.Fatalf("%s does not begin with its comment, want that first and then any parameters", path)
	}
	must(t, os.WriteFile(path, []byte(header+strings.TrimSuffix(code, "\n")+"\n"), 0o644))
}
