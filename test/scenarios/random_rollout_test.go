package scenarios

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/test/testutil"
)

// Callers with different selections and limits share an ID, while commands fail, nodes
// leave and return, callers die, requests are delayed, and somebody calls Stop. Whatever
// happens, these rules hold:
//
//   - No node starts the command twice.
//   - No call starts a node once its own failure limit is reached.
//   - No call starts a node once its own WithMaxNodes is reached.
//   - No node starts after Stop has returned nil.
//   - If a call is Done and not Retryable, repeating it brings nothing new.
//
// The checks go by what the nodes do, and not by what the calls report. TestSoak does the
// same with new seeds.
func TestRandomRolloutsKeepTheirLimits(t *testing.T) {
	for seed := range uint64(64) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			runRandomRollout(t, seed)
		})
	}
}

// A rolloutPlan is generated completely before it runs, so that its seed repeats it.
type rolloutPlan struct {
	nodes   []rolloutNode
	callers []rolloutCaller // they run concurrently, and during the faults
	faults  []timedFault

	// lateCallers run one after the other when all faults are over. Each calls twice.
	lateCallers []rolloutCaller

	stop plannedStop
}

// A plannedStop is a call of Stop. A request of another call triggers it, and is held up
// meanwhile. So Stop can fall between any read of that call and its next write.
type plannedStop struct {
	atTransaction int           // the number of the request, from 1; 0 means never
	holdUp        time.Duration // of that request
	latency       time.Duration // of each request of Stop
}

// An ending is how the command ends on a node. All but the first are failures.
type ending int

const (
	endsWithSuccess ending = iota
	endsWithError          // it exits with 1
	endsAndLeaves          // it exits with 1, and the node leaves the catalog a bit later
	endsByLeaving          // the node leaves permanently, before it has reported a status
	endsByRebooting        // the node forgets the command
)

// A rolloutNode is a node of a rolloutPlan.
type rolloutNode struct {
	name   string
	agent  []exectest.NodeOption
	takes  time.Duration // how long its command runs
	ending ending
}

// A rolloutCaller is one call of a rolloutPlan. Zero values mean that an option is not given.
type rolloutCaller struct {
	selection   options
	batches     []int
	concurrency int
	maxFailures int
	maxNodes    int

	hasGate       bool
	gateTakes     time.Duration
	gateRefusesAt int // the number of the batch that the gate refuses, from 1

	startAfter    time.Duration
	diesAtRequest int // neither this request nor a later one reaches Consul
}

// failureLimit returns the limit that applies to the call, or 0 if there is none.
func (c rolloutCaller) failureLimit() int {
	if c.maxFailures == 0 && c.batches != nil {
		return 1
	}
	return c.maxFailures
}

// width returns on how many of total nodes the call may run the command at once, given a
// number of successes.
func (c rolloutCaller) width(total, successes int) int {
	width := total
	for _, size := range c.batches {
		width = size
		if successes < size {
			break
		}
		successes -= size
	}

	if c.concurrency > 0 {
		return min(width, c.concurrency)
	}
	return width
}

// options returns the options of the call, except for its token.
func (c rolloutCaller) options() options {
	opts := options{withID, consulexec.WithRecovery(2 * time.Minute)}
	opts = append(opts, c.selection...)

	if c.batches != nil {
		var sizes []string
		for _, size := range c.batches {
			sizes = append(sizes, fmt.Sprint(size))
		}
		opts = append(opts, consulexec.WithBatches(sizes...))
	}
	if c.concurrency > 0 {
		opts = append(opts, consulexec.WithConcurrency(c.concurrency))
	}
	if c.maxFailures > 0 {
		opts = append(opts, consulexec.WithMaxFailures(c.maxFailures))
	}
	if c.maxNodes > 0 {
		opts = append(opts, consulexec.WithMaxNodes(c.maxNodes))
	}
	if c.hasGate {
		opts = append(opts, consulexec.WithGate(c.newGate()))
	}
	return opts
}

// newGate returns the gate of one call.
func (c rolloutCaller) newGate() func(context.Context, []string, *consulexec.Result) error {
	batches := 0
	return func(context.Context, []string, *consulexec.Result) error {
		time.Sleep(c.gateTakes)
		batches++
		if batches == c.gateRefusesAt {
			return errors.New("refused by the test")
		}
		return nil
	}
}

