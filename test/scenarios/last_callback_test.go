package scenarios

import (
	"slices"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// An endingTest is a run that is not cut short. Its fields are those of a scenario.
type endingTest struct {
	name       string
	nodes      []nodeSpec
	options    options
	before     func(*cluster)
	wantStates string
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

// runEndingTests starts each run in each way, and checks that its last callback is want: "done" or "error".
func runEndingTests(t *testing.T, want string, tests []endingTest) {
	t.Helper()
	for _, test := range tests {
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
					rec.CheckLastCall(want)
				})
			})
		}
	}
}

func TestOnDoneEndsARunInWhichOnlyCommandsFail(t *testing.T) {
	t.Parallel()
	runEndingTests(t, "done", []endingTest{
		{
			name:       "different codes",
			nodes:      []nodeSpec{node("a", fails), node("b", exectest.Answer("", 2))},
			wantStates: "a: exit 1, b: exit 2",
		},
		{
			name:       "a signal",
			nodes:      []nodeSpec{node("a", succeeds), node("b", exectest.Answer("", -1))},
			wantStates: "a: exit 0, b: exit -1",
		},
		{
			name:       "a timeout",
			nodes:      []nodeSpec{node("a", succeeds), node("b", runsForever)},
			options:    options{consulexec.WithCommandTimeout(time.Minute)},
			wantStates: "a: exit 0, b: exit 124",
		},
		{
			name:       "a refusal",
			nodes:      []nodeSpec{node("a", succeeds), node("b", succeeds, exectest.RefuseJobs("full"))},
			options:    options{consulexec.WithCommandTimeout(time.Minute)},
			wantStates: "a: exit 0, b: exit 126",
		},
		{
			name:       "output is truncated",
			nodes:      []nodeSpec{node("a", fails), node("b", succeeds)},
			options:    options{consulexec.WithMaxOutput(1)},
			wantStates: "a: exit 1, b: exit 0",
		},
		{
			name:       "a node is not needed",
			nodes:      []nodeSpec{node("a", fails), node("b", succeeds)},
			options:    options{consulexec.WithMaxNodes(1)},
			wantStates: "a: exit 1, b: skipped",
		},
		{
			name:       "a silent node is replaced",
			nodes:      []nodeSpec{node("a", succeeds, execDisabled), node("b", fails)},
			options:    options{consulexec.WithMaxNodes(1)},
			wantStates: "a: no response, b: exit 1",
		},
		{
			name:       "a node is left out",
			nodes:      []nodeSpec{node("a", fails), node("b", fails, down)},
			options:    options{consulexec.WithoutDown()},
			wantStates: "a: exit 1",
		},
		{
			name:       "without discovery",
			nodes:      []nodeSpec{node("a", fails), node("b", fails)},
			options:    options{consulexec.WithoutDiscovery()},
			wantStates: "a: exit 1, b: exit 1",
		},
		{
			name:       "the last batch fails",
			nodes:      []nodeSpec{node("a", succeeds), node("b", fails)},
			options:    options{consulexec.WithBatches("1")},
			wantStates: "a: exit 0, b: exit 1",
		},
		{
			name:       "the last batch fails after a healthy one",
			nodes:      []nodeSpec{node("a", succeeds), node("b", fails)},
			options:    checked(),
			wantStates: "a: exit 0, b: exit 1",
		},
	})
}

func TestOnErrorEndsAFailedRunInWhichNoCommandFails(t *testing.T) {
	t.Parallel()
	oneOfThreeIsSilent := []nodeSpec{
		node("a", succeeds), node("b", succeeds), node("c", succeeds, execDisabled),
	}

	runEndingTests(t, "error", []endingTest{
		{
			name:       "too few nodes answer",
			nodes:      oneOfThreeIsSilent,
			options:    options{consulexec.WithMinNodes(3)},
			wantStates: "a: exit 0, b: exit 0, c: no response",
		},
		{
			name:       "too few nodes answer without discovery",
			nodes:      oneOfThreeIsSilent,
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
		{
			name:       "output is missing",
			nodes:      []nodeSpec{node("a", succeeds), node("b", succeeds, exectest.LoseOutput())},
			options:    options{consulexec.WithCommandTimeout(time.Minute)},
			wantStates: "a: exit 0, b: exit 0",
		},
	})
}

// In each of these runs a command fails too, which must not hide the rest.
func TestOnErrorEndsARunWithMoreThanAFailedCommand(t *testing.T) {
	t.Parallel()
	nologin := exectest.Answer("This account is currently not available.\n", 1)
	oneBatch := options{consulexec.WithBatches("100%"), consulexec.WithMinHealthyTime(minHealthyTime)}
	printsAndFails := exectest.Answer("no\n", 1)

	runEndingTests(t, "error", []endingTest{
		{
			name:       "a node is down",
			nodes:      []nodeSpec{node("a", fails), node("b", succeeds, down)},
			wantStates: "a: exit 1, b: down",
		},
		{
			name:       "too few nodes answer",
			nodes:      []nodeSpec{node("a", fails), node("b", succeeds, execDisabled)},
			options:    options{consulexec.WithNodes("a", "b"), consulexec.WithMinNodes(2)},
			wantStates: "a: exit 1, b: no response",
		},
		{
			name:       "a rollout halts",
			nodes:      []nodeSpec{node("a", fails), node("b", succeeds)},
			options:    options{consulexec.WithBatches("1")},
			wantStates: "a: exit 1, b: skipped",
		},
		{
			name:       "a node stays unverified",
			nodes:      []nodeSpec{node("a", fails), node("b", succeeds)},
			options:    oneBatch,
			wantStates: "a: exit 1, b: unverified",
		},
		{
			name:       "processes survive",
			nodes:      []nodeSpec{node("a", succeeds), node("b", runsForever, exectest.Unkillable())},
			options:    options{consulexec.WithCommandTimeout(time.Minute)},
			wantStates: "a: exit 0, b: exit 124",
		},
		{
			name:       "the shell is nologin",
			nodes:      []nodeSpec{node("a", succeeds), node("b", nologin)},
			wantStates: "a: exit 0, b: exit 1",
		},
		{
			name:       "output is missing",
			nodes:      []nodeSpec{node("a", succeeds), node("b", printsAndFails, exectest.LoseOutput())},
			options:    options{consulexec.WithCommandTimeout(time.Minute)},
			wantStates: "a: exit 0, b: exit 1",
		},
	})
}

func TestReplayAndOutputOfChooseTheLastCallbackByTheSameRule(t *testing.T) {
	t.Parallel()
	printsAndFails := exectest.Answer("no\n", 1)

	tests := []struct {
		name string
		node nodeSpec
		want string
	}{
		{name: "succeeded", node: node("b", succeeds), want: "done"},
		{name: "failed", node: node("b", fails), want: "done"},
		{name: "output is missing", node: node("b", printsAndFails, exectest.LoseOutput()), want: "error"},
		{name: "lost", node: node("b", testutil.Dies(time.Second)), want: "error"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			nodes := []nodeSpec{node("a", succeeds), test.node}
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
