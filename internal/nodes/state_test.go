package nodes

import (
	"testing"
	"time"
)

func TestNodeHasFailedOnceItHasStartedAndCannotSucceed(t *testing.T) {
	r := newRun(t, Config{QueryFor: time.Minute}, "offered", "replays-failure", "replays-success")
	r.MarkDown("down", Because(AgentDown))
	r.restore(map[string]Outcome{
		"replays-failure": {State: stateExited, ExitCode: 1},
		"replays-success": {State: stateExited},
	})
	r.reconcile()

	wantNames(t, "failed", r.Failed(), "replays-failure")
}

func TestNodeWhoseCommandHasFailedGetsNoVerdict(t *testing.T) {
	r := newAckedRun(t, Config{}, "a")
	r.Node("a").RestoreHealth(Verdict{Kind: Unhealthy, Check: &Check{}})

	r.exit("a", 1)

	wantEqual(t, "verdict", r.Node("a").Verdict, Verdict{})
}

func TestSuccessNeedsAVerdict(t *testing.T) {
	tests := []struct {
		name    string
		verdict Verdict
		want    State
	}{
		{name: "the zero verdict", want: StateUnverified},
		{name: "Healthy", verdict: Verdict{Kind: Healthy}, want: StateSucceeded},
		{name: "Unhealthy", verdict: Verdict{Kind: Unhealthy, Check: &Check{}}, want: StateFailed},
		{name: "Exempt", verdict: Verdict{Kind: Exempt}, want: StateSucceeded},
	}
	for _, test := range tests {
		n := Node{Phase: Exited, Verdict: test.verdict}
		wantEqual(t, "the state with "+test.name, n.State(), test.want)
	}
}
