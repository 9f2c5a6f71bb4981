package scenarios

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// checkTooLarge checks that a run has started nothing, and blames an option for the size of its job.
func checkTooLarge(t *testing.T, result *consulexec.Result, err error, wantOption string) {
	t.Helper()

	var invalid *consulexec.OptionError
	if !errors.As(err, &invalid) || invalid.Option != wantOption || invalid.Value != "" {
		t.Errorf("got the error %q, want an OptionError for %s, without a value", err, wantOption)
	}
	checkErrorText(t, err, wantOption+": is too large: ")
	checkErrorIs(t, err)
	checkFlag(t, "Submitted", result.Submitted, false)
	checkFlag(t, "Retryable", result.Retryable, false)
}

func TestJobThatIsTooLargeBlamesItsLargestPart(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("x", 110_000)
	fourTimes := strings.Repeat(large, 4)
	variables := consulexec.WithEnv(map[string]string{"A": large, "B": large, "C": large})

	tests := []struct {
		want    string
		command string
		options options
	}{
		{want: "command", command: "echo " + fourTimes, options: options{consulexec.WithDir("/")}},
		{want: "WithArgs", command: "x", options: options{consulexec.WithArgs(large, large, large, large)}},
		{want: "WithEnv", command: "x", options: options{consulexec.WithArgs(large), variables}},
		{want: "WithStdin", command: "x", options: options{consulexec.WithStdin([]byte(fourTimes))}},
	}
	for _, test := range tests {
		t.Run(test.want, func(t *testing.T) {
			withCluster(t, []nodeSpec{node("a", succeeds)}, func(t *testing.T, c *cluster) {
				run := c.newRecorder().New(test.command, withRunToken(test.options...)...)

				result, err := run.Run(t.Context())

				checkTooLarge(t, result, err, test.want)
				checkErrorText(t, err, "about 350 KB together; have the command download larger files")
			})
		})
	}
}

// These runs write their first job at different steps.
func TestEveryKindOfRunCanBeRepeatedWithASmallerJob(t *testing.T) {
	t.Parallel()
	approves := consulexec.WithGate(func(context.Context, []string, *consulexec.Result) error { return nil })
	tooLarge := options{consulexec.WithStdin(make([]byte, 400_000))}

	for name, kind := range map[string]options{
		"plain":       nil,
		"rolling":     {oneAtATime},
		"gate":        {approves},
		"ID":          {withID},
		"ID and gate": {withID, approves},
		"killable":    {consulexec.WithKillOnCancel()},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, []nodeSpec{node("a", succeeds)}, func(t *testing.T, c *cluster) {
				result, err := c.run(slices.Concat(kind, tooLarge)...)
				checkTooLarge(t, result, err, "WithStdin")

				if _, err := c.run(kind...); err != nil {
					t.Errorf("without the input: got the error %q, want none", err)
				}
			})
		})
	}
}

func TestLowerLimitOnTheJobIsQuoted(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", succeeds)}, func(t *testing.T, c *cluster) {
		const body = "the gateway takes 10000 bytes"
		c.fail(exectest.Path("PUT", "/v1/kv/"), exectest.Respond(http.StatusRequestEntityTooLarge, body))

		result, err := c.run(consulexec.WithArgs(strings.Repeat("x", 20_000)))

		checkTooLarge(t, result, err, "WithArgs")
		checkErrorText(t, err, body)
	})
}
