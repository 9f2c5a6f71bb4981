package integration

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// An execCase is a command for both os/exec and the library. It has its context cancelled by calling the
// shell function "cancel".
type execCase struct {
	name    string
	command string
	stdin   string

	// differs is nil if both must have the same outcome.
	differs *execDifference
}

// An execOutcome is what the caller of a command gets.
type execOutcome struct {
	output   string // standard output and standard error
	exitCode int
	isKilled bool // the context has ended before the command
}

// An execDifference is a way in which the library is meant to differ from os/exec. The package comment
// names each of them.
type execDifference struct {
	reason string

	// apply turns the outcome of os/exec into that of the library.
	apply func(*execOutcome)
}

var (
	killedHasNoStatus = &execDifference{
		reason: "a trap's status must not make a killed command look like one that has ended by itself",
		apply:  func(o *execOutcome) { o.exitCode = -1 },
	}
	signalIsAStatus = &execDifference{
		reason: "the runner is a shell, which cannot tell SIGUSR1 from the status 128+10",
		apply:  func(o *execOutcome) { o.exitCode = 128 + int(syscall.SIGUSR1) },
	}
	killReachesTheSession = &execDifference{
		reason: "programs such as timeout and sudo make process groups, which must not outlive the command",
		apply:  func(o *execOutcome) { o.output += "the other group got SIGTERM\n" },
	}
	hasNoWaitDelay = &execDifference{
		reason: "an agent reports the exit only when no process holds the output open",
		apply:  func(o *execOutcome) { o.output += "after the WaitDelay\n" },
	}
)

// waitsForSignal keeps a shell alive. Unlike a sleep in the foreground, it delays no trap, and the shell
// prints nothing when it is killed.
const waitsForSignal = "sleep 4321 & cancel; wait"

var execCases = []execCase{
	{name: "succeeds", command: "echo up"},
	{name: "prints nothing", command: "true"},
	{name: "fails", command: "echo out; echo err >&2; echo out; exit 3"},
	{name: "exits with 255", command: "exit 255"},
	{name: "is not found", command: "no-such-program 2>/dev/null"},
	{name: "prints any bytes", command: `printf 'a\000\377\r\nb\000'`},
	{name: "prints many chunks", command: "seq 30000"},
	{name: "prints more than 1 MiB", command: "seq 200000"},
	{name: "reads its input", command: "tr a-z A-Z", stdin: "one\ntwo"},
	{name: "has no input", command: "cat; echo end"},
	{name: "leaves a child that prints later", command: "(sleep 1; echo child) & echo parent"},

	{name: "is killed before it prints", command: waitsForSignal},
	{name: "is killed within a line", command: "printf 'waiting ...'; " + waitsForSignal},
	{
		name:    "is killed while it prints ten lines a second",
		command: "for i in $(seq 10); do sleep 0.1; echo $i; done; " + waitsForSignal,
	},
	{name: "is killed after many chunks", command: "seq 30000; " + waitsForSignal},
	{name: "is killed after an error", command: "echo out; echo err >&2; " + waitsForSignal},
	{
		name:    "is killed in a pipeline",
		command: `{ echo up; exec sleep 4321; } | (trap '' TERM; read -r x; cancel; cat; echo "got $x")`,
	},
	{name: "is killed while it is stopped", command: "echo up; (sleep 0.5; cancel) & kill -STOP $$"},
	{name: "ignores SIGTERM", command: "trap '' TERM; echo up; cancel; sleep 2; echo alive; exec sleep 4321"},
	{
		name:    "prints in a trap, and dies of the signal",
		command: "trap 'echo undone; trap - TERM; kill $$' TERM; echo up; " + waitsForSignal,
	},

	{
		name:    "prints in a trap, and exits",
		command: "trap 'echo undone; exit 7' TERM; echo up; " + waitsForSignal,
		differs: killedHasNoStatus,
	},
	{
		name:    "has a slow trap, and exits with 0",
		command: "trap 'echo undoing; sleep 2; echo undone; exit 0' TERM; " + waitsForSignal,
		differs: killedHasNoStatus,
	},
	{name: "signals itself", command: "echo up; kill -USR1 $$", differs: signalIsAStatus},
	{
		name: "has a second process group",
		command: `timeout 4321 sh -c 'trap "trap \"\" TERM; echo the other group got SIGTERM; exit" TERM; ` +
			`sleep 4321 & : >"$0"; wait' "$1" & wait`,
		differs: killReachesTheSession,
	},
	{
		name:    "leaves a child that holds the output",
		command: "(sleep 7; echo after the WaitDelay) & echo parent",
		differs: hasNoWaitDelay,
	},
}

