package nodes

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

// A game is a run whose clock and agents are the test's.
type game struct {
	*Set
	t     testing.TB
	start time.Time
	now   time.Time
	sees  Health // what the catalog says
}

// play begins a run on nodes, or on nodes that are not known. A kept one has a runner.
func play(t testing.TB, c Config, names ...string) *game {
	t.Helper()
	c.Heartbeat, c.AckTimeout = 2*time.Second, 5*time.Second
	if c.LostTimeout == 0 {
		c.LostTimeout = 15 * time.Second
	}
	if c.QueryFor > 0 {
		c.Mark = runner.Mark("id")
	}
	c.CanName = func(name string) bool { return !strings.HasPrefix(name, "long") }
	c.CanQuery, c.Date = c.CanName, time.Now
	now := time.Now()
	g := &game{Set: New(c), t: t, start: now, now: now}
	if names != nil {
		g.Expect(names, true)
	}
	return g
}

// at sets the clock.
func (g *game) at(seconds float64) *game {
	g.now = g.start.Add(time.Duration(seconds * float64(time.Second)))
	return g
}

// act does what a plan says, as a run does: all events go out, and all fences hold. It
// returns the nodes that were offered the job and those that were asked.
func (g *game) act() (offered, asked []string) {
	for fenced := false; ; fenced = true {
		plan := g.Plan(g.now)
		if len(plan.Fence) > 0 && !fenced {
			for _, names := range plan.Fence {
				g.Fenced(names, nil, g.now)
			}
			continue
		}
		for _, q := range plan.Queries {
			dispatch := g.dispatch("ask")
			g.Queried(dispatch, q.From, q.Nodes)
			for _, n := range q.Nodes {
				asked = append(asked, n.Name)
			}
			g.Fired(asked, g.now, nil, time.Time{})
		}
		if plan.LookUp {
			g.UpdateHealth(g.sees)
		}
		if plan.Broadcast || len(plan.Offer) > 0 {
			dispatch := g.dispatch("offer")
			g.Offer(dispatch, plan.Offer)
			g.Fired(g.Pending(dispatch, plan.Offer), g.now, nil, time.Time{})
		}
		return plan.Offer, asked
	}
}

// dispatch returns a name that no other dispatch has.
func (g *game) dispatch(kind string) string { return kind + g.now.Sub(g.start).String() }

// last returns the dispatch that a node answers.
func (g *game) last(name string) string {
	n := g.byName[name]
	switch {
	case n == nil:
		return ""
	case len(n.Output.streams) > 0:
		return n.Output.streams[len(n.Output.streams)-1].dispatch
	}
	return n.launch.offer.dispatch
}

// does plays what a node does: "ack", "exit", "fail", "beat", "lose" or output.
func (g *game) does(name, what string) (news bool) {
	g.t.Helper()
	switch of := g.last(name); what {
	case "ack":
		news = g.Ack(name, of, g.now)
		if n := g.byName[name]; g.Config.Mark != nil && news && !n.Output.streams[len(n.Output.streams)-1].isQuery {
			g.Output(name, of, runner.Begin("id"), false, g.now)
		}
		return news
	case "exit":
		return g.Exit(name, of, 0, nil, g.now)
	case "fail":
		return g.Exit(name, of, 1, nil, g.now)
	case "lose":
		return g.Exit(name, of, 0, errors.New("gone"), g.now)
	case "beat":
		return g.Output(name, of, nil, false, g.now)
	default:
		news = g.Output(name, of, []byte(what), false, g.now)
		if _, from := g.findStream(name, of); from != nil && len(from.filter.held) > 0 { // the job ends after its note
			g.Exit(name, of, 0, nil, g.now)
		}
		return news
	}
}

// is checks the phase of a node.
func (g *game) is(name string, want Phase) *Node {
	g.t.Helper()
	n := g.byName[name]
	if n == nil || n.Phase != want {
		g.t.Errorf("after %v %s is %+v, want phase %d", g.now.Sub(g.start), name, n, want)
	}
	return n
}

// TestNames has agents that spell their nodes' names in another way than the catalog.
func TestNames(t *testing.T) {
	g := play(t, Config{}, "web-1", "web-2", "a//b", "..", "c/../web-1")
	for name, want := range map[string]bool{"web-1": false, "a//b": false, "..": true, "c/../web-1": true} {
		if got := g.byName[name].launch.unfenceable; got != want {
			t.Errorf("%q can't be fenced: %v, want %v", name, got, want)
		}
	}
	for name, want := range map[string]string{"web-1": "web-1", "Web-1": "web-1", "WEB-2": "web-2", "web-3": "web-3", "a/b": "a//b"} {
		for range 2 {
			if got := g.resolveName(name); got != want {
				t.Errorf("%q means %q, want %q", name, got, want)
			}
		}
	}
}

// TestEndCommands ends the commands of nodes that run, or may: one is ended, one has
// exited by itself, one does not answer, one has not started the command yet, and one has
// forgotten that it did.
func TestEndCommands(t *testing.T) {
	g := play(t, Config{Mark: runner.Mark("id"), QueryFor: time.Minute, Concurrency: 6}, "ended", "exits", "silent", "slow", "forgets", "lost", "waits")
	g.act()
	for _, name := range []string{"ended", "exits", "silent", "forgets"} {
		g.does(name, "ack")
	}
	g.Ack("slow", g.last("slow"), g.now)
	g.SessionLost(errors.New("gone"), g.now)
	g.StartKilling(g.now)
	g.act()
	g.is("waits", Skipped)
	for name, note := range map[string]runner.Trailer{"ended": {Status: 143, Killed: true, Length: 9}, "exits": {Status: 3}, "slow": {NeverStarted: true}, "forgets": {NeverStarted: true}} {
		n := g.byName[name]
		g.Ack(name, n.query.dispatch, g.now)
		g.does(name, string(runner.Begin("id"))+string(note.Text("id")))
	}
	if n := g.is("ended", Killed); !n.Output.Truncated { // its output was on the way
		t.Error("its output is not truncated")
	}
	if n := g.is("slow", Killed); n.Output.Truncated {
		t.Error("the output of a node that has not started is truncated")
	}
	if n := g.is("forgets", Lost); !errors.Is(n.Reason, errForgotten) || n.MayRun() {
		t.Errorf("reason %v", n.Reason)
	}
	if n := g.is("exits", Exited); n.ExitCode != 3 {
		t.Errorf("exit status %d, want 3", n.ExitCode)
	}
	for second := range 10 {
		g.at(float64(second + 1)).act()
	}
	if n := g.is("silent", Running); n.Reason == nil || !n.MayRun() {
		t.Errorf("reason %v", n.Reason)
	}
	if g.is("lost", Lost); !g.Done(g.now) {
		t.Error("the run goes on")
	}
}
