package runner

// These tests are about a standard error that is separate from the output (stderr.sh).

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// paddedLines returns the numbers from first to last, each as a line of eight bytes.
func paddedLines(first, last int) string {
	var text strings.Builder
	for n := first; n <= last; n++ {
		fmt.Fprintf(&text, "%07d\n", n)
	}
	return text.String()
}

// shortenedLines returns what a node sends of paddedLines(1, last).
func shortenedLines(last int) string {
	sent, _ := ShortenStderr([]byte(paddedLines(1, last)), ActionStart)
	return string(sent)
}

func TestStartAndQueryReportStderrSeparately(t *testing.T) {
	t.Parallel()

	printPaddedLines := lookPath(t, "seq") + " -f %07.0f "

	// In commands and in wantStderr, RUN_ID stands for the ID of the run.
	trailer := string(Trailer{Status: 9, Length: 99}.Text("RUN_ID"))
	escapedTrailer := strings.ReplaceAll(trailer, "\x00", `\0000`)

	tests := []struct {
		name       string
		command    string
		wantOutput string
		wantStderr string
		wantStatus int
		wantCut    bool
	}{
		{
			name:       "only output",
			command:    "echo {}",
			wantOutput: "{}\n",
		},
		{
			name:       "both streams",
			command:    "echo 1; echo 2 >&2; echo 3; echo 4 >&2; exit 3",
			wantOutput: "1\n3\n",
			wantStderr: "2\n4\n",
			wantStatus: 3,
		},
		{
			name:       "NUL bytes and an imitated trailer",
			command:    `printf '\000%s%b' x '` + escapedTrailer + `\0000' >&2; echo {}`,
			wantOutput: "{}\n",
			wantStderr: "\x00x" + trailer + "\x00",
		},
		{
			name:       "more than the short file holds",
			command:    printPaddedLines + "8193 >&2",
			wantStderr: paddedLines(1, 8193),
		},
		{
			name:       "half of the limit",
			command:    printPaddedLines + "262144 >&2",
			wantStderr: paddedLines(1, 262144),
		},
		{
			name:       "exactly the limit",
			command:    printPaddedLines + "524288 >&2",
			wantStderr: paddedLines(1, 524288),
		},
		{
			name:       "just over the limit",
			command:    printPaddedLines + "524289 >&2",
			wantStderr: paddedLines(1, 262144) + "\n... omitting 8 bytes ...\n" + paddedLines(262146, 524289),
			wantCut:    true,
		},
		{
			name:       "far over the limit",
			command:    printPaddedLines + "900000 >&2; echo {}",
			wantOutput: "{}\n",
			wantStderr: shortenedLines(900000),
			wantCut:    true,
		},
		{
			name:       "child outlives the command",
			command:    "(sleep 0.5; echo late; echo later >&2) & echo early; exit 4",
			wantOutput: "early\nlate\n",
			wantStderr: "later\n",
			wantStatus: 4,
		},
		{
			name:       "child holds only stderr",
			command:    "(sleep 0.5; echo late >&2) >/dev/null & echo early",
			wantOutput: "early\n",
			wantStderr: "late\n",
		},
		{
			name:       "command closes stderr",
			command:    "exec 2>&-; echo {}; exit 5",
			wantOutput: "{}\n",
			wantStatus: 5,
		},
		{
			name:       "command dies of SIGKILL",
			command:    "echo {}; echo no >&2; kill -9 $$",
			wantOutput: "{}\n",
			wantStderr: "no\n",
			wantStatus: 137,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			forEachShell(t, func(t *testing.T, sh shell) {
				a := newAgent(t, sh, shellIsSh)
				runID := newRunID()
				command := strings.ReplaceAll(test.command, "RUN_ID", runID)
				wantStderr := strings.ReplaceAll(test.wantStderr, "RUN_ID", runID)

				want := Trailer{
					Status:    test.wantStatus,
					Length:    int64(len(test.wantOutput)),
					StderrCut: test.wantCut,
				}

				job := a.start(newStartJob(runID, Spec{Command: command, Stderr: true, RetainOutput: true}))
				job.check(test.wantOutput, want)
				job.checkStderr(wantStderr)

				query := a.startQuery(runID, 0)
				query.check(test.wantOutput, want)
				query.checkStderr(wantStderr)

				a.checkNothingIsLeft()
			})
		})
	}
}