// With WithKillOnCancel, a command has the same output and exit status as under exec.CommandContext.
func TestCommandsEndAsWithOsExec(t *testing.T) {
	testenv.RequireProgram(t, "pkill")

	// This test is not parallel. Beside other clusters, requests can be so slow that a kill takes Consul for
	// stalled, and gives up on the last output.
	testenv.SkipIfShort(t)
	cluster := startCluster(t, devcluster.Config{Nodes: devcluster.Nodes(1, 0)})
	client := consulexec.WithClient(cluster.Client("server-1"))
	var retries testutil.RetryBudget

	// The commands mostly wait, so they all run at once, whatever the limit of -parallel. But the table's
	// kills run one at a time, or a single slow moment could need more than all retries.
	var killing sync.Mutex
	var subtests sync.WaitGroup
	for _, test := range execCases {
		subtests.Go(func() {
			t.Run(test.name, func(t *testing.T) {
				want := test.runWithOsExec(t)
				if want.isKilled {
					killing.Lock()
					defer killing.Unlock()
				}
				test.check(t, test.runWithLibrary(t, client, &retries), want)
			})
		})
	}

	// The table has too few kills to show a loss in one of five. With these, the odds of missing it are
	// about 1 in 1,000.
	t.Run("is killed again and again", func(t *testing.T) {
		const kills = 40
		test := execCase{command: "echo up; " + waitsForSignal}
		want := test.runWithOsExec(t)
		for range kills {
			test.check(t, test.runWithLibrary(t, client, &retries), want)
		}
	})
	subtests.Wait()
}

// check compares the outcome of the library with that of os/exec.
func (c execCase) check(t *testing.T, got, want execOutcome) {
	t.Helper()

	if c.differs != nil {
		if got == want {
			t.Errorf("the outcomes are the same, want a difference: %s", c.differs.reason)
		}
		c.differs.apply(&want)
	}
	if got != want {
		t.Errorf("wrong outcome\n got: %v\nwant: %v", got, want)
	}
}

func (o execOutcome) String() string {
	return fmt.Sprintf("exit code %d, killed %t, output %s", o.exitCode, o.isKilled, abbreviate(o.output))
}

// script returns the command with the function "cancel", which creates the file $1.
func (c execCase) script() string {
	return `cancel_file=$1; cancel() { : >"$cancel_file"; }; ` + c.command
}

// cancelledByFile returns a context that ends once the file exists.
func cancelledByFile(t *testing.T) (ctx context.Context, file string) {
	file = filepath.Join(t.TempDir(), "cancel")
	ctx, cancel := context.WithCancel(t.Context())

	go func() {
		defer cancel()
		for ctx.Err() == nil {
			if _, err := os.Stat(file); err == nil {
				return
			}
			sleep(ctx, pollInterval)
		}
	}()
	return ctx, file
}

func (c execCase) runWithOsExec(t *testing.T) execOutcome {
	ctx, cancelFile := cancelledByFile(t)
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", c.script(), "sh", cancelFile)
	cmd.Stdin = strings.NewReader(c.stdin)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	cmd.WaitDelay = 5 * time.Second

	output, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		t.Fatal(err)
	}

	// os/exec leaves the rest of the session running. pkill fails if there is none.
	_ = exec.CommandContext(t.Context(), "pkill", "-KILL", "-s", strconv.Itoa(cmd.Process.Pid)).Run()

	return execOutcome{
		output:   string(output),
		exitCode: cmd.ProcessState.ExitCode(),
		isKilled: ctx.Err() != nil,
	}
}

func (c execCase) runWithLibrary(
	t *testing.T, client consulexec.Option, retries *testutil.RetryBudget,
) execOutcome {
	result := retryIfOutputIsMissing(t, retries, func() *consulexec.Result {
		ctx, cancelFile := cancelledByFile(t)
		result, err := testutil.RunWithConsumer(ctx, t, c.script(), client, longAckTimeout,
			consulexec.WithShell("/bin/sh"),
			consulexec.WithArgs(cancelFile),
			consulexec.WithStdin([]byte(c.stdin)),
			consulexec.WithKillOnCancel())
		if ctx.Err() != nil {
			checkErrorIs(t, err, context.Canceled)
		}
		return result
	})
	if len(result.Nodes) != 1 {
		t.Fatal(result.Err())
	}

	n := result.Nodes[0]
	return execOutcome{
		output:   string(n.Output),
		exitCode: n.ExitCode,
		isKilled: n.State == consulexec.StateKilled,
	}
}
