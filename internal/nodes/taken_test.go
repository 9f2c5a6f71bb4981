package nodes

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

// claim has nodes that have taken the command, and how they have ended.
func (g *game) claim(taken map[string]End, down ...string) {
	dead := make(map[string]bool)
	for _, name := range down {
		dead[name] = true
	}
	g.Claim(func(name string) (End, bool) { end, ok := taken[name]; return end, ok }, dead, g.now)
}

// TestClaimFailures goes on with an order in which a node has failed. That counts before its
// output has come, and once.
func TestClaimFailures(t *testing.T) {
	for most, want := range map[int]int{1: 0, 2: 1} {
		g := play(t, Config{MaxFailures: most, Patience: time.Minute}, "a", "b")
		for range 2 {
			g.claim(map[string]End{"a": {State: exited, ExitCode: 3}})
		}
		offered, asked := g.act()
		if len(offered) != want || !slices.Equal(asked, []string{"a"}) {
			t.Errorf("up to %d failures: offered to %q, asked %q", most, offered, asked)
		}
	}
}

// TestClaimDown goes on with an order whose nodes are down or can't be asked. What they have
// reported before counts.
func TestClaimDown(t *testing.T) {
	g := play(t, Config{Patience: time.Minute, Concurrency: 1}, "long", "ended", "lost", "runs", "new")
	g.claim(map[string]End{
		"long": {State: exited, ExitCode: 3}, "ended": {State: killed}, "lost": {State: outOfReach}, "runs": {}, "gone": {State: forgotten},
	}, "ended", "lost", "runs")
	g.act()
	for name, phase := range map[string]Phase{"long": Exited, "ended": Killed, "lost": Lost, "runs": Running, "new": Waiting} {
		g.is(name, phase)
	}
	if n := g.Node("long"); n.ExitCode != 3 || !n.Truncated {
		t.Errorf("exit %d, truncated %v", n.ExitCode, n.Truncated)
	}
	g.at(61).act()
	g.is("runs", Lost)
}

// TestClaimCut has a node go away while it repeats its output. What has come is not all, and the end
// says so.
func TestClaimCut(t *testing.T) {
	for output, want := range map[string]string{"": "<nil>", "half": "output is missing at the end"} {
		g := play(t, Config{Patience: time.Minute, AckTimeout: 5 * time.Second, LostTimeout: 15 * time.Second}, "a")
		g.claim(map[string]End{"a": {State: exited}})
		g.act()
		g.does("a", "ack")
		g.does("a", string(runner.Begin("id"))+output)
		g.at(30).act()
		if n := g.is("a", Exited); fmt.Sprint(n.Reason) != want || !n.Truncated {
			t.Errorf("after %q: reason %v, truncated %v", output, n.Reason, n.Truncated)
		}
	}
}

// TestClaimBatches makes batches of nodes of which some have taken the command. A gate is asked
// about the others of their batch.
func TestClaimBatches(t *testing.T) {
	g := play(t, Config{Gated: true, Batches: []Size{{1, false}, {2, false}}, Patience: time.Minute}, "a", "b", "c", "d")
	g.claim(map[string]End{"a": {State: exited}, "b": {State: exited}}, "a", "b")
	g.act()
	if next, before := g.Gate(), len(g.Before()); !slices.Equal(next, []string{"c"}) || before != 2 {
		t.Errorf("the gate is asked about %q after %d nodes", next, before)
	}
}

// TestParseEnd reads texts that somebody else has written.
func TestParseEnd(t *testing.T) {
	for text, want := range map[string]End{
		"": {}, "{": {}, `{"State":"running"}`: {}, `{"State":"exited","ExitCode":7}`: {State: exited, ExitCode: 7}, `{"State":"out of reach"}`: {State: outOfReach},
	} {
		if got := ParseEnd([]byte(text)); got != want {
			t.Errorf("%s: %+v, want %+v", text, got, want)
		}
	}
	if end := (End{State: killed, Reason: "x"}); ParseEnd(end.Marshal()) != end || (End{}).Marshal() != nil {
		t.Error("what is written is read in another way")
	}
}