// generateRollout returns the plan of a seed.
func generateRollout(seed uint64) rolloutPlan {
	g := &generator{rand: rand.New(rand.NewPCG(seed, 1))}

	// The first node holds the sessions, so nothing happens to it.
	plan := rolloutPlan{nodes: []rolloutNode{{name: "server", agent: g.rolloutAgent()}}}
	names := []string{"server"}
	failsOnOneIn := pick(g, []int{1, 2, 4})
	for i := range 3 + g.rand.IntN(5) {
		n := g.rolloutNode(fmt.Sprint("n", i), failsOnOneIn)
		plan.nodes = append(plan.nodes, n)
		names = append(names, n.name)
	}

	// A call without WithMaxNodes soon exceeds the limits of the others, so in some plans all
	// calls have it.
	usesMaxNodes := g.oneIn(4)
	for range 1 + g.rand.IntN(4) {
		caller := g.rolloutCaller(names, usesMaxNodes)
		caller.startAfter = g.upTo(time.Minute)
		if g.oneIn(2) {
			caller.diesAtRequest = 1 + g.rand.IntN(40)
		}
		plan.callers = append(plan.callers, caller)
	}
	for range 2 {
		plan.lateCallers = append(plan.lateCallers, g.rolloutCaller(names, usesMaxNodes))
	}

	for range g.rand.IntN(4) {
		plan.faults = append(plan.faults, g.nodeFault(pick(g, plan.nodes[1:])))
	}
	for range g.rand.IntN(4) {
		plan.faults = append(plan.faults, g.requestFault())
	}

	// A node that remembers the run refuses a second start by itself, which would hide a mistake
	// of the caller. After a reboot, only the record protects it.
	if g.oneIn(3) {
		rebootClients := func(c *cluster) {
			for _, name := range names[1:] {
				c.Reboot(name)
			}
		}
		plan.faults = append(plan.faults, timedFault{after: g.upTo(4 * time.Minute), do: rebootClients})
	}

	if g.oneIn(3) {
		plan.stop = plannedStop{
			atTransaction: 1 + g.rand.IntN(pick(g, []int{5, 30})),
			holdUp:        g.upTo(3 * time.Second),
			latency:       g.upTo(500 * time.Millisecond),
		}
	}
	return plan
}

func (g *generator) rolloutAgent() []exectest.NodeOption {
	// With some delay, the clock orders a start after all that has led to its event.
	ackAfter := 100*time.Millisecond + max(0, g.upTo(6*time.Second)-3*time.Second)
	missedEvents := pick(g, []int{0, 0, 0, 0, 1, 4})
	return []exectest.NodeOption{exectest.AckAfter(ackAfter), exectest.MissEvents(missedEvents)}
}

func (g *generator) rolloutNode(name string, failsOnOneIn int) rolloutNode {
	n := rolloutNode{name: name, agent: g.rolloutAgent(), takes: g.upTo(15 * time.Second)}
	if g.oneIn(failsOnOneIn) {
		n.ending = pick(g, []ending{endsWithError, endsAndLeaves, endsByLeaving, endsByRebooting})
	}
	if g.oneIn(8) {
		n.agent = append(n.agent, down)
	}
	return n
}

func (g *generator) rolloutCaller(names []string, usesMaxNodes bool) rolloutCaller {
	caller := rolloutCaller{selection: g.selection(names), maxFailures: pick(g, []int{0, 1, 1, 2, 3})}
	if g.oneIn(3) {
		caller.concurrency = 1 + g.rand.IntN(2)
	}
	if usesMaxNodes || g.oneIn(10) {
		caller.maxNodes = 1 + g.rand.IntN(3)
		return caller // the option goes with neither batches nor a gate
	}

	if !g.oneIn(3) {
		caller.batches = pick(g, [][]int{{1}, {2}, {1, 2}, {1, 100}, {2, 100}})
	}
	mayHaveGate := caller.batches != nil || caller.concurrency == 0
	if mayHaveGate && g.oneIn(2) {
		caller.hasGate = true
		caller.gateTakes = g.upTo(30 * time.Second)
		caller.gateRefusesAt = pick(g, []int{0, 0, 0, 1, 1, 2})
	}
	return caller
}

// selection returns options that select some of the nodes, or all.
func (g *generator) selection(names []string) options {
	some := []string{pick(g, names), pick(g, names), pick(g, names)}
	return pick(g, []options{
		nil,
		nil,
		{consulexec.WithoutDown()},
		{consulexec.WithoutNodes(some[0])},
		{consulexec.WithNodes(some...)},
		{consulexec.WithNodes(some...), consulexec.WithoutDiscovery()},
		{consulexec.WithNodeRegexp("^(" + strings.Join(some, "|") + ")$")},
	})
}

