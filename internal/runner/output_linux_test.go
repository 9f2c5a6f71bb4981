package runner

// These tests are about the relay, which limits the output, takes it to the agent, and
// retains it for status queries (output.sh).

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

// checkLimitedOutput checks the job of a command that has printed output and exited with
// 0, on a node that relays at most limit bytes.
func (j *startedJob) checkLimitedOutput(output string, limit int) {
	j.t.Helper()
	wantOutput := output[:min(len(output), limit)]
	want := exitTrailer(0, wantOutput)
	want.OverLimit = len(output) > limit
	j.check(wantOutput, want)
}

// The status 0 shows that the command does not notice the limit.
func TestOutputIsCutExactlyAtTheLimit(t *testing.T) {
	const moreThanAPipeHolds = 70_000
	data := randomText(2, 1<<20+moreThanAPipeHolds)
	dataFile := writeFile(t, tempDir(t), "data", data)

	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)

		// The relay copies blocks of 4096 bytes.
		for _, limit := range []int{1, 4096, 4097, 1 << 20} {
			for _, length := range []int{limit, limit + 1, limit + moreThanAPipeHolds} {
				name := fmt.Sprintf("%d bytes with the limit %d", length, limit)
				a.subtest(name, func(_ *testing.T, a *agent) {
					job := a.startCommand(Spec{
						Command:   `head -c "$1" "$2"`,
						Args:      []string{fmt.Sprint(length), dataFile},
						MaxOutput: int64(limit),
					})
					job.checkLimitedOutput(data[:length], limit)
				})
			}
		}
		a.checkNothingIsLeft()
	})
}

func TestLimitedOutputIsRelayedAtOnceAndCountedInSmallPieces(t *testing.T) {
	const firstLine = "first\n"
	const command = `
		echo first
		until [ -e continue ]; do sleep 0.1; done
		i=100
		while [ $i -lt 160 ]; do
			printf %0100d $i
			sleep 0.01
			i=$((i + 1))
		done`
	output := firstLine
	for i := 100; i < 160; i++ {
		output += fmt.Sprintf("%0100d", i)
	}

	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		jobsByLimit := make(map[int]*startedJob)
		for _, limit := range []int{5, 300, 5000} {
			jobsByLimit[limit] = a.startCommand(Spec{Command: command, MaxOutput: int64(limit)})
		}

		for limit, job := range jobsByLimit {
			job.awaitOutput(firstLine[:min(len(firstLine), limit)])
		}
		a.letContinue()

		for limit, job := range jobsByLimit {
			job.checkLimitedOutput(output, limit)
		}
		a.checkNothingIsLeft()
	})
}

func TestCommandKeepsRunningIfTheAgentDies(t *testing.T) {
	const command = `
		echo a
		until [ -e continue ]; do sleep 0.1; done
		head -c 300000 /dev/zero && exit 3`
	const firstLine = "a\n"
	rest := strings.Repeat("\x00", 300000)

	tests := []struct {
		name         string
		spec         Spec
		wantRetained string
		want         Trailer
	}{
		{
			name:         "output is retained",
			spec:         Spec{Command: command, RetainOutput: true},
			wantRetained: firstLine + rest,
			want:         exitTrailer(3, firstLine+rest),
		},
		{
			name:         "output is retained and stderr is separate",
			spec:         Spec{Command: "echo errors >&2" + command, RetainOutput: true, Stderr: true},
			wantRetained: firstLine + rest,
			want:         exitTrailer(3, firstLine+rest),
		},
		{
			name: "output is not retained",
			spec: Spec{Command: command},
			want: Trailer{Status: 3, Length: int64(len(firstLine)), OutputLost: true},
		},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		for _, test := range tests {
			t.Run(test.name, func(t *testing.T) {
				a := newAgent(t, sh)
				a.isProcess = true
				job := a.startCommand(test.spec)
				job.awaitOutput(firstLine)
				job.killAgent()

				// The restarted agent gets one query before the command's exit, and one after it.
				earlyQuery := a.startQuery(job.runID, len(firstLine))
				a.letContinue()
				earlyQuery.check(strings.TrimPrefix(test.wantRetained, firstLine), test.want)
				a.startQuery(job.runID, 0).check(test.wantRetained, test.want)

				a.checkNothingIsLeft()
			})
		}
	})
}

