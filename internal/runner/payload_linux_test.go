package runner

// These tests are about how a command, its input and its arguments get to the node: as
// parameters (job.go), or in the payload (payload.sh).

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// randomText returns bytes of any value. They are the same for the same seed.
func randomText(seed byte, length int) string {
	data := make([]byte, length)
	rand.NewChaCha8([32]byte{seed}).Read(data)
	return string(data)
}

func FuzzCommandGetsExactlyWhatWasSent(f *testing.F) {
	f.Add("")
	f.Add(`''' \' " $(exit 1) \`)
	f.Add("$HOME`exit 1`\\'")
	f.Add("\n\n'\n")
	f.Add("-c * ~ %s !x # ;&|<>(){}[]\t\r")
	f.Add("ü\xff")
	f.Add("\x00")

	f.Fuzz(func(t *testing.T, text string) {
		t.Parallel()
		a := newAgent(t, systemShell)

		a.subtest("script", func(t *testing.T, a *agent) {
			script := "#!" + lookPath(t, "cat") + "\n" + text
			a.startCommand(Spec{Command: script}).checkExit(0, script)
		})
		a.subtest("input", func(_ *testing.T, a *agent) {
			a.startCommand(Spec{Command: "cat", Stdin: []byte(text)}).checkExit(0, text)
		})
		if strings.Contains(text, "\x00") {
			return // no argument or variable can have that byte
		}

		a.subtest("command", func(_ *testing.T, a *agent) {
			a.startCommand(Spec{Command: "printf %s " + quote(text)}).checkExit(0, text)
		})
		a.subtest("environment and arguments", func(_ *testing.T, a *agent) {
			job := a.startCommand(Spec{
				Command: `printf %s "$A" "$@"`,
				Env:     map[string]string{"A": text},
				Args:    []string{text, "", text},
			})
			job.checkExit(0, text+text+text)
		})
	})
}

func TestScriptInputAndArgumentsOfAnySizeArrive(t *testing.T) {
	longText := randomText(1, 300<<10-1) + "!"
	longestArgs := []string{strings.Repeat("'", MaxArgLen), strings.Repeat("$", MaxArgLen)}

	const printArgs = `printf '%s|' $# "$@"`
	oddArgs := []string{"", "a b", "x\ny\n", "*", "-e", "--", "$HOME", "'", ""}
	printedOddArgs := fmt.Sprintf("%d|%s|", len(oddArgs), strings.Join(oddArgs, "|"))

	tests := []struct {
		name       string
		spec       Spec
		wantOutput string // SCRIPT stands for the path of the script
		wantStatus int
	}{
		{
			name:       "empty input",
			spec:       Spec{Command: "wc -c | tr -d ' '; cat", Stdin: []byte{}},
			wantOutput: "0\n",
		},
		{
			name:       "input of one byte",
			spec:       Spec{Command: "cat", Stdin: []byte("\n")},
			wantOutput: "\n",
		},
		{
			name:       "long input",
			spec:       Spec{Command: "cat", Stdin: []byte(longText)},
			wantOutput: longText,
		},
		{
			name: "input is a regular file",
			spec: Spec{
				Command: "[ ! -f /dev/stdin ] || echo regular; wc -c | tr -d ' '",
				Stdin:   []byte(longText),
			},
			wantOutput: "regular\n307200\n",
		},
		{
			name: "input is read in parts",
			spec: Spec{
				Command: `head -n 1 >/dev/null; read -r line; echo "$line"`,
				Stdin:   []byte("a\nb\nc\n"),
			},
			wantOutput: "b\n",
		},
		{
			name:       "long script",
			spec:       Spec{Command: "#!" + lookPath(t, "tail") + " -c1\n" + longText},
			wantOutput: "!",
		},
		{
			name:       "arguments of a command",
			spec:       Spec{Command: printArgs, Args: oddArgs},
			wantOutput: printedOddArgs,
		},
		{
			name:       "arguments of a script",
			spec:       Spec{Command: "#! /bin/sh -e\n" + printArgs, Args: oddArgs},
			wantOutput: printedOddArgs,
		},
		{
			name:       "longest arguments of a process",
			spec:       Spec{Command: `printf %s "$@"`, Args: longestArgs},
			wantOutput: strings.Join(longestArgs, ""),
		},
		{
			name: "command that is hard to quote",
			spec: Spec{
				Command: ": " + strings.Repeat(`\$\$\$\'`, maxInlineCommand/8-10) + "; echo a",
			},
			wantOutput: "a\n",
		},
		{
			name: "command that is twice as long when quoted",
			spec: Spec{
				Command: ": " + strings.Repeat(`'$'""`, maxInlineCommand/5-10) + "; echo a",
			},
			wantOutput: "a\n",
		},
		{
			name:       "interpreter with an argument",
			spec:       Spec{Command: "#!" + lookPath(t, "echo") + "  a  b  \n", Args: []string{"c  d"}},
			wantOutput: "a  b SCRIPT c  d\n",
		},
		{
			name: "everything at once",
			spec: Spec{
				Command:      "#!/bin/sh -u\n" + `echo "$A $1"; cat; exit 3` + "\n\x00\n",
				Args:         []string{"arg"},
				Env:          map[string]string{"A": "env\n", "A_B": "c"},
				Stdin:        []byte("input\nunset A\n"),
				MaxOutput:    1000,
				Timeout:      time.Hour,
				RetainOutput: true,
			},
			wantOutput: "env\n arg\ninput\nunset A\n",
			wantStatus: 3,
		},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		for _, test := range tests {
			a.subtest(test.name, func(_ *testing.T, a *agent) {
				job := a.startCommand(test.spec)

				wantOutput := strings.ReplaceAll(test.wantOutput, "SCRIPT", a.scriptPath(job.runID))
				job.checkExit(test.wantStatus, wantOutput)
			})
		}
		a.checkNothingIsLeft()
	})
}

