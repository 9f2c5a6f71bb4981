package rollout

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/nodes"
)

// In these runs, events and acks arrive late or never, and sessions are lost. Whatever
// happens, no node may start the command twice, a node that is reported not to have run it
// must not have, and the limits and the table of transitions must hold.
func TestRandomRunsKeepInvariants(t *testing.T) {
	var finalPhases [len(phaseNames)]int
	for seed := range uint64(3000) {
		r := newRandomRun(t, seed)
		for range 100 {
			r.step()
			r.checkInvariants()
		}
		r.cleanUp()
		if t.Failed() {
			t.Fatalf("the seed was %d", seed)
		}

		for _, n := range r.set.All() {
			finalPhases[n.Phase]++
		}
	}

	wantPhases := []nodes.Phase{nodes.Running, nodes.Exited, nodes.Lost, nodes.NoResponse, nodes.Skipped}
	for _, phase := range wantPhases {
		if finalPhases[phase] == 0 {
			t.Errorf("no node ended as %s, so the runs do not cover that phase", phaseNames[phase])
		}
	}
}

// A fakeAgent knows what one agent has really done.
type fakeAgent struct {
	received  []string        // dispatches whose event it has received and not acted on
	ackLocked map[string]bool // dispatches in which a fence or its own ack holds the key
	starts    int             // how often it has started the command
	dispatch  string          // of the last job that it ran
	session   int             // of that job
}

// fence locks the agent out of a dispatch. It returns false if the ack is already locked.
func (a *fakeAgent) fence(dispatch string) bool {
	if a.ackLocked[dispatch] {
		return false
	}
	a.ackLocked[dispatch] = true
	return true
}

// mayStart reports whether the agent has received an offer that it can still act on.
func (a *fakeAgent) mayStart() bool {
	return slices.ContainsFunc(a.received, func(dispatch string) bool {
		return isOffer(dispatch) && !a.ackLocked[dispatch]
	})
}

func isOffer(dispatch string) bool {
	return strings.HasPrefix(dispatch, "offer")
}

var randomRunNodes = []string{"a", "b", "c", "d"}

// A randomRun is a run with a random configuration, to which random things happen.
type randomRun struct {
	*fakeRun
	rng        *rand.Rand
	agents     map[string]*fakeAgent
	session    int // how many sessions were lost
	dispatches int // how many there have been
}

func newRandomRun(t *testing.T, seed uint64) *randomRun {
	rng := rand.New(rand.NewPCG(seed, 1))
	batchChoices := [][]Size{nil, {{N: 1}}, {{N: 1}, {N: 50, Percent: true}}}

	c := options{
		Concurrency: rng.IntN(3),
		MaxNodes:    rng.IntN(5) * rng.IntN(2),
		MaxFailures: rng.IntN(4),
		Batches:     batchChoices[rng.IntN(len(batchChoices))],
	}
	c.Gated = c.MaxNodes == 0 && rng.IntN(3) == 0
	if rng.IntN(2) == 0 {
		c.QueryFor = time.Duration(1+rng.IntN(60)) * time.Second
	}

	r := &randomRun{
		fakeRun: newRun(t, c, randomRunNodes...),
		rng:     rng,
		agents:  make(map[string]*fakeAgent),
	}
	for _, name := range randomRunNodes {
		r.agents[name] = &fakeAgent{ackLocked: make(map[string]bool)}
	}
	return r
}

// oneIn returns true with a probability of 1/n.
func (r *randomRun) oneIn(n int) bool {
	return r.rng.IntN(n) == 0
}

// step advances the clock, and lets one random thing happen.
func (r *randomRun) step() {
	r.now = r.now.Add(time.Duration(r.rng.IntN(1500)) * time.Millisecond)
	name := randomRunNodes[r.rng.IntN(len(randomRunNodes))]
	agent := r.agents[name]
	canWrite := agent.dispatch != "" && agent.session == r.session

	switch r.rng.IntN(10) {
	case 0, 1, 2:
		r.reconcileUnreliably()
	case 3, 4:
		r.runJob(name)
	case 5:
		if canWrite {
			r.set.Output(name, agent.dispatch, nil, false, r.now)
		}
	case 6:
		if canWrite {
			r.set.Exit(name, agent.dispatch, r.rng.IntN(2), nil, r.now)
		}
	case 7:
		if r.options.QueryFor > 0 && r.oneIn(5) {
			r.loseSession()
		}
	case 8:
		var result nodes.LookupResult
		if r.oneIn(2) {
			result.Failed = []string{name}
		}
		r.set.LookedUp(result)
	}
}

func (r *randomRun) loseSession() {
	r.session++
	for _, agent := range r.agents {
		agent.received = nil
	}
	r.SessionReplaced(errSessionGone, r.now)
}

// runJob has an agent act on an event that it has received. The run may miss its ack.
func (r *randomRun) runJob(name string) {
	agent := r.agents[name]
	i := slices.IndexFunc(agent.received, func(dispatch string) bool { return !agent.ackLocked[dispatch] })
	if i < 0 {
		return
	}

	dispatch := agent.received[i]
	agent.received = slices.Delete(agent.received, i, i+1)
	agent.ackLocked[dispatch] = true
	agent.dispatch = dispatch
	agent.session = r.session

	if isOffer(dispatch) {
		agent.starts++
		if agent.starts > 1 {
			r.t.Errorf("%s has started the command twice", name)
		}
	}
	if !r.oneIn(4) {
		r.set.Ack(name, dispatch, r.now)
	}
}