// Without an agent, nothing slows down a command that prints without end.
func TestRetainedOutputHasAMaximumSize(t *testing.T) {
	const command = `
		yes | head -c 200000
		until [ -e continue ]; do sleep 0.1; done
		yes | head -c 999999 && exit 3`
	const maxBlocks = 200 // of 512 bytes
	wantRetained := strings.Repeat("y\n", maxBlocks*512/2)

	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, shellIsSh)
		a.isProcess = true
		a.patch("ulimit -f 2097152", fmt.Sprint("ulimit -f ", maxBlocks))
		job := a.startCommand(Spec{Command: command, RetainOutput: true})
		a.await("the first output", func() bool { return job.output() != "" })
		job.killAgent()
		a.awaitRetainedOutput(job.runID, wantRetained)
		a.letContinue()

		got := a.startQuery(job.runID, 0).wait()

		if got.output != wantRetained || got.trailer.Status != 3 {
			t.Errorf("got %v, want the first %d bytes and the status 3", got, len(wantRetained))
		}
		if !got.admitsLostOutput() {
			t.Errorf("got %v, want a trailer that shows that output is missing", got)
		}
		a.checkNothingIsLeft()
	})
}

// tee passes the output to the agent and to the file. It may have held some when it died.
func TestOutputCountsAsLostIfTeeIsKilled(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, shellIsSh)
		job := a.startCommand(Spec{Command: pausingCommand, RetainOutput: true})
		a.awaitRetainedOutput(job.runID, "a\n")

		a.signalProcesses(syscall.SIGKILL, "^tee ")
		a.letContinue()

		want := Trailer{Status: 3, Length: 2, OutputLost: true}
		job.check("a\n", want)
		a.startQuery(job.runID, 0).check("a\n", want)
		a.checkNothingIsLeft()
	})
}

// The command does not notice a full disk, and the agent gets all of its output.
func TestFullDiskTruncatesRetainedOutputWithoutAGap(t *testing.T) {
	const diskSize = 400_000 // a little less than the 400 KiB below

	printLines := lookPath(t, "seq") + " -f %07.0f 50000" // 400,000 bytes

	tests := []struct {
		name            string
		fillerSize      int
		command         string
		wantLength      int
		wantMinRetained int
	}{
		{
			name:       "full from the start",
			fillerSize: 500_000,
			command:    printLines + "; echo $?; exit 3",
			wantLength: 400_002,
		},
		{
			name:       "full for a moment",
			fillerSize: 200_000,
			command: printLines + `
				until [ "$(stat -f -c %a "$TMPDIR")" = 0 ]; do sleep 0.1; done # no free block
				sleep 0.5
				rm "$TMPDIR/filler"
				sleep 0.1
				` + printLines + `
				echo $?
				exit 3`,
			wantLength:      800_002,
			wantMinRetained: 100_000,
		},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		for _, test := range tests {
			t.Run(test.name, func(t *testing.T) {
				a := newAgent(t, sh, shellIsSh)
				a.mountSmallDisk(a.tmp, "size=400k")
				err := os.WriteFile(filepath.Join(a.tmp, "filler"), make([]byte, test.fillerSize), 0o600)
				if wantError := test.fillerSize > diskSize; wantError != (err != nil) {
					t.Fatalf("writing the filler: got the error %v, want an error: %v", err, wantError)
				}

				job := a.startCommand(Spec{Command: test.command, RetainOutput: true})
				got := job.wait()

				isComplete := len(got.output) == test.wantLength && strings.HasSuffix(got.output, "\n0\n")
				if !isComplete || got.trailer.Status != 3 {
					t.Fatalf("got %v, want %d bytes with the last line 0, and the status 3",
						got, test.wantLength)
				}
				if got.trailer.Length != int64(test.wantLength) && !got.trailer.OutputLost {
					t.Errorf("got %v, want the exact length or OutputLost", got)
				}

				answer := a.startQuery(job.runID, 1).wait()

				if answer.trailer != got.trailer {
					t.Errorf("the query has got %v, want the trailer %s", answer, formatTrailer(got.trailer))
				}
				if !strings.HasPrefix(got.output[1:], answer.output) {
					t.Errorf("the query has got %v, want the beginning of the output, without a gap", answer)
				}
				if size := len(answer.output); size < test.wantMinRetained || size > diskSize {
					t.Errorf("the query has got %d bytes, want %d to %d",
						size, test.wantMinRetained, diskSize)
				}
			})
		}
	})
}

