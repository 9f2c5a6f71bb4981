package scenarios

import (
	"context"
	"errors"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

func TestNodesReceiveAScriptFromWindowsCleanAndItsInputUnchanged(t *testing.T) {
	t.Parallel()
	const saved = "\ufeffa=1\r\necho $a\r\n"

	checkJob := func(_ context.Context, j *exectest.Job) int {
		checkText(t, "the script", j.Command, "a=1\necho $a\n")
		checkText(t, "the input", string(j.Stdin), saved)
		return 0
	}
	withCluster(t, fleet(checkJob), func(t *testing.T, c *cluster) {
		c.command = saved

		_, err := c.runUnchecked(onFleet, consulexec.WithScript(), consulexec.WithStdin([]byte(saved)))

		checkNoError(t, err)
		c.checkTimesRun(1, "n01")
	})
}

// A released record shows that such a script can still resume a run.
func TestScriptWithMixedLineEndsBeginsNoRun(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(succeeds), func(t *testing.T, c *cluster) {
		const mixed = "#!/bin/sh\necho new >app.conf\r\n"
		e, err := consulexec.New(mixed, withRunToken(c.client(), withID, onFleet)...)
		if err != nil {
			t.Fatal(err)
		}

		_, planErr := e.Plan(t.Context())
		result, runErr := e.Run(t.Context())

		for _, err := range []error{planErr, runErr} {
			checkErrorText(t, err, "command: has mixed line ends: line 2")
			checkFlag(t, "whether it is an OptionError", errors.As(err, new(*consulexec.OptionError)), true)
		}
		checkFlag(t, "Retryable", result.Retryable, false)
		c.checkTimesRun(0, "n01")
		if keys := c.Keys(""); len(keys) > 0 {
			t.Errorf("got the keys %q, want none", keys)
		}
	})
}
