package scenarios

import (
	"slices"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// failuresWithoutExitCode are runs that fail, although they are not cut short and no command fails.
var failuresWithoutExitCode = []struct {
	name       string
	nodes      []nodeSpec
	options    options
	before     func(*cluster)
	wantStates string
}{
	{
		name:       "too few nodes answer",
		nodes:      []nodeSpec{node("a", succeeds), node("b", succeeds), node("c", succeeds, execDisabled)},
		options:    options{consulexec.WithMinNodes(3)},
		wantStates: "a: exit 0, b: exit 0, c: no response",
	},
	{
		name:       "too few nodes answer without discovery",
		nodes:      []nodeSpec{node("a", succeeds), node("b", succeeds), node("c", succeeds, execDisabled)},
		options:    options{consulexec.WithMinNodes(3), consulexec.WithoutDiscovery()},
		wantStates: "a: exit 0, b: exit 0",
	},
	{
		name:       "remote exec is disabled everywhere",
		nodes:      []nodeSpec{node("a", succeeds, execDisabled), node("b", succeeds, execDisabled)},
		wantStates: "a: no response, b: no response",
	},
	{
		name:       "an agent dies",
		nodes:      []nodeSpec{node("a", succeeds), node("b", testutil.Dies(time.Second))},
		wantStates: "a: exit 0, b: lost",
	},
	{
		name:       "an agent stops reporting, as after a loss of the quorum",
		nodes:      []nodeSpec{node("a", succeeds), node("b", sleepsUnreported(time.Hour))},
		wantStates: "a: exit 0, b: lost",
	},
	{
		name:    "no node matches without discovery",
		nodes:   []nodeSpec{node("a", succeeds)},
		options: options{consulexec.WithoutDiscovery(), consulexec.WithNodeRegexp("^nobody$")},
	},
	{
		name:       "one node is down",
		nodes:      []nodeSpec{node("a", succeeds), node("b", succeeds, down)},
		wantStates: "a: exit 0, b: down",
	},
	{
		name:       "one node is silent",
		nodes:      []nodeSpec{node("a", succeeds), node("b", succeeds, execDisabled)},
		wantStates: "a: exit 0, b: no response",
	},
	{
		name:       "a deploy leaves its node unhealthy",
		nodes:      []nodeSpec{node("a", succeeds, exectest.WithService("web"))},
		options:    checkedWeb(withoutFloor),
		before:     breakingWebAtStart("a"),
		wantStates: "a: unhealthy",
	},
}

// waysToStart has the methods that start an Exec. Its outcome is left to Wait.
var waysToStart = map[string]func(*testing.T, *consulexec.Exec){
	"Run": func(t *testing.T, e *consulexec.Exec) {
		_, _ = e.Run(t.Context())
	},
	"Start": func(t *testing.T, e *consulexec.Exec) {
		if err := e.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
	},
	"Events": func(t *testing.T, e *consulexec.Exec) {
		for event := range e.Events(t.Context()) {
			t.Log(testutil.EventCall(event))
		}
	},
}

func TestOnErrorEndsARunThatFailsWithoutAnExitCode(t *testing.T) {
	t.Parallel()
	for _, test := range failuresWithoutExitCode {
		for way, start := range waysToStart {
			t.Run(test.name+"/"+way, func(t *testing.T) {
				withCluster(t, test.nodes, func(t *testing.T, c *cluster) {
					if test.before != nil {
						test.before(c)
					}
					rec := c.newRecorder()
					e := rec.New("x", withRunToken(test.options...)...)

					start(t, e)
					result, _ := rec.Check(e)

					checkStates(t, result, test.wantStates)
					checkFlag(t, "Done", result.Done, true)
					rec.CheckLastCall("error")
				})
			})
		}
	}
}

func TestReplayAndOutputOfEndLikeTheFirstCall(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name    string
		command exectest.Handler
		want    string
	}{
		{name: "succeeded", command: succeeds, want: "done"},
		{name: "failed", command: fails, want: "done"},
		{name: "lost", command: testutil.Dies(time.Second), want: "error"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			nodes := []nodeSpec{node("a", succeeds), node("b", test.command)}
			withCluster(t, nodes, func(t *testing.T, c *cluster) {
				var lastCalls []string
				onDone := consulexec.OnDone(func() { lastCalls = append(lastCalls, "done") })
				onError := consulexec.OnError(func(error) { lastCalls = append(lastCalls, "error") })

				_, _ = c.run(withID, onDone, onError)
				_, _ = c.run(withID, onDone, onError)
				_, _ = c.outputOf(onDone, onError)

				if want := []string{test.want, test.want, test.want}; !slices.Equal(lastCalls, want) {
					t.Errorf("the call, its replay and OutputOf have ended with %q, want %q", lastCalls, want)
				}
			})
		})
	}
}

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
		{name: "signal", a: succeeds, b: node("b", exectest.Answer("", -1))},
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
				rec.CheckLastCall(want)
			})
		})
	}
}
