//go:build long

package integration

// To kill or pause a caller, a test needs it in a process of its own. That process is the
// test binary, which runs the same test with callEnv set.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
)

// callEnv is the environment variable that turns the test binary into a caller. It holds an
// idempotentCall as JSON.
const callEnv = "CONSULEXEC_TEST_CALL"

// errStoppedLine is what a caller process prints if its error matches ErrStopped.
const errStoppedLine = "the error matches ErrStopped\n"

// An idempotentCall is a call with WithID that several processes make.
type idempotentCall struct {
	ID      string
	Command string
	Rolling bool // on two nodes at a time

	// OneByOne, if not empty, is a regular expression for the nodes. They run the command
	// in batches of one, until MaxFailures of them have failed.
	OneByOne    string
	MaxFailures int

	// Service, if not empty, makes the call a deploy of that service, with the shortest wait for health.
	Service string

	// These are the address of the agent and the token that a caller process uses.
	CallerAgent string
	CallerToken string
}

func (c idempotentCall) run(
	ctx context.Context, extra ...consulexec.Option,
) (*consulexec.Result, error) {
	return consulexec.Run(ctx, c.Command, c.options(extra...)...)
}

// options returns the options of the call, including the extra ones.
func (c idempotentCall) options(extra ...consulexec.Option) options {
	all := append(options{consulexec.WithID(c.ID, time.Hour)}, extra...)
	if c.Rolling {
		all = append(all, consulexec.WithConcurrency(2))
	}
	if c.OneByOne != "" {
		all = append(all,
			longAckTimeout,
			consulexec.WithNodeRegexp(c.OneByOne),
			consulexec.WithBatches("1"),
			consulexec.WithMaxFailures(c.MaxFailures))
	}
	if c.Service != "" {
		all = append(all, consulexec.WithService(c.Service), consulexec.WithMinHealthyTime(time.Millisecond))
	}
	return all
}

// isCallerProcess reports whether startCaller has started this process. The test then calls
// actAsCaller and returns.
func isCallerProcess() bool {
	return os.Getenv(callEnv) != ""
}

// actAsCaller makes the call that callEnv describes. SIGTERM cancels it.
func actAsCaller(t *testing.T) {
	var call idempotentCall
	if err := json.Unmarshal([]byte(os.Getenv(callEnv)), &call); err != nil {
		t.Fatal(err)
	}
	ctx, stop := signal.NotifyContext(t.Context(), syscall.SIGTERM)
	defer stop()

	t.Setenv(api.HTTPAddrEnvName, call.CallerAgent)
	t.Setenv(api.HTTPTokenEnvName, call.CallerToken)
	result, err := call.run(ctx)

	fmt.Printf("Done %t, error %v\n", result.Done, err)
	if errors.Is(err, consulexec.ErrStopped) {
		fmt.Print(errStoppedLine)
	}
}

// A callerProcess makes one call.
type callerProcess struct {
	process *os.Process
	exited  chan struct{}
	output  strings.Builder // complete once exited is closed
}

// startCaller makes the call in a new process, which is killed when the test ends.
func startCaller(t *testing.T, call idempotentCall) *callerProcess {
	t.Helper()
	encoded, err := json.Marshal(call)
	if err != nil {
		t.Fatal(err)
	}
	topLevelTest, _, _ := strings.Cut(t.Name(), "/")

	caller := &callerProcess{exited: make(chan struct{})}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+topLevelTest+"$")
	cmd.Env = append(os.Environ(), callEnv+"="+string(encoded))
	cmd.Stdout = &caller.output
	cmd.Stderr = &caller.output
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	caller.process = cmd.Process

	go func() {
		defer close(caller.exited)
		if err := cmd.Wait(); err != nil {
			fmt.Fprintln(&caller.output, err)
		}
	}()
	t.Cleanup(func() { <-caller.exited })
	return caller
}

// hasExited reports whether the process has exited.
func (c *callerProcess) hasExited() bool {
	select {
	case <-c.exited:
		return true
	default:
		return false
	}
}

// wait waits for the process to exit. It returns what the process has printed, followed by
// its exit status unless that is 0.
func (c *callerProcess) wait(t *testing.T) string {
	t.Helper()
	waitUntilClosed(t, "the caller has exited", c.exited)
	return c.output.String()
}