func TestMissingInterpreterIsReportedAsByAShell(t *testing.T) {
	const interpreter = "/no/such/interpreter"
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)

		got := a.startCommand(Spec{Command: "#!" + interpreter}).wait()

		if got.trailer.Status != 127 || !strings.Contains(got.output, interpreter) {
			t.Errorf("got %v, want the status 127 and output that names the interpreter", got)
		}
		a.checkNothingIsLeft()
	})
}

// An agent whose disk is full starts the job even if it could not write the payload.
func TestIncompletePayloadIsRefused(t *testing.T) {
	spec := Spec{
		Command: "#!/bin/sh\n: >ran\necho a\n",
		Stdin:   []byte("b\n"),
		Env:     map[string]string{"A": "c"},
	}
	otherPayload := string(newStartJob(newRunID(), spec).Script)
	size := len(otherPayload)

	tests := []struct {
		name             string
		writtenBytes     int
		cannotWriteStdin bool
	}{
		{name: "no file", writtenBytes: 0},
		{name: "a byte is missing", writtenBytes: size - 1},
		{name: "a byte too many", writtenBytes: size + 1},
		{name: "disk fills up during unpacking", writtenBytes: size, cannotWriteStdin: true},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		decoys := createPayloadDecoys(t, a.tmp, otherPayload)

		for _, test := range tests {
			a.subtest(test.name, func(_ *testing.T, a *agent) {
				if test.cannotWriteStdin {
					a.patch(`"$cx_stdin_size" >"$cx_payload_state/stdin"`, `"$cx_stdin_size" >/dev/full`)
				}
				damaged := newStartJob(newRunID(), spec)
				damaged.Script = append(damaged.Script, '\n')[:test.writtenBytes]

				job := a.start(damaged)

				job.checkRefused("its script, input or environment is incomplete in " + a.tmp)
				a.checkHasNotRun()
				a.checkPayloadIsRemoved(job.runID)
			})
		}

		// The decoys do not hide a complete payload, and no job has touched them.
		a.startCommand(spec).checkExit(0, "a\n")
		for _, decoy := range decoys {
			if _, err := os.Lstat(decoy); err != nil {
				t.Errorf("a file of another job is gone, want it left alone: %v", err)
			}
		}
	})
}