// Administrators ask their own dd for its progress with "pkill -USR1 dd". That also reaches
// those of the runner, which print a further report, or die if they have no handler.
func TestOutputIsExactIfEachDdGetsSIGUSR1(t *testing.T) {
	const command = `
		echo 1
		until [ -e continue ]; do sleep 0.1; done
		echo 2`

	tests := []struct {
		name       string
		spec       Spec
		wantOutput string
		want       Trailer
	}{
		{name: "plain", wantOutput: "1\n2\n", want: Trailer{Length: 4}},
		{name: "live", spec: Spec{LiveOutput: true}, wantOutput: "1\n2\n", want: Trailer{Length: 4}},
		{
			name:       "limited",
			spec:       Spec{MaxOutput: 2},
			wantOutput: "1\n",
			want:       Trailer{Length: 2, OverLimit: true},
		},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		// With POSIXLY_CORRECT, GNU's dd has no handler.
		for _, variable := range []string{"A=", "POSIXLY_CORRECT=1"} {
			for _, test := range tests {
				t.Run(variable+"/"+test.name, func(t *testing.T) {
					a := newAgent(t, sh, variable)
					spec := test.spec
					spec.Command = command
					job := a.startCommand(spec)
					job.awaitOutput("1\n")

					// With a limit, the dd that looks for a further byte is the last to start.
					if spec.MaxOutput > 0 {
						a.awaitProcessCount("dd bs.1 count.1", 1) // busybox overwrites each "="
					}
					a.askDdForProgress("dd .*")
					a.letContinue()

					job.check(test.wantOutput, test.want)
				})
			}
		}
	})
}

// askDdForProgress sends SIGUSR1 to each dd whose command line matches a pattern, and waits until
// they have handled it.
func (a *agent) askDdForProgress(pattern string) {
	a.t.Helper()
	noSignalIsPending := regexp.MustCompile(`(?s)State:\sS.*ShdPnd:\s0+\n`)
	allWaitForInput := func() bool {
		pids := a.findProcesses("^" + pattern + "$")
		for _, pid := range pids {
			status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid)) // empty if it is gone
			if !noSignalIsPending.Match(status) {
				return false
			}
		}
		return len(pids) > 0
	}

	a.await("dd to wait for input", allWaitForInput)
	a.signalProcesses(syscall.SIGUSR1, "^"+pattern+"$")
	a.await("dd to survive SIGUSR1", allWaitForInput)
}

// A shell that cannot fork the last stage of a pipeline exits, and the earlier stages keep running.
func TestStagesThatOutliveTheRelayPrintNothingAfterTheTrailer(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.patch("(copy_to_stdout) | (tee_output) | (record_output) || return 0", `
			exec 4<&0
			(copy_to_stdout <&4) | (tee_output) >/dev/null &
			`+shellWait("[ -e ready ]")+`
			exit 2`)
		a.insertBefore("tee -p /proc", ": >ready; "+shellWait("! supervisor_is_alive"))

		got := a.startCommand(Spec{Command: "echo a", RetainOutput: true}).wait()

		if !got.hasTrailer || got.output != "" {
			t.Errorf("got %v, want a trailer, and nothing before or after it", got)
		}
	})
}