// reconcileUnreliably advances the set and does its work, with faults.
func (r *randomRun) reconcileUnreliably() {
	work := r.advance(r.now)
	r.checkInvariants()
	if batch := r.BatchAtGate(); batch != nil {
		r.AdmitBatch(batch)
	}

	for dispatch, names := range work.Fence {
		var fenced, foreign []string
		for _, name := range names {
			if r.oneIn(10) {
				foreign = append(foreign, name)
			} else if r.agents[name].fence(dispatch) {
				fenced = append(fenced, name)
			}
		}
		r.set.Fenced(fenced, foreign, r.now)
	}

	for _, q := range work.Queries {
		dispatch := r.newDispatch("query")
		r.set.Queried(dispatch, q.From, q.Nodes)
		r.fireUnreliably(dispatch, namesIn(q))
	}
	if len(work.Offer) > 0 {
		dispatch := r.newDispatch("offer")
		r.set.Offer(dispatch, work.Offer)
		r.fireUnreliably(dispatch, work.Offer)
	}
}

func (r *randomRun) newDispatch(kind string) string {
	r.dispatches++
	return fmt.Sprint(kind, r.dispatches)
}

// fireUnreliably fires the event of a dispatch. The event may stay queued forever, miss
// some agents, or not be confirmed.
func (r *randomRun) fireUnreliably(dispatch string, names []string) {
	if r.oneIn(5) {
		return
	}

	pending := r.set.Pending(dispatch, names)
	for _, name := range pending {
		if !r.oneIn(4) {
			r.agents[name].received = append(r.agents[name].received, dispatch)
		}
	}

	if r.oneIn(5) {
		r.set.Fired(pending, r.now, errNoLeader, r.now.Add(time.Second))
	} else {
		r.set.Fired(pending, r.now, nil, time.Time{})
	}
}

// cleanUp ends the run early, with fences that succeed, and checks the result.
func (r *randomRun) cleanUp() {
	for dispatch, names := range r.BeginCleanUp(r.now) {
		var fenced []string
		for _, name := range names {
			if r.agents[name].fence(dispatch) {
				fenced = append(fenced, name)
			}
		}
		r.set.Fenced(fenced, nil, r.now)
	}
	r.set.ResolveOffers(nil, r.now)

	r.checkInvariants()
	undecided := r.set.Count(nodes.Waiting) + r.set.Count(nodes.Offered) + r.set.Count(nodes.InDoubt)
	wantEqual(r.t, "undecided nodes after the clean-up", undecided, 0)
}

func (r *randomRun) checkInvariants() {
	var count [len(phaseNames)]int
	for _, n := range r.set.All() {
		count[n.Phase]++
		r.checkNode(n)
	}
	for phase, want := range count {
		if got := r.set.Count(nodes.Phase(phase)); got != want {
			r.t.Errorf("%d nodes count as %s, want %d", got, phaseNames[phase], want)
		}
	}

	r.checkLimits()

	for report := range r.set.Reports {
		if n := report.Node; report.Kind == nodes.Ended && n.Phase <= nodes.Running {
			r.t.Errorf("%s is reported as ended, but is %s", n.Name, phaseNames[n.Phase])
		}
	}
}

func (r *randomRun) checkNode(n *nodes.Node) {
	agent := r.agents[n.Name]
	claimsNotRun := n.Phase == nodes.NoResponse || n.Phase == nodes.Skipped || n.Phase == nodes.Waiting
	if claimsNotRun && (agent.starts > 0 || agent.mayStart()) {
		r.t.Errorf("%s is %s, but has started the command (%d times) or still may (%v)",
			n.Name, phaseNames[n.Phase], agent.starts, agent.mayStart())
	}
}

func (r *randomRun) checkLimits() {
	for n := range r.members.all {
		isInFlight := n.Phase == nodes.Offered || n.Phase == nodes.InDoubt || n.Phase == nodes.Running
		if isInFlight && r.needsAdmission() && !n.admitted {
			r.t.Errorf("%s is %s, but its batch has not begun", n.Name, phaseNames[n.Phase])
		}
	}
	_, next := r.decide()
	if next.batch != nil && r.set.NumInFlight() > 0 {
		r.t.Errorf("a batch is due while %d nodes have the job", r.set.NumInFlight())
	}

	inFlight := r.set.Count(nodes.Offered) + r.set.Count(nodes.InDoubt) + r.set.Count(nodes.Running)
	if limit := r.options.Concurrency; limit > 0 && inFlight > limit {
		r.t.Errorf("%d nodes have the job at once, want at most %d", inFlight, limit)
	}

	reached := r.set.NumAcked() + r.set.Count(nodes.Offered)
	if limit := r.options.MaxNodes; limit > 0 && reached > limit {
		r.t.Errorf("%d nodes have the job or an offer, want at most %d", reached, limit)
	}
}
