package main

import (
	"cmp"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// These tests call the program as scripts and other programs do. Each test runs under bash and under
// dash, which differ in how they set up a command's input.

const (
	inputWarning = "warning: standard input has data, …</dev/null…-stdin-file=-…\n"
	inputRefusal = "nothing ran: standard input …</dev/null…-stdin-file=-…\n"

	readerRefusal = "nothing ran: …-stdin-file=FILE…-stdin-file=- …-stdin-file=/dev/null……"
)

// forEachShell runs test in parallel for bash and dash.
func forEachShell(t *testing.T, name string, test func(t *testing.T, shell string)) {
	for _, shell := range []string{"bash", "dash"} {
		t.Run(name+"/"+shell, func(t *testing.T) {
			t.Parallel()
			testenv.RequireProgram(t, shell)
			test(t, shell)
		})
	}
}

// newCaller returns a shell that runs script without a terminal. In the script, $SHELL is that shell,
// consul-exec is the program, and the file hosts has three lines that name the node a.
func newCaller(t *testing.T, cluster *exectest.Server, shell, script string) *exec.Cmd {
	t.Helper()

	shellPath, err := exec.LookPath(shell)
	if err != nil {
		t.Fatal(err)
	}
	program := newCommand(t, cluster.URL)
	dir := t.TempDir()
	if err := os.Symlink(program.Path, filepath.Join(dir, "consul-exec")); err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string]string{"caller": script + "\n", "hosts": "a\na\na\n"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	cmd := exec.CommandContext(t.Context(), shellPath, "caller")
	cmd.Dir = dir
	cmd.Env = program.Env
	cmd.Env = append(cmd.Env, "SHELL="+shellPath, "PATH="+dir+":"+os.Getenv("PATH"), "HOME="+dir)
	detachFromTerminal(cmd)
	return cmd
}

func checkRuns(t *testing.T, cluster *exectest.Server, want int) {
	t.Helper()

	if got := cluster.Executions("a"); got != want {
		t.Errorf("the node ran %d commands, want %d", got, want)
	}
}

// openPipe returns a pipe that stays open until the test ends.
func openPipe(t *testing.T) (reader, writer *os.File) {
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		reader.Close()
		writer.Close()
	})
	return reader, writer
}

// longComment is longer than the block that dash reads from a script, so that input remains.
var longComment = "#" + strings.Repeat(" ", 16<<10) + "\n"

