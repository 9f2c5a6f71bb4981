package simulation

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

const (
	leadTime    = time.Millisecond // by which a fault at the beginning of a call precedes it
	gateTime    = 4 * time.Second
	blockedTime = time.Minute      // of a callback that blocks
	callTimeout = 20 * time.Minute // far longer than any call needs

	// readerToken is that of Status and ListRuns. The token of any other call is its number.
	readerToken = "reader"
)

var errNotApproved = errors.New("not approved")

// playWorkload makes the calls of the trial.
func (c *cluster) playWorkload(random *rand.Rand) {
	// If its moment does not come, the interruption follows the first call, or comes after a minute.
	untilInterruption, interruptNow := context.WithTimeout(c.t.Context(), time.Minute)
	defer interruptNow()
	c.schedule(random, c.trial.interruptAt, interruptNow)

	first := c.begin(call{release: firstRelease})
	var firstCall sync.WaitGroup
	firstCall.Go(func() {
		defer interruptNow()
		c.run(first)
	})

	if interrupt := c.trial.workload.interrupt; interrupt != nil {
		<-untilInterruption.Done()
		c.reach(interruption)
		interrupt(c)
	}
	firstCall.Wait()

	for _, step := range c.trial.workload.then {
		time.Sleep(time.Second)
		step(c)
	}
}

// A step is something that a caller does in a workload.
type step func(*cluster)

func cancel(c *cluster)   { c.cancel(c.firstCall()) }
func crash(c *cluster)    { c.crash(c.firstCall()) }
func pause(*cluster)      { time.Sleep(2 * time.Minute) }
func repeat(c *cluster)   { c.run(c.begin(call{release: firstRelease})) }
func deploy(c *cluster)   { c.run(c.begin(call{release: nextRelease})) }
func rollBack(c *cluster) { c.run(c.begin(call{release: rollback})) }
func stop(c *cluster)     { c.stop(c.begin(call{function: stopFunction, release: firstRelease})) }

func stopAndCrash(c *cluster) {
	c.stop(c.begin(call{function: stopFunction, release: firstRelease, crashesAfterMark: true}))
}

func rollBackAndCrash(c *cluster) {
	c.run(c.begin(call{release: rollback, crashesAtRequest: 2 * c.randomRequest}))
}

func repeatAfterExpiry(c *cluster) {
	time.Sleep(idTTL)
	repeat(c)
}

// cancelInBlockedCallback has the next callback of the first call cancel its context, and then block.
func cancelInBlockedCallback(c *cluster) {
	first := c.firstCall()

	c.mu.Lock()
	defer c.mu.Unlock()
	first.cancelsInCallback = true
	first.blocksInCallback = true
}

// blockCallback is the fault that has the next callback of the latest call block.
func blockCallback(c *cluster) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.history.latestCall().blocksInCallback = true
}

// dropEachSafeguard repeats the first call without one of its safeguards after the other.
func dropEachSafeguard(c *cluster) {
	c.mu.Lock()
	isIDFree := len(c.history.executions) == 0
	c.mu.Unlock()
	if isIDFree {
		return // the call would rightly begin a run with other options than the trial's
	}

	for i := range c.trial.safeguardsOf(&call{release: firstRelease}, approveAll) {
		careless := call{release: firstRelease, dropsSafeguard: i + 1}
		if _, err := consulexec.New(firstRelease, c.trial.optionsOf(&careless, approveAll)...); err == nil {
			c.run(c.begin(careless))
		}
	}
}

func fetchOutput(c *cluster) {
	fetch := c.begin(call{function: outputFunction, release: firstRelease})
	consumer := testutil.NewConsumer(c.t)
	opts := append(c.connection(strconv.Itoa(fetch.number)), consumer.Options()...)

	result, err := consulexec.OutputOf(fetch.ctx, fetch.release, opts...)
	consumer.Check(result)
	c.end(fetch, result, err)
}

func (c *cluster) firstCall() *call {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.history.calls[0]
}

// begin adds a call to the history, just before it is made.
func (c *cluster) begin(call call) *call {
	call.ctx, call.cancel = context.WithTimeout(c.t.Context(), leadTime+callTimeout)
	call.period = period{from: c.now() + leadTime, until: never}
	call.cancelledAt = never
	call.markedAt = never
	call.approvedAt = make(map[string]instant)

	c.mu.Lock()
	call.number = len(c.history.calls) + 1
	c.history.calls = append(c.history.calls, &call)
	c.log("%v begins", &call)
	c.mu.Unlock()

	switch call.number {
	case 1:
		c.reach(firstCallBegins)
	case 2:
		c.reach(secondCallBegins)
	}
	time.Sleep(leadTime)
	return &call
}