// nodeFault returns a fault that makes a node go away or come back.
func (g *generator) nodeFault(n rolloutNode) timedFault {
	lasts := g.upTo(2 * time.Minute)
	faults := []func(*cluster){
		func(c *cluster) { c.Leave(n.name) },
		func(c *cluster) { c.Kill(n.name) },
	}

	// A node that came back could report a success, but its ending counts as a failure.
	if n.ending != endsByLeaving {
		leaveAndReturn := func(c *cluster) {
			c.Leave(n.name)
			time.AfterFunc(lasts, func() { c.Start(n.name) })
		}
		faults = append(faults,
			leaveAndReturn,
			leaveAndReturn,
			func(c *cluster) { c.killFor(lasts, n.name) },
			func(c *cluster) { c.Start(n.name) },
			func(c *cluster) { c.Reboot(n.name) },
		)
	}
	return timedFault{after: g.upTo(90 * time.Second), do: pick(g, faults)}
}

// requestFault returns a fault between the callers and Consul.
func (g *generator) requestFault() timedFault {
	lasts := g.upTo(30 * time.Second)
	delay := g.upTo(8 * time.Second)
	writes := pick(g, []matcher{transactions, eventFires, kvWrites, sessionDestroys})

	slowDown := func(c *cluster) {
		remove := c.Fault(exectest.Fault{Delay: delay / 4})
		time.AfterFunc(lasts, remove)
	}
	faults := []func(*cluster){
		slowDown,
		failingFor(lasts, writes, executeLate(delay)),
		failingFor(lasts, writes, drop),
		(*cluster).destroySessions,
	}
	return timedFault{after: g.upTo(90 * time.Second), do: pick(g, faults)}
}

// executeLate returns an action that fails a request at once, but has the cluster execute it
// after a delay. By then the caller has moved on.
func executeLate(delay time.Duration) exectest.Action {
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		late := r.Clone(context.WithoutCancel(r.Context()))
		late.Body = io.NopCloser(bytes.NewReader(peekBody(r)))
		time.AfterFunc(delay, func() {
			defer func() { _ = recover() }() // another fault may lose the answer, by a panic
			executeUnanswered(late, next)
		})
		rpcEOF(w, r, next)
	}
}

// A rollout is a rolloutPlan while it runs.
type rollout struct {
	plan    rolloutPlan
	cluster *cluster

	mu        sync.Mutex               // guards the fields below
	callers   map[string]rolloutCaller // by token
	starts    []commandStart
	isStopped bool // Stop has returned nil
}

// A commandStart says that a node has started the command.
type commandStart struct {
	node   string
	token  string // of the call that has offered it
	fails  bool
	endsAt time.Time
}

// runRandomRollout runs the plan of a seed, and checks it.
func runRandomRollout(t *testing.T, seed uint64) {
	r := &rollout{plan: generateRollout(seed), callers: make(map[string]rolloutCaller)}
	var nodes []nodeSpec
	for _, n := range r.plan.nodes {
		nodes = append(nodes, node(n.name, r.command(n), n.agent...))
	}

	withCluster(t, nodes, func(_ *testing.T, c *cluster) {
		c.concurrentCallers = true
		r.cluster = c
		for _, fault := range r.plan.faults {
			time.AfterFunc(fault.after, func() { fault.do(c) })
		}

		r.runCallers()
		time.Sleep(5 * time.Minute) // the faults end, and sessions that were left expire

		for i, caller := range r.plan.lateCallers {
			r.checkRepetition(fmt.Sprint("late-", i), caller)
		}
	})
}

// command returns the command of a node. It checks that the node may start.
func (r *rollout) command(n rolloutNode) exectest.Handler {
	return func(ctx context.Context, j *exectest.Job) int {
		r.checkStart(commandStart{
			node:   n.name,
			token:  r.tokenOf(j.Session),
			fails:  n.ending != endsWithSuccess,
			endsAt: time.Now().Add(n.takes),
		})
		sleeps(n.takes)(ctx, j)

		switch n.ending {
		case endsWithError:
			return 1
		case endsAndLeaves:
			time.AfterFunc(time.Second, func() { r.cluster.Leave(n.name) })
			return 1
		case endsByLeaving:
			r.cluster.Leave(n.name)
		case endsByRebooting:
			r.cluster.Reboot(n.name)
		case endsWithSuccess:
		}
		return 0
	}
}

// tokenOf returns the token of the call whose events have named a session.
func (r *rollout) tokenOf(session string) string {
	for _, req := range r.cluster.Requests() {
		if strings.HasPrefix(req.Path, "/v1/event/fire/") && bytes.Contains(req.Body, []byte(session)) {
			return req.Token
		}
	}
	r.cluster.t.Errorf("a node runs a job of the session %s, but no event has named that", session)
	return ""
}

// checkStart records that a node starts the command, and checks that no rule forbids it.
func (r *rollout) checkStart(start commandStart) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if rule := r.brokenRule(start); rule != "" {
		r.cluster.t.Errorf("%s has started the command on %s, although %s"+
			"\nearlier starts: %+v\nthe call: %+v",
			start.token, start.node, rule, r.starts, r.callers[start.token])
	}
	r.starts = append(r.starts, start)
}