func TestOrdinaryCallersRunEveryCommand(t *testing.T) {
	t.Parallel()

	inLoop := func(call string) string {
		return "cat hosts | while read -r host; do " + call + " || exit; done"
	}
	steps := "consul-exec back-up || exit\n" + longComment + "consul-exec delete-old-data\n"

	tests := []struct {
		name     string
		needs    string // a program
		script   string
		runs     int
		warnings int
	}{
		{name: "piped script", script: "cat <<END | $SHELL\n" + steps + "END", runs: 2, warnings: 1},
		{name: "script in a here-document", script: "$SHELL <<END\n" + steps + "END", runs: 2, warnings: 1},
		{name: "loop over a pipe", script: inLoop(`consul-exec -nodes="$host" x`), runs: 3, warnings: 2},
		{
			name:   "loop over a file",
			script: `while read -r host; do consul-exec -nodes="$host" x || exit; done <hosts`,
			runs:   3, warnings: 2,
		},
		{name: "loop that follows the advice", script: inLoop(`consul-exec x </dev/null`), runs: 3},
		{name: "raw substitution", script: inLoop(`out=$(consul-exec -format=raw x)`), runs: 3, warnings: 2},
		{name: "head of a pipeline", script: inLoop(`consul-exec x | cat`), runs: 3, warnings: 2},
		{name: "subshell", script: inLoop(`(cd / && consul-exec x)`), runs: 3, warnings: 2},
		{name: "function", script: `f() { consul-exec "$@"; }; ` + inLoop(`f x`), runs: 3, warnings: 2},
		{name: "last command of -c", script: inLoop(`$SHELL -c 'consul-exec x'`), runs: 3, warnings: 2},
		{name: "wrappers", script: inLoop(`timeout 600 flock . env consul-exec x`), runs: 3, warnings: 2},
		{name: "dry run", script: inLoop(`consul-exec -dry-run x`), warnings: 2},
		{name: "remote pipeline", script: inLoop(`consul-exec 'date | tee f'`), runs: 3, warnings: 2},
		{name: "port probe", script: inLoop(`consul-exec 'cat >/dev/tcp/db/5432'`), runs: 3, warnings: 2},
		{name: "tee as text", script: inLoop(`consul-exec 'pgrep -f "tee app.log"'`), runs: 3, warnings: 2},
		{
			name:  "git hook",
			needs: "git",
			script: `unset GIT_DIR GIT_WORK_TREE GIT_INDEX_FILE
				exec 3>&2 2>log
				git init -q --bare origin && git init -q work && cd work && mkdir -p .git/hooks
				git -c user.name=a -c user.email=a@example.com commit -q --allow-empty -m first
				printf '#!%s\nconsul-exec x 2>&3 && grep -q refs/heads/main\n' "$SHELL" >.git/hooks/pre-push
				chmod +x .git/hooks/pre-push
				git push -q ../origin HEAD:refs/heads/main`,
			runs: 1, warnings: 1,
		},
		{
			// The daemon atd starts a shell whose standard input is the job's file.
			name:   "at",
			script: "cat >job <<END\n#!/bin/sh\numask 22\ncd $PWD || exit 1\n" + steps + "END\n$SHELL <job",
			runs:   2, warnings: 1,
		},
		{
			// Cron runs each line with -c, and with a pipe that it closes unless the line has a %.
			name:   "cron",
			script: `: | $SHELL -c 'consul-exec x' && : | $SHELL -c 'consul-exec -format=raw x; exit'`,
			runs:   2,
		},
		{
			name:  "make",
			needs: "make",
			script: `printf 'all:\n\tconsul-exec x\n\tcd / && consul-exec "x y"\n' >Makefile
				cat hosts | MAKEFLAGS= make -s SHELL="$SHELL"`,
			runs: 2, warnings: 2,
		},
		{name: "xargs", script: `cat hosts | xargs -I{} consul-exec -nodes={} x`, runs: 3},
	}
	for _, test := range tests {
		forEachShell(t, test.name, func(t *testing.T, shell string) {
			testenv.RequireProgram(t, cmp.Or(test.needs, shell))
			cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))

			want := outcome{stdout: fixture.AnyText, stderr: strings.Repeat(inputWarning, test.warnings)}
			checkOutcome(t, newCaller(t, cluster, shell, test.script), want)
			checkRuns(t, cluster, test.runs)
		})
	}
}

func TestInputThatIsMeantForTheCommandIsRefused(t *testing.T) {
	t.Parallel()

	scripts := map[string]string{
		"pipe":                   `echo new | consul-exec x`,
		"file":                   `consul-exec x <hosts`,
		"wrappers":               `echo new | timeout 600 flock . env consul-exec -shell=false x ''`,
		"wrapper script":         `echo 'consul-exec "$@" || exit' >wrapper; echo new | $SHELL wrapper x`,
		"pipe inside a loop":     `cat hosts | while read -r host; do echo new | consul-exec x || exit; done`,
		"caller without input":   `exec <&-; echo new | consul-exec x`,
		"hook that ends in exec": `echo 'exec consul-exec x' >hook; echo ref | $SHELL hook`,
		"script before it reads": `echo 'consul-exec x || exit' >script; $SHELL script <hosts`,
	}
	for name, script := range scripts {
		forEachShell(t, name, func(t *testing.T, shell string) {
			cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))

			checkOutcome(t, newCaller(t, cluster, shell, script), outcome{status: 1, stderr: inputRefusal})
			checkRuns(t, cluster, 0)
		})
	}
}

