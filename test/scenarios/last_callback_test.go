package scenarios

import (
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// An endingTest is a run on the nodes a and b that is not cut short.
type endingTest struct {
	name    string
	a       exectest.Handler
	b       nodeSpec
	options options
}

func TestOnDoneEndsARunWhoseExitCodesTellAll(t *testing.T) {
	t.Parallel()
	timeout := options{consulexec.WithCommandTimeout(time.Minute)}

	runEndingTests(t, "done", []endingTest{
		{name: "different codes", a: fails, b: node("b", exectest.Answer("", 2))},
		{name: "timeout", a: succeeds, b: node("b", runsForever), options: timeout},
		{name: "refusal", a: succeeds, b: node("b", succeeds, exectest.RefuseJobs("full")), options: timeout},
		{name: "truncated", a: fails, b: node("b", succeeds), options: options{consulexec.WithMaxOutput(1)}},
		{name: "not needed", a: fails, b: node("b", succeeds), options: options{consulexec.WithMaxNodes(1)}},
		{name: "left out", a: fails, b: node("b", fails, down), options: options{consulexec.WithoutDown()}},
		{name: "no catalog", a: fails, b: node("b", fails), options: options{consulexec.WithoutDiscovery()}},
		{name: "last batch", a: succeeds, b: node("b", fails), options: options{consulexec.WithBatches("1")}},
		{name: "last batch after a healthy one", a: succeeds, b: node("b", fails), options: checked()},
	})
}

// In each of these runs a command fails too, which must not hide the rest.
func TestOnErrorEndsARunWithMoreThanAFailedCommand(t *testing.T) {
	t.Parallel()
	timeout := options{consulexec.WithCommandTimeout(time.Minute)}
	tooFew := options{consulexec.WithNodes("a", "b"), consulexec.WithMinNodes(2)}
	oneBatch := options{consulexec.WithBatches("100%"), consulexec.WithMinHealthyTime(minHealthyTime)}
	nologin := exectest.Answer("This account is currently not available.\n", 1)

	runEndingTests(t, "error", []endingTest{
		{name: "down", a: fails, b: node("b", succeeds, down)},
		{name: "too few", a: fails, b: node("b", succeeds, execDisabled), options: tooFew},
		{name: "halt", a: fails, b: node("b", succeeds), options: options{consulexec.WithBatches("1")}},
		{name: "unverified", a: fails, b: node("b", succeeds), options: oneBatch},
		{name: "survivors", a: succeeds, b: node("b", runsForever, exectest.Unkillable()), options: timeout},
		{name: "nologin", a: succeeds, b: node("b", nologin)},
		{
			name: "missing output", a: succeeds,
			b: node("b", exectest.Answer("no\n", 1), exectest.LoseOutput()), options: timeout,
		},
	})
}

func runEndingTests(t *testing.T, want string, tests []endingTest) {
	t.Helper()
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withCluster(t, []nodeSpec{node("a", test.a), test.b}, func(t *testing.T, c *cluster) {
				rec := c.newRecorder()
				result, _ := rec.Run(t.Context(), "x", withRunToken(test.options...)...)

				checkFlag(t, "Done", result.Done, true)
				if got := rec.Calls[len(rec.Calls)-1]; got != want {
					t.Errorf("the last callback is %q, want %q; the error is %v", got, want, result.Err())
				}
			})
		})
	}
}
