package runner

// These tests start many jobs on nodes that are short of processes, descriptors or inodes,
// so that the program fails at many different places. A job may then fail, but what it
// reports has to be true.

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// checkReportsAreTrue waits for jobs whose command creates the file "ran", prints, and
// exits with 3. Each has an agent of its own, and its key describes the shortage. It
// returns the keys of the jobs that do not say whether the command has run.
func checkReportsAreTrue(
	t *testing.T, jobs map[string]*startedJob, wantOutput, wantStderr string,
) (inconclusive []string) {
	t.Helper()
	successes := 0
	for shortage, job := range jobs {
		got := job.wait()
		hasRun := job.agent.hasRun()

		isRefused := !hasRun && got.trailer.Status == 126 && got.output != ""
		hasExited := hasRun && got.trailer.Status == 3
		isComplete := !got.trailer.StartFailed && got.output == wantOutput && got.stderr == wantStderr

		switch {
		case !got.hasTrailer || got.trailer.RunnerDied:
			inconclusive = append(inconclusive, shortage)
		case hasExited && isComplete:
			successes++
		default:
			admitsFailure := isRefused || (hasExited && got.admitsLostOutput())
			if !admitsFailure {
				t.Errorf("%s: got %v, and the command has run: %v; want a true report",
					shortage, got, hasRun)
			}
		}
	}

	if successes == 0 || successes == len(jobs) {
		t.Errorf("%d of %d jobs have succeeded, want shortages that hit some but not all",
			successes, len(jobs))
	}
	return inconclusive
}

// Each utility fails once, at its first start or at a later one, as when the system has no
// more open files.
func TestReportIsTrueIfAUtilityFails(t *testing.T) {
	testenv.RequireLong(t)
	// This spec uses each feature that takes processes or files.
	spec := Spec{
		Command: `
			read -r line
			: >ran
			echo errors >&2
			echo $line $A
			exit 3`,
		Stdin:        []byte("input\n"),
		Env:          map[string]string{"A": "b"},
		Stderr:       true,
		Timeout:      time.Hour,
		RetainOutput: true,
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		jobs := make(map[string]*startedJob)
		for _, utility := range requiredUtilities(t) {
			uses := strings.Count(program, utility+" ")
			for nth := 1; nth <= min(uses, 4); nth++ {
				a := newAgent(t, sh, shellIsSh)
				a.failUtilityOnce(utility, nth)

				job := a.startCommand(spec)
				job.wait() // all at once would overload the machine
				jobs[fmt.Sprintf("start %d of %s fails", nth, utility)] = job
			}
		}

		checkReportsAreTrue(t, jobs, "input b\n", "errors\n")
	})
}

func TestReportIsTrueWithFewProcessesOrDescriptors(t *testing.T) {
	testenv.RequireLong(t)
	requireRoot(t, "run jobs as users without other processes")

	limits := []struct {
		resource string
		format   string
	}{
		{resource: "processes", format: "ulimit -u %[1]d 2>/dev/null || ulimit -p %[1]d"},
		{resource: "descriptors", format: "ulimit -n %d"},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		lowest := 1
		if sh.name == "bash" {
			lowest = 5 // it retries each fork for a long time
		}

		jobs := make(map[string]*startedJob)
		for _, retainOutput := range []bool{false, true} {
			for count := lowest; count <= 14; count++ {
				for _, limit := range limits {
					a := newAgent(t, sh)
					a.uid = 1<<20 + rand.IntN(1<<30) // the limit counts all processes of a user
					a.prelude = fmt.Sprintf(limit.format, count)

					shortage := fmt.Sprintf("%d %s, RetainOutput %v", count, limit.resource, retainOutput)
					jobs[shortage] = a.startCommand(Spec{
						Command:      ": >ran; echo $A; exit 3",
						Env:          map[string]string{"A": "b"},
						Timeout:      time.Hour,
						RetainOutput: retainOutput,
					})
				}
			}
		}

		checkReportsAreTrue(t, jobs, "b\n", "")
	})
}

// Only if both places are full may the outcome be unknown. Even then there is a trailer,
// and the command has run.
func TestReportIsTrueWithFewInodes(t *testing.T) {
	testenv.RequireLong(t)
	tests := []struct {
		name      string
		limitsShm bool
		limitsTmp bool
	}{
		{name: "/dev/shm", limitsShm: true},
		{name: "TMPDIR", limitsTmp: true},
		{name: "both places", limitsShm: true, limitsTmp: true},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		jobs := make(map[string]*startedJob)
		mayLoseOutcome := make(map[string]bool)
		for inodes := 1; inodes <= 15; inodes++ {
			for _, test := range tests {
				a := newAgent(t, sh, shellIsSh)
				limit := fmt.Sprint("nr_inodes=", inodes)
				if test.limitsShm {
					a.mountSmallDisk(a.shm, limit)
				}
				if test.limitsTmp {
					a.mountSmallDisk(a.tmp, limit)
				}

				shortage := fmt.Sprintf("%d inodes in %s", inodes, test.name)
				jobs[shortage] = a.startCommand(Spec{Command: "echo a; : >ran; exit 3", RetainOutput: true})
				mayLoseOutcome[shortage] = test.limitsShm && test.limitsTmp
			}
		}

		for _, shortage := range checkReportsAreTrue(t, jobs, "a\n", "") {
			got := jobs[shortage].wait()
			hasRun := jobs[shortage].agent.hasRun()
			if !mayLoseOutcome[shortage] || !got.hasTrailer || !hasRun {
				t.Errorf("%s: got %v, and the command has run: %v; want an exit status or a refusal",
					shortage, got, hasRun)
			}
		}
	})
}