func TestCommandThatReadsItsInputNeverRunsWithoutIt(t *testing.T) {
	t.Parallel()

	const function = `f() { consul-exec "$@" || exit; }; `
	scripts := map[string]string{
		"no input":               `consul-exec 'cat >app.conf'`,
		"null device":            `consul-exec 'cat >app.conf' </dev/null`,
		"own pipe":               `echo new | consul-exec 'cat >app.conf'`,
		"here-document":          "consul-exec bash <<END || exit\ntouch ran\nEND",
		"function":               function + `base64 hosts | f 'base64 -d >app.conf'`,
		"function without shell": function + `echo new | f -shell=false tee app.conf`,
		"loop":                   `cat hosts | while read -r host; do consul-exec tar xz || exit; done`,
		"input for a flag":       `consul-exec -nodes-file=- 'cat >app.conf' <hosts`,
		"other shell":            `consul-exec -shell=/bin/bash 'cat >app.conf'`,
		"dry run":                `consul-exec -dry-run 'cat >app.conf'`,
		"function and flock":     function + `echo new | f "flock lock sh -c 'cat >app.conf'"`,
		"here-document for psql": "consul-exec 'psql -f /dev/stdin' <<END || exit\nselect 1;\nEND",
	}
	for name, script := range scripts {
		forEachShell(t, name, func(t *testing.T, shell string) {
			cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))

			got := runToEnd(t, newCaller(t, cluster, shell, script))
			if got.status != 1 {
				t.Errorf("status %d, want 1", got.status)
			}
			fixture.CheckMatches(t, "stderr", got.stderr, readerRefusal)
			fixture.CheckOmits(t, "stderr", got.stderr, "</dev/null", "app.conf")
			checkRuns(t, cluster, 0)
		})
	}
}

func TestCommandThatReadsItsInputRunsAsAdvised(t *testing.T) {
	t.Parallel()

	for _, script := range []string{
		`consul-exec -stdin-file=hosts 'cat >app.conf'`,
		`echo new | consul-exec -stdin-file=- 'cat >app.conf'`,
		`consul-exec -stdin-file=/dev/null 'cat >app.conf'`,

		// Neither a script nor another language is examined.
		`echo 'cat >app.conf' | consul-exec -`,
		`consul-exec -shell=/usr/bin/python3 'sort | patch'`,
	} {
		cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))
		checkOutcome(t, newCaller(t, cluster, "sh", script), outcome{stdout: fixture.AnyText})
		checkRuns(t, cluster, 1)
	}
}

// Jenkins and ssh give a script a pipe or a socket, which they never close.
func TestStepWithAnOpenPipeDoesNotWait(t *testing.T) {
	const inputTimeout = time.Second // as in package app

	for _, shell := range []string{"bash", "dash"} {
		testenv.RequireProgram(t, shell)
		cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))
		pipe, _ := openPipe(t)

		for format, input := range map[string]*os.File{"text": pipe, "raw": openSocket(t)} {
			// A busy machine can slow any attempt, but a single quick one proves that there is no wait.
			deadline := time.Now().Add(waitLimit)
			for isQuick := false; !isQuick && !t.Failed(); {
				cmd := newCaller(t, cluster, shell, "consul-exec -format="+format+" x")
				cmd.Stdin = input
				began := time.Now()
				checkOutcome(t, cmd, outcome{stdout: fixture.AnyText})

				isQuick = time.Since(began) < inputTimeout
				if !isQuick && time.Now().After(deadline) {
					t.Errorf("%s, %s: every step took %v or more", shell, format, inputTimeout)
				}
			}
		}
	}
}

// openSocket returns a socket that stays open until the test ends.
func openSocket(t *testing.T) *os.File {
	ends, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	socket := os.NewFile(uintptr(ends[0]), "socket")
	t.Cleanup(func() {
		socket.Close()
		syscall.Close(ends[1])
	})
	return socket
}

func TestLateInputOfTheCallerCausesOneWarning(t *testing.T) {
	t.Parallel()

	for _, flags := range []string{"-format=raw", "-format=json", "-id=a -only-new"} {
		forEachShell(t, flags, func(t *testing.T, shell string) {
			input, writer := openPipe(t)
			writeInput := func(context.Context, *exectest.Job) int {
				writer.WriteString("late\n")
				return 0
			}
			cluster := fixture.NewClusterForIDs(t, exectest.Node("a", exectest.Run(writeInput)))

			cmd := newCaller(t, cluster, shell, "consul-exec -nodes=a "+flags+" x && head -n 1")
			cmd.Stdin = input
			checkOutcome(t, cmd, outcome{stdout: "……late\n", stderr: inputWarning})
		})
	}
}