// brokenRule returns why a node must not start now, or "" if it may. The caller holds r.mu.
func (r *rollout) brokenRule(start commandStart) string {
	// A command that is going to fail counts at once, and a success only when it has ended.
	var successes, ownFailures, otherFailures int
	for _, earlier := range r.starts {
		switch {
		case earlier.node == start.node:
			return "that node has run it before"
		case !earlier.fails:
			if !earlier.endsAt.After(time.Now()) {
				successes++
			}
		case earlier.token == start.token:
			ownFailures++
		default:
			otherFailures++
		}
	}

	caller := r.callers[start.token]
	if r.isStopped {
		return "Stop has returned nil"
	}
	if caller.maxNodes > 0 && len(r.starts) >= caller.maxNodes {
		return "its WithMaxNodes is reached"
	}

	limit := caller.failureLimit()
	if limit == 0 {
		return ""
	}

	// The nodes of other calls are in the record, and count unless they report a success.
	if otherFailures >= limit {
		return "other calls have reached its failure limit"
	}

	// The call need not know yet how the nodes end that it runs together with this one.
	unknown := caller.width(len(r.plan.nodes), successes) - 1
	if otherFailures+ownFailures-unknown >= limit {
		return "its failure limit is reached"
	}
	return ""
}

// runCallers makes the concurrent calls and calls Stop, each at its time, and waits for them.
func (r *rollout) runCallers() {
	var calls sync.WaitGroup
	for i, caller := range r.plan.callers {
		calls.Go(func() {
			time.Sleep(caller.startAfter)
			r.call(fmt.Sprint("caller-", i), caller)
		})
	}

	var requests atomic.Int32
	isDue := func(req *http.Request) bool {
		return transactions(req) && int(requests.Add(1)) == r.plan.stop.atTransaction
	}
	remove := r.cluster.Fault(exectest.Fault{
		Match: isDue,
		Do: func(w http.ResponseWriter, req *http.Request, next http.Handler) {
			calls.Go(r.stop)
			time.Sleep(r.plan.stop.holdUp)
			next.ServeHTTP(w, req)
		},
	})
	defer remove()
	calls.Wait()
}

// stop calls Stop. If that succeeds, no command may run, now or later.
func (r *rollout) stop() {
	c := r.cluster
	c.Fault(exectest.Fault{Match: fromToken(runToken), Delay: r.plan.stop.latency})
	if _, err := c.stop(); err != nil {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.isStopped = true
	for _, name := range c.names {
		if c.isRunning(name) {
			c.t.Errorf("Stop has returned nil, but the command is running on %s", name)
		}
	}
}

// call makes the call of one caller. token tells its requests from those of the others.
func (r *rollout) call(token string, caller rolloutCaller) *consulexec.Result {
	c := r.cluster
	r.mu.Lock()
	r.callers[token] = caller
	r.mu.Unlock()

	// This is much longer than any call needs, and shorter than the ID's TTL.
	errHangs := errors.New("the call hangs")
	ctx, cancel := context.WithTimeoutCause(c.t.Context(), 30*time.Minute, errHangs)
	defer cancel()

	if caller.diesAtRequest > 0 {
		var requests atomic.Int32
		isDead := func(req *http.Request) bool {
			return fromToken(token)(req) && int(requests.Add(1)) >= caller.diesAtRequest
		}
		die := func(w http.ResponseWriter, req *http.Request, next http.Handler) {
			cancel()
			refuse(w, req, next)
		}
		c.Fault(exectest.Fault{Match: isDead, Do: die})
	}

	rec := c.newRecorder()
	result, err := rec.New("x", append(caller.options(), consulexec.WithToken(token))...).Run(ctx)
	if errors.Is(err, errHangs) {
		c.t.Errorf("%s has not ended by itself: %v", token, err)
	}
	rec.CheckCalls(result)
	rec.CheckResult(result)
	c.checkTruthful(result)
	return result
}

// checkRepetition makes a call. If its result says that there is no point in repeating it,
// checkRepetition checks that this is true.
func (r *rollout) checkRepetition(token string, caller rolloutCaller) {
	c := r.cluster
	first := r.call(token, caller)
	if !first.Done || first.Retryable {
		return
	}

	starts := c.timesRun(c.names...)
	second := r.call(token+"-again", caller)

	nothingRan := starts == 0 // then Replayed is always false
	if c.timesRun(c.names...) != starts || (!second.Replayed && !nothingRan) {
		c.t.Errorf("%s is Done and not Retryable, but the same call again brings something new"+
			"\n first: %s (%v)\nsecond: %s (%v)\nthe call: %+v",
			token, testutil.States(first), first.Err(), testutil.States(second), second.Err(), caller)
	}
}
