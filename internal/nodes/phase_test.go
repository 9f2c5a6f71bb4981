package nodes

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// TestWalk makes random runs on agents whose events, acks and reports may come late, never
// or twice, while sessions end and Consul is away. Each agent knows what it has done.
// Whatever happens, phases follow each other as moves says, and no node may start the
// command twice or have run it if it is said not to.
func TestWalk(t *testing.T) {
	ends := make(map[Phase]int)
	for seed := range uint64(3000) {
		w := newWalk(t, seed)
		for range 100 {
			w.step()
		}
		w.end()
		for _, n := range w.nodes {
			ends[n.Phase]++
		}
		if t.Failed() {
			t.Fatalf("seed %d", seed)
		}
	}
	for _, phase := range []Phase{Running, Exited, Lost, NoResponse, Skipped} {
		if ends[phase] == 0 {
			t.Errorf("no node came to phase %d", phase)
		}
	}
}

// An agent is what one agent does with the events that it hears.
type agent struct {
	heard   []string        // dispatches whose events have reached it and that it may still take
	fenced  map[string]bool // dispatches from which it can't take the job any more
	started int
	taken   string // the dispatch that it took the job from, or asked it
	session int    // in which that was
}

// A walk is a random run.
type walk struct {
	*game
	*rand.Rand
	agents  map[string]*agent
	phase   map[string]Phase
	session int
	number  int
}

func newWalk(t *testing.T, seed uint64) *walk {
	rng := rand.New(rand.NewPCG(seed, 1))
	c := Config{Concurrency: rng.IntN(3), MaxNodes: rng.IntN(5) * rng.IntN(2), MaxFailures: rng.IntN(4)}
	c.Batches = [][]Size{nil, {{1, false}}, {{1, false}, {50, true}}}[rng.IntN(3)]
	c.Gated = c.MaxNodes == 0 && rng.IntN(3) == 0
	if rng.IntN(2) == 0 {
		c.QueryFor = time.Duration(1+rng.IntN(60)) * time.Second
	}
	w := &walk{Rand: rng, agents: make(map[string]*agent), phase: make(map[string]Phase)}
	names := []string{"a", "b", "c", "d"}
	for _, name := range names {
		w.agents[name] = &agent{fenced: make(map[string]bool)}
	}
	w.game = play(t, c, names...)
	return w
}

// step lets something happen, and checks what became of the nodes.
func (w *walk) step() {
	w.now = w.now.Add(time.Duration(w.IntN(1500)) * time.Millisecond)
	name := []string{"a", "b", "c", "d"}[w.IntN(4)]
	a := w.agents[name]
	switch w.IntN(10) {
	case 0, 1, 2:
		w.plan()
	case 3, 4:
		w.hear(name, a)
	case 5:
		if a.taken != "" && a.session == w.session {
			w.Output(name, a.taken, nil, false, w.now)
		}
	case 6:
		if a.taken != "" && a.session == w.session {
			w.Exit(name, a.taken, w.IntN(2), nil, w.now)
		}
	case 7:
		if w.Config.QueryFor > 0 && w.IntN(5) == 0 {
			w.session++
			for _, a := range w.agents {
				a.heard = nil
			}
			w.SessionLost(errors.New("gone"), w.now)
		}
	case 8:
		w.UpdateHealth(Health{Failed: []string{name}[w.IntN(2):]})
	}
	w.check()
}

// hear has an agent take a job that it has heard of, and maybe not say so.
func (w *walk) hear(name string, a *agent) {
	for i, dispatch := range a.heard {
		if a.fenced[dispatch] {
			continue
		}
		a.heard = slices.Delete(a.heard, i, i+1)
		if dispatch[0] == 'o' {
			if a.started++; a.started > 1 {
				w.t.Errorf("%s starts the command twice", name)
			}
		}
		a.taken, a.session = dispatch, w.session
		a.fenced[dispatch] = true // its ack is there
		if w.IntN(4) > 0 {
			w.Ack(name, dispatch, w.now)
		}
		return
	}
}