func TestLoopRunsOnATerminal(t *testing.T) {
	t.Parallel()

	forEachShell(t, "loop", func(t *testing.T, shell string) {
		cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))
		cmd := newCaller(t, cluster, shell, `cat hosts | while read -r h; do consul-exec x || exit; done`)

		term := startInTerminal(t, cmd, 80)
		if status := term.wait(); status != 0 {
			t.Errorf("status %d, want 0; the terminal has %q", status, term.transcript)
		}
		checkRuns(t, cluster, 3)
	})
}

func TestPipeOfAnUnreadableCallerIsRefusedOnlyOnATerminal(t *testing.T) {
	t.Parallel()

	testenv.RequireProgram(t, "setpriv")
	if os.Getuid() != 0 {
		testenv.Unavailable(t, "dropping privileges needs root")
	}

	// Without its capabilities, the program may not look at the caller's files, as under sudo -u.
	const script = `echo new | setpriv --bounding-set=-all --inh-caps=-all consul-exec x`

	cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))
	term := startInTerminal(t, newCaller(t, cluster, "sh", script), 80)
	term.wait()
	fixture.CheckContains(t, "the terminal", term.transcript.String(), "nothing ran")
	checkRuns(t, cluster, 0)

	warned := outcome{stdout: fixture.AnyText, stderr: inputWarning}
	checkOutcome(t, newCaller(t, cluster, "sh", script), warned)
	checkRuns(t, cluster, 1)
}

func TestInputOfAContainerIsItsOwn(t *testing.T) {
	t.Parallel()

	if err := exec.Command("unshare", "--pid", "--fork", "--mount-proc", "true").Run(); err != nil {
		testenv.Unavailable(t, "can't create a PID namespace: %v", err)
	}

	cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))
	for _, start := range []string{"", "--mount-proc", "--mount-proc timeout 600"} {
		script := "echo new | { unshare --pid --fork " + start + " consul-exec x || exit; }"
		checkOutcome(t, newCaller(t, cluster, "sh", script), outcome{status: 1, stderr: inputRefusal})
	}
	checkRuns(t, cluster, 0)
}

func TestEmptyInputIsSentOnlyOnPurpose(t *testing.T) {
	t.Parallel()

	const refusal = "…-stdin-file…is empty, so nothing ran…regular file or /dev/null\n……"

	isSent := map[string]bool{ // by the script
		`false | consul-exec -stdin-file=- x`:                     false,
		`false | consul-exec -stdin-file=/dev/stdin x`:            false,
		`consul-exec -stdin-file=<(false) x`:                      false,
		`consul-exec -stdin-file=- x </dev/null`:                  false,
		`{ cat >/dev/null; consul-exec -stdin-file=- x; } <hosts`: false,
		`consul-exec -stdin-file=/dev/null x`:                     true,
		`: >empty; consul-exec -stdin-file=empty x`:               true,
		`: >empty; consul-exec -stdin-file=- x <empty`:            true,
	}
	for script, isSent := range isSent {
		cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))
		cmd := newCaller(t, cluster, "bash", script)
		if isSent {
			checkOutcome(t, cmd, outcome{stdout: fixture.AnyText})
			checkRuns(t, cluster, 1)
		} else {
			checkOutcome(t, cmd, outcome{status: 1, stderr: refusal})
			checkRuns(t, cluster, 0)
		}
	}
}

func TestAdviceAboutACommentInAListWorks(t *testing.T) {
	t.Parallel()

	cluster := fixture.NewCluster(t, exectest.Node("a"), exectest.Node("b"), exectest.Node("c"))
	listed := map[string]string{"-exclude": "a\nc\n", "-nodes": "b\n"}
	for flag, want := range listed {
		const prefix = `echo 'b # replaces c' >FILE; consul-exec -list `
		refusal := runToEnd(t, newCaller(t, cluster, "sh", prefix+flag+`="$(cat FILE)"`))

		_, advice, _ := strings.Cut(refusal.stderr, "for a file, write ")
		checkOutcome(t, newCaller(t, cluster, "sh", prefix+advice), outcome{stdout: want})
	}
}
