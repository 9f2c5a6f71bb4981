package runner

// These tests are about a standard error that is separate from the output (stderr.sh).

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// paddedLines returns the numbers from first to last, each as a line of eight bytes.
func paddedLines(first, last int) string {
	var text strings.Builder
	for n := first; n <= last; n++ {
		fmt.Fprintf(&text, "%07d\n", n)
	}
	return text.String()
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
			name:       "half of the limit",
			command:    printPaddedLines + "4096 >&2",
			wantStderr: paddedLines(1, 4096),
		},
		{
			name:       "exactly the limit",
			command:    printPaddedLines + "8192 >&2",
			wantStderr: paddedLines(1, 8192),
		},
		{
			name:       "over the limit",
			command:    printPaddedLines + "25000 >&2; echo {}",
			wantOutput: "{}\n",
			wantStderr: paddedLines(1, 4096) + "\n... omitting 134464 bytes ...\n" +
				paddedLines(20905, 25000),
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

				job := a.start(newStartJob(runID, Spec{Command: command, Stderr: true, RetainOutput: true}))
				job.checkExit(test.wantStatus, test.wantOutput)
				job.checkStderr(wantStderr)

				query := a.startQuery(runID, 0)
				query.checkExit(test.wantStatus, test.wantOutput)
				query.checkStderr(wantStderr)

				a.checkNothingIsLeft()
			})
		})
	}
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

				got := a.startCommand(Spec{Command: "seq 15000 >&2", Stderr: true}).wait()

				if !strings.HasSuffix(got.stderr, "\n15000\n") || got.trailer.OutputLost {
					t.Errorf("got %v, want 15000 as the last line of stderr, and no OutputLost", got)
				}
			})
		}
	})
}

func TestStderrCountsAsLostIfTheDiskIsFull(t *testing.T) {
	const diskSize = 16 << 10
	forEachShell(t, func(t *testing.T, sh shell) {
		// Only the second is so long that the runner needs a file for its end.
		for _, lines := range []string{"5000", "20000"} {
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