// plan does what the set wants, as far as Consul does.
func (w *walk) plan() {
	plan := w.Plan(w.now)
	w.check()
	if next := w.BatchAtGate(); next != nil {
		w.PassGate(next)
	}
	for dispatch, names := range plan.Fence {
		var fenced, foreign []string
		for _, name := range names {
			switch a := w.agents[name]; {
			case w.IntN(10) == 0:
				foreign = append(foreign, name)
			case !a.fenced[dispatch]:
				a.fenced[dispatch] = true
				fenced = append(fenced, name)
			}
		}
		w.Fenced(fenced, foreign, w.now)
	}
	fire := func(kind string, names []string, record func(dispatch string)) {
		w.number++
		dispatch := fmt.Sprint(kind, w.number)
		record(dispatch)
		if w.IntN(5) == 0 {
			return // its turn never comes
		}
		for _, name := range w.Pending(dispatch, names) {
			if w.IntN(4) > 0 {
				w.agents[name].heard = append(w.agents[name].heard, dispatch)
			}
		}
		var failed error
		var retry time.Time
		if w.IntN(5) == 0 {
			failed, retry = errors.New("no leader"), w.now.Add(time.Second)
		}
		w.Fired(w.Pending(dispatch, names), w.now, failed, retry)
	}
	for _, q := range plan.Queries {
		var names []string
		for _, n := range q.Nodes {
			names = append(names, n.Name)
		}
		fire("ask", names, func(dispatch string) { w.Queried(dispatch, q.From, q.Nodes) })
	}
	if len(plan.Offer) > 0 {
		fire("offer", plan.Offer, func(dispatch string) { w.Offer(dispatch, plan.Offer) })
	}
}

// check looks at the nodes after each step.
func (w *walk) check() {
	var count [numPhases]int
	for _, n := range w.nodes {
		count[n.Phase]++
		if before := w.phase[n.Name]; before != n.Phase && !w.follows(before, n.Phase) {
			w.t.Errorf("%s went from phase %d to %d", n.Name, before, n.Phase)
		}
		w.phase[n.Name] = n.Phase
		a := w.agents[n.Name]
		mayStart := slices.ContainsFunc(a.heard, func(dispatch string) bool { return dispatch[0] == 'o' && !a.fenced[dispatch] })
		if (n.Phase == NoResponse || n.Phase == Skipped || n.Phase == Waiting) && (a.started > 0 || mayStart) {
			w.t.Errorf("%s is in phase %d, but has run the command %d times, or may run it: %v", n.Name, n.Phase, a.started, mayStart)
		}
	}
	for i, n := range w.nodes[1:] {
		if before := w.nodes[i]; before.Batch < n.Batch && before.Phase <= Running && n.Phase > Waiting && n.Phase <= Running {
			w.t.Errorf("%s is in phase %d before its batch, as %s is in phase %d", n.Name, n.Phase, before.Name, before.Phase)
		}
	}
	if count != w.count {
		w.t.Errorf("counted %v, are %v", w.count, count)
	}
	if have := count[Offered] + count[InDoubt] + count[Running]; w.Config.Concurrency > 0 && have > w.Config.Concurrency {
		w.t.Errorf("%d nodes have the job at once", have)
	}
	if w.Config.MaxNodes > 0 && w.NumAcked()+count[Offered] > w.Config.MaxNodes {
		w.t.Errorf("%d nodes have taken the job, and %d may", w.NumAcked(), count[Offered])
	}
	for news := range w.Reports {
		if news.Kind == Ended && news.Node.Phase <= Running {
			w.t.Errorf("%s has ended, but is in phase %d", news.Node.Name, news.Node.Phase)
		}
	}
}

// follows reports whether a phase may come after another, in one step or two.
func (w *walk) follows(before, after Phase) bool {
	return slices.Contains(transitions[before], after) || slices.ContainsFunc(transitions[before], func(p Phase) bool { return slices.Contains(transitions[p], after) })
}

// end ends the run early. The fences hold.
func (w *walk) end() {
	for dispatch, names := range w.Abort(w.now) {
		var fenced []string
		for _, name := range names {
			if a := w.agents[name]; !a.fenced[dispatch] {
				a.fenced[dispatch] = true
				fenced = append(fenced, name)
			}
		}
		w.Fenced(fenced, nil, w.now)
	}
	w.ResolveSilent(nil, w.now)
	w.check()
	if w.count[Waiting]+w.count[Offered]+w.count[InDoubt] > 0 {
		w.t.Errorf("nodes without an end: %v", w.count)
	}
}