// createPayloadDecoys fills dir with files that a job could take for its payload, or that
// could stall it, and returns their paths. payload belongs to another run.
func createPayloadDecoys(t *testing.T, dir, payload string) []string {
	t.Helper()
	must(t, os.Truncate(writeFile(t, dir, "rexec-huge", payload), 1<<30))
	must(t, os.Truncate(writeFile(t, dir, "rexec-huge-line", ""), 1<<30))
	writeFile(t, dir, "rexec-same-size", strings.Repeat("x", len(payload)))
	must(t, syscall.Mkfifo(filepath.Join(dir, "rexec-fifo"), 0o600))
	must(t, os.Mkdir(filepath.Join(dir, "rexec-directory"), 0o700))

	// The size of a link is the length of its target.
	target := writeFile(t, dir, "other", payload)
	paddedTarget := strings.Repeat("/", len(payload)-len(target)) + target
	must(t, os.Symlink(paddedTarget, filepath.Join(dir, "rexec-link")))

	return glob(dir, "*")
}

// checkPayloadIsRemoved checks that a run's state directory has no part of the payload.
func (a *agent) checkPayloadIsRemoved(runID string) {
	a.t.Helper()
	for _, place := range a.places() {
		for _, name := range []string{"payload", "script", "stdin", "variables"} {
			if exists(place, stateDirPattern(runID)+"/"+name) {
				a.t.Errorf("the state directory in %s has the file %q, want it removed", place, name)
			}
		}
	}
}

// Agents that share a TMPDIR write equal files. Here the test writes and removes them in their place.
func TestJobMovesAPayloadOnlyIfThatMustBeItsOwn(t *testing.T) {
	tests := []struct {
		name        string
		files       int
		beforeLn    string // shell text
		hasOtherRun bool
		wantLeft    int
	}{
		{name: "one file", files: 1, wantLeft: 0},
		{name: "one file beside that of another run", files: 1, hasOtherRun: true, wantLeft: 0},
		{name: "two files", files: 2, wantLeft: 2},
		{name: "the other jobs end meanwhile", files: 3, beforeLn: `rm "$1"`, wantLeft: 0},
		{name: "no hard links", files: 2, beforeLn: "exit 1", wantLeft: 1},
	}
	spec := Spec{Command: "#!/bin/sh\necho a"}

	forEachShell(t, func(t *testing.T, sh shell) {
		for _, test := range tests {
			t.Run(test.name, func(t *testing.T) {
				a := newAgent(t, sh)
				a.patch("| take_first_payload", "| sort | take_first_payload")
				a.insertBefore("initialize() {", "ln() (\n"+test.beforeLn+"\nexec ln \"$@\"\n)")

				start := newStartJob(newRunID(), spec)
				for i := range test.files {
					writeFile(t, a.tmp, fmt.Sprint("rexec-equal-", i), string(start.Script))
				}
				if test.hasOtherRun {
					writeFile(t, a.tmp, "rexec-other", string(newStartJob(newRunID(), spec).Script))
				}
				start.Script = nil

				job := a.start(start)

				job.checkExit(0, "a\n")
				a.checkPayloadIsRemoved(job.runID)
				if left := glob(a.tmp, "rexec-equal-*"); len(left) != test.wantLeft {
					t.Errorf("the job has left %q, want %d files", left, test.wantLeft)
				}
			})
		}
	})
}

