package integration

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// exitAgentGaveUp is the exit status that an agent reports when it can't write a
// command's output to Consul.
const exitAgentGaveUp = 255

// checkStates compares the states of a result's nodes with want, which looks like
// "a: exit 0, b: skipped".
func checkStates(t *testing.T, result *consulexec.Result, want string) {
	t.Helper()
	if got := testutil.States(result); got != want {
		t.Errorf("wrong node states (the run's error is %v)\n got: %s\nwant: %s", result.Err(), got, want)
	}
}

// checkNodeCount checks how many nodes a result has.
func checkNodeCount(t *testing.T, result *consulexec.Result, want int) {
	t.Helper()
	if len(result.Nodes) != want {
		t.Errorf("the result has %d nodes, want %d: %s (error %v)",
			len(result.Nodes), want, testutil.States(result), result.Err())
	}
}

// checkFinished checks the error of a testutil.Recorder, which is nil if the run has come
// to its regular end, even if nodes have failed.
func checkFinished(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Errorf("the run was cut short by the error %q, want it to finish", err)
	}
}

// checkErrorText checks that err contains want. If want is empty, err must be nil.
func checkErrorText(t *testing.T, err error, want string) {
	t.Helper()
	if want == "" && err != nil {
		t.Errorf("got the error %q, want none", err)
	}
	if want != "" && !errorContains(err, want) {
		t.Errorf("got the error %v, want one that contains %q", err, want)
	}
}

// checkErrorIs checks that errors.Is finds want in err.
func checkErrorIs(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("got the error %v, want one that matches %q", err, want)
	}
}

// errorContains reports whether err is not nil and has text in its message.
func errorContains(err error, text string) bool {
	return err != nil && strings.Contains(err.Error(), text)
}

// describeNode returns a node's result for a failure message.
func describeNode(n consulexec.NodeResult) string {
	return fmt.Sprintf("%v, exit status %d, error %v, TimedOut %t, Truncated %t, output %s",
		n.State, n.ExitCode, n.Err, n.TimedOut, n.Truncated, abbreviate(string(n.Output)))
}

// abbreviate quotes a text. Of a long one it shows both ends and the length.
func abbreviate(text string) string {
	const head, tail = 200, 60
	if len(text) <= head+tail {
		return fmt.Sprintf("%q", text)
	}
	return fmt.Sprintf("%q … %q (%d bytes)", text[:head], text[len(text)-tail:], len(text))
}