func TestStderrIsReportedAlthoughAChildHoldsItOpen(t *testing.T) {
	tests := []struct {
		lines   int
		wantCut bool
	}{
		{lines: 100_000},
		{lines: 400_000},
		{lines: 600_000, wantCut: true},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		for _, test := range tests {
			t.Run(fmt.Sprint(test.lines), func(t *testing.T) {
				a := newAgent(t, sh, shellIsSh)
				a.delayTimerUntil("command_has_ended") // on a busy machine, printing takes seconds
				command := fmt.Sprint(lookPath(t, "seq"), " -f %07.0f ", test.lines, " >&2; ",
					"{ until [ -e continue ]; do sleep 0.1; done; echo late >&2 && : >alive; } &")

				job := a.startCommand(Spec{Command: command, Stderr: true, Timeout: 5 * time.Second})

				job.check("", Trailer{OutputHeld: true, StderrCut: test.wantCut})
				job.checkStderr(shortenedLines(test.lines))

				// The child can still write.
				a.letContinue()
				a.awaitFile("alive")
			})
		}
	})
}

func TestKillSendsOnlyTheBeginningOfStderr(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, shellIsSh)
		command := lookPath(t, "seq") + " -f %07.0f 20000 >&2; : >ready; exec sleep 600"
		job := a.startCommand(Spec{Command: command, Stderr: true})
		a.awaitReady()

		kill := a.start(KillJob(job.runID, newDispatch(), false, 0, time.Minute))

		kill.check("", Trailer{Status: statusSIGTERM, Killed: true, StderrCut: true})
		kill.checkStderr(paddedLines(1, MaxKillStderr/8))
		job.check("", Trailer{Status: statusSIGTERM, Killed: true})
		job.checkStderr(paddedLines(1, 20000))
	})
}

// The runner reads what dd reports on its standard error.
func TestLongStderrKeepsItsLastLinesWhateverUtilitiesPrint(t *testing.T) {
	tests := []struct {
		name     string
		variable string
	}{
		{name: "each utility prints a warning", variable: "LD_PRELOAD=/no/such.so"},
		{name: "report of dd does not begin with a number", variable: "LANGUAGE=zh_CN"},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		for _, test := range tests {
			t.Run(test.name, func(t *testing.T) {
				a := newAgent(t, sh, "LANG=C.UTF-8", test.variable)

				got := a.startCommand(Spec{Command: "seq 700000 >&2", Stderr: true}).wait()

				if !strings.HasSuffix(got.stderr, "\n700000\n") || got.trailer.OutputLost {
					t.Errorf("got %v, want 700000 as the last line of stderr, and no OutputLost", got)
				}
			})
		}
	})
}

func TestStderrCountsAsLostIfTheDiskIsFull(t *testing.T) {
	const diskSize = 16 << 10
	forEachShell(t, func(t *testing.T, sh shell) {
		// Only the second is so long that the runner needs a file for its end.
		for _, lines := range []string{"5000", "700000"} {
			t.Run(lines, func(t *testing.T) {
				a := newAgent(t, sh, shellIsSh)
				a.mountSmallDisk(a.tmp, fmt.Sprint("size=", diskSize))
				command := lookPath(t, "seq") + " " + lines + " >&2; echo $?"

				got := a.startCommand(Spec{Command: command, Stderr: true}).wait()

				if got.output != "0\n" || got.trailer.Status != 0 {
					t.Errorf("got %v, want a command that succeeds and prints 0", got)
				}
				if len(got.stderr) > diskSize || !got.trailer.OutputLost {
					t.Errorf("got %v, want at most %d bytes of stderr, and OutputLost", got, diskSize)
				}
			})
		}
	})
}

func TestQueryReportsRemovedStderrAsLost(t *testing.T) {
	tests := []struct {
		name     string
		command  string
		wantLost bool
	}{
		{name: "stderr had a line", command: "echo error >&2", wantLost: true},
		{name: "stderr was empty", command: ":", wantLost: false},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		for _, test := range tests {
			t.Run(test.name, func(t *testing.T) {
				a := newAgent(t, sh)
				job := a.startCommand(Spec{Command: test.command, Stderr: true, RetainOutput: true})
				job.wait()
				a.awaitSuspendedSweeper() // its round would create a marker during the removal

				must(t, os.RemoveAll(filepath.Dir(a.retainedOutputPath(job.runID))))

				a.startQuery(job.runID, 0).check("", Trailer{OutputLost: test.wantLost})
			})
		}
	})
}