// end records what a call has returned. Nobody sees that if its caller has crashed.
func (c *cluster) end(call *call, result *consulexec.Result, err error) {
	call.cancel()

	c.mu.Lock()
	defer c.mu.Unlock()
	call.until = c.now()
	if call.hasCrashed {
		return
	}

	call.result = result
	call.err = err
	call.leftovers = c.leftovers()
	c.log("call %d returns [%s] and the error: %.300v", call.number, testutil.States(result), err)
}

func (c *cluster) cancel(call *call) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if call.until == never && call.cancelledAt == never {
		call.cancelledAt = c.now()
		call.cancel()
		c.log("call %d is cancelled", call.number)
	}
}

// crash ends a call, and keeps its further requests from Consul.
func (c *cluster) crash(call *call) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if call.until == never && !call.hasCrashed {
		call.hasCrashed = true
		call.cancel()
		c.log("call %d crashes", call.number)
	}
}

// connection returns the options that all functions take.
func (c *cluster) connection(token string) options {
	extra := c.trial.extra

	list := optionList{consulexec.WithClient(c.server.Client()), consulexec.WithToken(token)}
	list.addIf(extra.datacenter != "", consulexec.WithDatacenter(extra.datacenter))
	list.addIf(extra.prefix != "", consulexec.WithPrefix(extra.prefix))
	return list
}

// run makes a call of Run. As in all tests of complete runs, a Recorder checks its callbacks.
func (c *cluster) run(call *call) {
	opts := slices.Concat(
		c.connection(strconv.Itoa(call.number)),
		c.trial.optionsOf(call, c.gateOf(call)),
		options{consulexec.OnEvent(func(event consulexec.Event) { c.onEvent(call, event) })},
	)

	recorder := testutil.NewRecorder(c.t, c.server.Client())
	result, err := recorder.New(call.release, opts...).Run(call.ctx)
	recorder.CheckCalls(result)
	recorder.CheckResult(result)
	c.end(call, result, err)

	for node := range call.approvedAt {
		c.endProblems(node, drained)
	}
	c.readStatus(call.release, call)
}

func (c *cluster) onEvent(call *call, e consulexec.Event) {
	c.mu.Lock()
	call.events = append(call.events, event{Event: e, at: c.now()})
	switch e.Type {
	case consulexec.EventBatch:
		c.log("call %d begins the batch %s", call.number, e.Nodes)
	case consulexec.EventGiveUp, consulexec.EventUnhealthy:
		c.log("call %d reports %s as %s", call.number, e.Node, e.State)
	}
	cancels := call.cancelsInCallback
	blocks := call.blocksInCallback && !call.hasBlocked
	if blocks {
		call.hasBlocked = true
		c.log("a callback of call %d blocks for %v", call.number, blockedTime)
	}
	c.mu.Unlock()

	if cancels {
		c.cancel(call)
	}
	if blocks {
		time.Sleep(blockedTime)
	}
}

// gateOf returns the function that plays the trial's gate for a call.
func (c *cluster) gateOf(call *call) gateFunc {
	return func(ctx context.Context, next []string, _ *consulexec.Result) error {
		gate := c.trial.limits.gate

		c.reach(gateIsAsked, next...)
		if !consul.Sleep(ctx, gateTime) || slices.Contains(next, gate.refuses) {
			return errNotApproved
		}

		if gate.drains {
			onNodes(drained, permanently, next...)(c)
		}
		for _, node := range next {
			call.approvedAt[node] = c.now()
		}
		return nil
	}
}

func (c *cluster) stop(call *call) {
	result, err := consulexec.Stop(call.ctx, call.release, c.connection(strconv.Itoa(call.number))...)
	c.end(call, result, err)
}

// readStatus records what Status and ListRuns say about an ID, if they know it.
func (c *cluster) readStatus(id string, after *call) {
	if !c.trial.workload.hasID {
		return
	}

	runStatus, err := consulexec.Status(c.t.Context(), id, c.connection(readerToken)...)
	if errors.Is(err, consulexec.ErrUnknownID) {
		return
	}
	if err != nil {
		c.t.Errorf("Status of %s: %v", id, err)
		return
	}

	s := status{RunStatus: runStatus, after: after, at: c.now()}
	for listed, err := range consulexec.ListRuns(c.t.Context(), c.connection(readerToken)...) {
		if err == nil && listed.ID == id {
			s.listed = listed
		}
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.history.statuses = append(c.history.statuses, s)
	c.log("the status of %s is %s %v", id, s.State, s.Counts)
}