// An agent removes its file when a second copy of the job ends, which may be just after the first
// copy has found that file. Another user then takes its name.
func TestPayloadThatIsReplacedAfterTheSearchIsRefused(t *testing.T) {
	tests := []struct {
		name   string
		change func(t *testing.T, path string)
	}{
		{
			name: "by a file of another user",
			change: func(t *testing.T, path string) {
				requireRoot(t, "give a file to another user")
				must(t, os.Chown(path, otherUser, -1))
			},
		},
		{
			name:   "by a hard link to our file that all can write to",
			change: func(t *testing.T, path string) { must(t, os.Chmod(path, 0o666)) },
		},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		for _, test := range tests {
			t.Run(test.name, func(t *testing.T) {
				a := newAgent(t, sh)
				a.insertBefore("read -r cx_header", ": >ready; "+shellWait("[ -e continue ]"))
				job := a.startCommand(Spec{Command: "#!/bin/sh\n: >ran"})
				a.awaitReady()

				test.change(t, onlyMatch(t, a.tmp, "rexec*"))
				a.letContinue()

				job.checkRefused("its script, input or environment is incomplete")
				a.checkHasNotRun()
				a.checkPayloadIsRemoved(job.runID)
			})
		}
	})
}

func TestFIFOInPlaceOfANeighborsPayloadIsNotOpened(t *testing.T) {
	requireRoot(t, "give a file to another user")
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		fifo := a.tmp + "/./rexec-replaced"
		must(t, syscall.Mkfifo(fifo, 0o666))
		must(t, os.Chown(fifo, otherUser, -1))

		// As if find had still seen the neighbor's file.
		a.patch("| take_first_payload", "| { echo "+fifo+"; cat; } | take_first_payload")

		a.startCommand(Spec{Command: "#!/bin/sh\necho a"}).checkExit(0, "a\n")
	})
}

// Without fs.protected_hardlinks, another user can give the agent's file a further name.
func TestNewlineInAFileNameDoesNotLeadToAnotherPayload(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		start := newStartJob(newRunID(), Spec{Command: "#!/bin/sh\n: >ran"})
		writeFile(t, a.tmp, "rexec\nplanted", string(start.Script))
		writeFile(t, a.dir, "planted", string(start.Script))
		start.Script = nil

		a.start(start).checkRefused("its script, input or environment is incomplete")

		a.checkHasNotRun()
	})
}

// Only a rename keeps the owner of a file, and that works only within TMPDIR.
func TestOnlyAPayloadNeedsTheStateDirectoryInTMPDIR(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		earlier := a.startCommand(Spec{Command: ":"})
		earlier.wait()
		startWithNameTaken := func(spec Spec) *startedJob {
			runID := newRunID()
			writeFile(t, a.tmp, RunFilePrefix+runID+"-"+a.checksum(earlier.runID), "")
			return a.start(newStartJob(runID, spec))
		}

		startWithNameTaken(Spec{Command: "echo a"}).checkExit(0, "a\n")

		startWithNameTaken(Spec{Command: "#!/bin/sh\n: >ran"}).checkRefused("no state directory in " + a.tmp)
		a.checkHasNotRun()
	})
}

// /dev/shm has room for markers, but not for a single byte.
func TestPayloadStaysInAPrivateTMPDIR(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.trustDirectoriesAboveRoot()
		must(t, os.Chmod(a.tmp, 0o700))
		a.mountSmallDisk(a.shm, "size=1")
		filler := writeFile(t, a.shm, "filler", "x")
		spec := Spec{Stdin: []byte("input"), Env: map[string]string{"A": "variable"}}

		for _, prefix := range []string{"", "#!/bin/sh\n"} {
			spec.Command = prefix + "echo $A; cat"
			job := a.startCommand(spec)
			job.checkExit(0, "variable\ninput")
			if exists(a.tmp, "*/stdin") || exists(a.tmp, "*/variables") {
				t.Errorf("the input or the variables are left, want them removed\n%s", a.describe())
			}
		}

		refused := a.withBrokenUtility("chmod").startCommand(spec)
		refused.checkRefused("no room for its script in " + a.tmp)
		a.checkPayloadIsRemoved(refused.runID)

		must(t, os.Remove(filler))
		a.checkNothingIsLeft()
	})
}
