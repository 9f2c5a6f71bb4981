package nodes

import (
	"fmt"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

// claim has nodes that have taken the command, and how they have ended.
func (g *game) claim(taken map[string]Outcome, down ...string) {
	dead := make(map[string]bool)
	for _, name := range down {
		dead[name] = true
	}
	g.Restore(func(name string) (Outcome, bool) { end, ok := taken[name]; return end, ok }, dead, g.now)
}

// TestClaimDown goes on with an order whose nodes are down or can't be asked. What they have
// reported before counts.
func TestClaimDown(t *testing.T) {
	g := play(t, Config{QueryFor: time.Minute, Concurrency: 1}, "long", "ended", "lost", "runs", "new")
	g.claim(map[string]Outcome{
		"long": {State: stateExited, ExitCode: 3, Reason: errSurvivors.Error()}, "ended": {State: stateKilled}, "lost": {State: stateUnreachable}, "runs": {}, "gone": {State: stateForgotten},
	}, "ended", "lost", "runs")
	g.act()
	for name, phase := range map[string]Phase{"long": Exited, "ended": Killed, "lost": Lost, "runs": Running, "new": Waiting} {
		g.is(name, phase)
	}
	if n := g.Node("long"); n.ExitCode != 3 || !n.Output.Truncated || !n.MayRun() {
		t.Errorf("exit %d, truncated %v, may run %v", n.ExitCode, n.Output.Truncated, n.MayRun())
	}
	g.at(61).act()
	g.is("runs", Lost)
}

// TestClaimCut has a node go away while it repeats its output. What has come is not all, and the end
// says so.
func TestClaimCut(t *testing.T) {
	for output, want := range map[string]string{"": "<nil>", "half": "output is missing at the end"} {
		g := play(t, Config{QueryFor: time.Minute, AckTimeout: 5 * time.Second, LostTimeout: 15 * time.Second}, "a")
		g.claim(map[string]Outcome{"a": {State: stateExited}})
		g.act()
		g.does("a", "ack")
		g.does("a", string(runner.Begin("id"))+output)
		g.at(30).act()
		if n := g.is("a", Exited); fmt.Sprint(n.Reason) != want || !n.Output.Truncated {
			t.Errorf("after %q: reason %v, truncated %v", output, n.Reason, n.Output.Truncated)
		}
	}
}

// TestClaimLeft stops an order whose command has ended before. The node keeps its end. If processes
// of the command go on, Stop has to hear that. A daemon that a good command has started is no such one.
func TestClaimLeft(t *testing.T) {
	for note, goesOn := range map[runner.Trailer]bool{{TimedOut: true, Survivors: true}: true, {TimedOut: true, OutputHeld: true}: true, {TimedOut: true}: false, {OutputHeld: true}: false} {
		g := play(t, Config{QueryFor: time.Minute}, "a")
		g.claim(map[string]Outcome{"a": {State: stateExited, ExitCode: 124}})
		g.StartKilling(g.now)
		g.act()
		g.does("a", "ack")
		g.does("a", string(runner.Begin("id"))+string(note.Text("id")))
		g.Exit("a", g.last("a"), 0, nil, g.now)
		if n := g.is("a", Exited); n.MayRun() != goesOn || n.Output.Truncated {
			t.Errorf("%+v: may run %v, truncated %v", note, n.MayRun(), n.Output.Truncated)
		}
	}
}

// TestParseEnd reads texts that somebody else has written.
func TestParseEnd(t *testing.T) {
	for text, want := range map[string]Outcome{
		"": {}, "{": {}, `{"State":"running"}`: {}, `{"State":"exited","ExitCode":7}`: {State: stateExited, ExitCode: 7}, `{"State":"unreachable"}`: {State: stateUnreachable},
	} {
		if got := ParseOutcome([]byte(text)); got != want {
			t.Errorf("%s: %+v, want %+v", text, got, want)
		}
	}
	if end := (Outcome{State: stateKilled, Reason: "x"}); ParseOutcome(end.Marshal()) != end || (Outcome{}).Marshal() != nil {
		t.Error("what is written is read in another way")
	}
}
