package main

import (
	"flag"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/recordstore"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// The tests of this package run the program as a process. Those that do not need one are
// in the packages below internal.

// The test binary runs main if the variable asProgram is set. With slowSignals, all
// signals after the first count as its copies, however busy the machine is.
const (
	asProgram   = "CONSUL_EXEC_TEST_AS_PROGRAM"
	slowSignals = "CONSUL_EXEC_TEST_SLOW_SIGNALS"
)

func TestMain(m *testing.M) {
	nodes.Strict = true
	recordstore.Iterations = 1 // with the race detector, a checksum takes seconds
	if os.Getenv(asProgram) != "" {
		if os.Getenv(slowSignals) != "" {
			duplicateSignalWindow = time.Minute
		}
		main()
		return
	}

	// Under nohup, the program would inherit an ignored SIGHUP. A signal that is caught has its default
	// action in a child.
	if signal.Ignored(syscall.SIGHUP) {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	}

	flag.Set("test.parallel", "12") // the tests mostly wait
	testenv.UnsetConsulVariables()
	os.Exit(m.Run())
}

// newCommand returns the program, ready to start. Of Consul's variables, its environment
// has only the address, unless that is empty.
func newCommand(t *testing.T, address string, args ...string) *exec.Cmd {
	t.Helper()

	path, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), path, args...)

	for _, variable := range os.Environ() {
		if !strings.HasPrefix(variable, "NO_COLOR=") {
			cmd.Env = append(cmd.Env, variable)
		}
	}
	cmd.Env = append(cmd.Env,
		asProgram+"=1",
		"TERM=xterm",
		"GORACE=atexit_sleep_ms=20", // by default, the race detector sleeps for a second
	)
	if address != "" {
		cmd.Env = append(cmd.Env, "CONSUL_HTTP_ADDR="+address)
	}
	return cmd
}

// An outcome is what a process has printed, and its exit status.
type outcome struct {
	status int
	stdout string
	stderr string
}

// runToEnd runs a process. It captures standard output unless cmd.Stdout is set.
func runToEnd(t *testing.T, cmd *exec.Cmd) outcome {
	t.Helper()

	var stdout, stderr strings.Builder
	if cmd.Stdout == nil {
		cmd.Stdout = &stdout
	}
	cmd.Stderr = &stderr

	if err := cmd.Run(); cmd.ProcessState == nil {
		t.Fatal(err)
	}
	return outcome{status: cmd.ProcessState.ExitCode(), stdout: stdout.String(), stderr: stderr.String()}
}

// checkOutcome runs a process. The texts of want are patterns: see [fixture.Matches].
func checkOutcome(t *testing.T, cmd *exec.Cmd, want outcome) outcome {
	t.Helper()

	got := runToEnd(t, cmd)
	what := strings.Join(cmd.Args[1:], " ")
	if got.status != want.status {
		t.Errorf("%s: status %d, want %d", what, got.status, want.status)
	}
	fixture.CheckMatches(t, what+": stdout", got.stdout, want.stdout)
	fixture.CheckMatches(t, what+": stderr", got.stderr, want.stderr)
	return got
}

func TestVersionIsPrinted(t *testing.T) {
	t.Parallel()

	checkOutcome(t, newCommand(t, "", "-version"), outcome{stdout: "consul-exec …\n"})
}

func TestBadFlagEndsWithTheErrorStatusOfTheFormat(t *testing.T) {
	t.Parallel()

	const message = "…not defined: -nonsense……"
	checkOutcome(t, newCommand(t, "", "-format=text", "-nonsense"), outcome{status: 1, stderr: message})
	checkOutcome(t, newCommand(t, "", "-format=raw", "-nonsense"), outcome{status: 255, stderr: message})
}

func TestNothingRunsWithoutAnAgent(t *testing.T) {
	t.Parallel()

	// The test uses the default address, unless this machine has an agent there.
	address := ""
	if conn, err := net.Dial("tcp", "127.0.0.1:8500"); err == nil {
		conn.Close()
		address = "127.0.0.1:1"
	}

	marker := fixture.TempFile(t, "")
	checkOutcome(t, newCommand(t, address, "echo >>"+marker), outcome{
		status: 1,
		stderr: "…: set CONSUL_HTTP_ADDR, or -http-addr, to an agent's host and HTTP port……",
	})
	if fixture.ReadFile(t, marker) != "" {
		t.Error("the command ran on this machine, want it to run nowhere")
	}
}

func TestFullDiskFailsTheProgram(t *testing.T) {
	t.Parallel()

	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		testenv.Unavailable(t, "this system has no /dev/full")
	}
	defer full.Close()
	cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "up\n", 0))

	for _, flag := range []string{"-format=text", "-format=group", "-format=json", "-dry-run"} {
		cmd := newCommand(t, cluster.URL, flag, "true")
		cmd.Stdout = full
		checkOutcome(t, cmd, outcome{status: 1, stderr: "……no space left……"})
	}
}

func TestClosedPipeAloneIsNoMessage(t *testing.T) {
	t.Parallel()

	reader, closed, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer closed.Close()
	reader.Close()

	cluster := exectest.NewServer(fixture.AnsweringNode("a", "up\n", 0), fixture.AnsweringNode("mute", "", 0))
	defer cluster.Close()
	fixture.RunWithID(t, cluster, "a")

	for _, line := range []string{
		"-nodes=mute x", "-nodes=mute -id=b x", "-format=group x", "-dry-run x", "-list", "-list-runs",
		"-status=a", "-follow=a", "-output-of=a", "-output-of=a -format=json",
	} {
		cmd := newCommand(t, cluster.URL, strings.Fields(line)...)
		cmd.Stdout = closed
		checkOutcome(t, cmd, outcome{status: 1})
	}
}
