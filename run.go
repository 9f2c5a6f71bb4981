package consulexec

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/consulexec/consulexec/internal/catalog"
	"github.com/consulexec/consulexec/internal/claims"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/reader"
	"github.com/consulexec/consulexec/internal/runner"
)

const (
	// cleanUpTimeout limits how long the run takes to remove its session and keys if
	// the context has ended or the run has failed. If Consul does not answer in time,
	// the session ends by its TTL, and its keys go with it.
	cleanUpTimeout = 4500 * time.Millisecond

	// turnLife is how long a run may take to use the turn of its first event. If Consul
	// is slow, many runs hold turns that they can't use yet. Without this limit, they
	// would all fire at once.
	turnLife = time.Second
)

// errAborted ends a run if a callback panicked or ended its goroutine.
var errAborted = errors.New("a callback panicked or ended its goroutine")

// run runs the command from beginning to end, on the one goroutine that owns all state
// of the run. It sends every event to listen.
func (e *Exec) run(ctx context.Context, listen listener) {
	r := newRun(ctx, e, listen)
	defer func() {
		if e.result == nil {
			r.done = false
			e.result = r.result(errAborted)
		}
		close(e.done)
	}()
	defer func() { r.consul.Pool.Leave() }()
	if r.job.Killable {
		defer e.relieve(r)()
	}

	ended := r.execute()
	r.reportTargets()
	if r.nodes.Sent() {
		r.reportSubmit()
	}
	r.submitted = true // OnSubmit is not called any more, but nodes can be down
	r.report()
	result := r.result(ended)
	if r.log.Debug("ended", "done", r.done, "error", result.err); r.done {
		r.emit(Event{Type: eventDone})
	} else {
		r.emit(Event{Type: eventError, Err: result.err})
	}
	e.result = result
}

// run is a run under way. Only the goroutine of Exec.run touches it, or relieve in its place.
type run struct {
	*config
	id     string
	consul *consul.Client
	log    *slog.Logger
	listen listener
	began  time.Time

	caller context.Context         // the caller's
	ctx    context.Context         // ends with caller, with the session, and at clean-up
	stop   context.CancelCauseFunc // ends ctx
	tasks  sync.WaitGroup          // the goroutines beside this one

	nodes       *nodes.Set
	onNodes     string          // what the nodes call the run
	order       *claims.Order   // of the ID, or nil
	dead        map[string]bool // nodes that have taken the command of the ID, and can't be asked
	session     *consul.Session // nil before there is one
	dispatcher  *dispatcher
	queue       []firing     // events that have not gone out yet, in order
	turn        *consul.Turn // for the next event, or nil
	trouble     trouble
	unsent      error               // why an event may not have gone out, or nil
	reader      *reader.Reader      // nil before the first event
	found       chan nodes.Sighting // what the catalog says of silent nodes
	targets     *Event              // the EventTargets that is not reported yet, or nil
	submitted   bool                // whether OnSubmit was called
	submittedAt time.Time           // when OnSubmit returned
	hidden      error               // why the run does not know which nodes will answer, or nil
	refusal     error               // of the gate, or by Stop, or nil
	over        bool                // whether the run only cleans up
	limit       *time.Timer         // ends the run while it ends commands; nil before
	muted       bool                // whether callbacks wait
	lent        chan struct{}       // has an element while a callback runs
	relief      []*nodes.Node       // what relieve has found out
	servers     []string            // Consul's own, if WithoutServers leaves them out or a node is silent
	done        bool                // whether the run came to its own end
	heard       time.Time           // when Consul answered last
	listened    time.Time           // when the last callbacks had returned
}

func newRun(ctx context.Context, e *Exec, listen listener) *run {
	log := e.config.logger.With("run", e.id)
	r := &run{
		config: e.config,
		id:     e.id,
		consul: e.newClient(e.config.connection.Open(), log),
		log:    log,
		listen: listen,
		began:  time.Now(),
		caller: ctx,
		nodes:  nodes.New(e.config.ofNodes(e.id)),
		found:  make(chan nodes.Sighting),
		lent:   make(chan struct{}, 1),

		onNodes: e.id,
	}
	if r.config.id != "" {
		r.order = claims.New(r.consul, r.prefix, r.config.id, e.id, r.given(), r.keep)
		r.order.Patience = max(r.recovery, consul.SessionLife)
	}
	r.ctx, r.stop = context.WithCancelCause(ctx)
	return r
}

// newClient returns a client for the requests of a run.
func (e *Exec) newClient(pool *consul.Pool, log *slog.Logger) *consul.Client {
	return &consul.Client{API: e.config.client, Datacenter: e.config.datacenter, Token: e.config.token, Pool: pool, Log: log}
}

// execute runs the command, and ends commands that must not go on. It does so even if a
// callback panics or ends the goroutine.
func (r *run) execute() (err error) {
	aborted := true
	defer func() {
		if r.job.Killable && (aborted || err != nil && r.caller.Err() != nil) {
			err = r.kill(err)
		}
	}()
	if err = r.runAndCleanUp(); r.caller.Err() == nil {
		r.reportTargets()
		r.report() // a callback may end the context
	}
	aborted = false
	return err
}

// runAndCleanUp runs the command, and removes session and keys, even if main does not
// return.
func (r *run) runAndCleanUp() (err error) {
	timeout := cleanUpTimeout
	defer func() { r.cleanUp(timeout) }()
	if err = r.main(); err == nil {
		timeout = consul.SessionLife // Consul may falter at this moment too
	}
	return err
}

// main runs the command, from the first session to the last node's exit. A run has a
// further session if a gate is asked, or if it has lost the one before.
func (r *run) main() error {
	err := r.prepare()
	for {
		if err == nil {
			err = r.submit()
		}
		if err == nil {
			err = r.follow()
		}
		if err != nil && r.caller.Err() != nil && r.submitted && r.nodes.Done(time.Time{}) {
			if verdict := r.verdict(); r.done || verdict == r.refusal {
				return verdict // the last node had ended before the context
			}
		}
		if err != nil && r.ctx.Err() != nil && r.caller.Err() == nil {
			err = context.Cause(r.ctx) // the loss of the session is behind every other failure
		}
		switch {
		case errors.Is(err, errGate):
			err = r.askGate()
		case r.mayReopen(err):
			err = r.reopen(err)
		default:
			return err
		}
		if err != nil {
			return err
		}
		if r.order != nil {
			err = r.join() // another call may have driven the order meanwhile
		}
	}
}

// prepare waits for the turn of the run's first event, so runs begin no faster than
// gossip can carry their events. Then it opens the session and writes the job.
// Meanwhile it asks the catalog which nodes to expect. If there is a gate, it opens no
// session: the gate comes first.
func (r *run) prepare() error {
	if r.config.stops {
		return r.joinToStop()
	}
	if err := r.awaitTurn(); err != nil {
		return err
	}
	switch {
	case r.order != nil:
		return r.join()
	case r.gate != nil:
		found, unknown, err := r.config.targets(r.ctx, r.consul, consul.StartPatience)
		return cmp.Or(r.expect(found, unknown, err), errGate)
	}
	came := time.Now()
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	var found catalog.Nodes
	var unknown, failed error
	var discovery sync.WaitGroup
	discovery.Go(func() { found, unknown, failed = r.config.targets(ctx, r.consul, consul.SessionLife) })
	err := r.createSession(r.ctx)
	if err == nil {
		err = r.dispatcher.prepare(r.ctx)
	}
	if err != nil {
		cancel()
	}
	discovery.Wait()
	if err != nil {
		return err
	}
	if err := r.expect(found, unknown, failed); err != nil {
		return err
	}
	if time.Since(came) > turnLife {
		r.turn = nil // its time has passed unused
	}
	return r.awaitTurn()
}

// submit offers the job to the first nodes of a session. The first time, it also calls
// OnSubmit.
func (r *run) submit() error {
	r.reader = reader.New(r.consul, r.session.ID, r.dispatcher.base(), r.nodes.Mark != nil, r.order != nil)
	r.heard = time.Now()
	if !r.dispatcher.byName && !r.nodes.Sent() {
		// A node that comes back now must not run what it was said to miss.
		ok, err := r.lockOut("", r.nodes.Absentees())
		if err != nil {
			return err
		}
		r.dispatcher.byName = !ok
	}
	if err := r.act(r.heard); err != nil {
		return err
	}
	r.reportSubmit() // even if no node gets the job
	return nil
}

// follow reports what the nodes do until the run is done.
func (r *run) follow() error {
	r.tasks.Go(func() { r.reader.Run(r.ctx) })
	timer := time.NewTimer(0)
	defer timer.Stop()
	r.setTimer(timer)
	for {
		r.listened = time.Now()
		select {
		case <-r.ctx.Done():
			return consul.ContextError(r.ctx)
		case <-r.turnCome():
			if err := r.fire(); err != nil {
				return err
			}
		case <-timer.C:
			if err := r.fire(); err != nil {
				return err
			}
			// Only a new listing shows that a node is silent.
			if due := r.nodes.Wake(); !due.IsZero() && !time.Now().Before(due) {
				r.reader.Refresh()
				continue // the listing sets the timer
			}
		case sighting := <-r.found:
			r.nodes.Sighted(sighting)
		case b := <-r.reader.Out:
			if b.Err != nil {
				return b.Err
			}
			r.apply(b.Records)
			r.listened = time.Now()
			if b.Listed.IsZero() {
				continue
			}
			if err := r.endListing(b); err != nil {
				return err
			}
			if r.nodes.Done(b.Listed) {
				return r.verdict()
			}
		}
		r.setTimer(timer)
	}
}

// setTimer sets the timer to when the run has to act even if nothing arrives.
func (r *run) setTimer(timer *time.Timer) {
	at := r.nodes.Wake()
	if waits := len(r.queue) > 0 && r.turn == nil; waits && (at.IsZero() || r.trouble.until.Before(at)) {
		at = r.trouble.until
	}
	if at.IsZero() {
		timer.Stop()
	} else {
		timer.Reset(time.Until(at))
	}
}

// apply reports the records of a batch.
func (r *run) apply(records []reader.Record) {
	for _, rec := range records {
		news, now := false, time.Now()
		switch rec.Kind {
		case reader.Ack:
			news = r.nodes.Ack(rec.Node, rec.Dispatch, now)
		case reader.Exit:
			code, err := reader.ParseExit(rec.Value)
			news = r.nodes.Exit(rec.Node, rec.Dispatch, code, err, now)
		default:
			news = r.nodes.Output(rec.Node, rec.Dispatch, rec.Value, rec.Incomplete, now)
		}
		if !news {
			level := slog.LevelWarn
			if r.nodes.Mark != nil {
				level = slog.LevelDebug // normal with the runner, whose note comes before the exit
			}
			r.log.Log(r.ctx, level, "came too late", "node", rec.Node, "key", rec.Kind)
		}
		r.report()
	}
}

// endListing acts on a listing when all of its records have been reported.
func (r *run) endListing(b reader.Batch) error {
	r.heard = b.Listed
	if b.Empty {
		r.session.Check()
	}
	if b.Outage > 0 {
		r.nodes.Outage(b.Outage, time.Now())
	}
	if r.limit != nil && r.turn == nil {
		r.limit.Reset(killTimeout)
	}
	return r.act(b.Listed)
}

// act does what the nodes need after a listing.
func (r *run) act(listed time.Time) error {
	for fenced := false; ; fenced = true {
		plan := r.nodes.Plan(listed)
		if r.report(); r.nodes.Done(listed) {
			return nil
		}
		r.dispatcher.close(r.ctx, plan.Close)
		if r.nodes.Gate() != nil {
			return errGate
		}
		if plan.LookUp {
			r.lookUp(plan.Silent)
		}
		if len(plan.Fence) > 0 && !fenced {
			if err := r.fence(r.ctx, plan.Fence); err != nil {
				return err
			}
			r.explainSilence()
			r.report()
			continue // some of the fenced nodes are offered the job again
		}
		if plan.Everybody || len(plan.Offer) > 0 {
			if r.order != nil {
				if err := r.mayOffer(); err != nil {
					return err
				}
			}
			dispatch, err := r.dispatcher.open(r.ctx)
			if err != nil {
				return err
			}
			r.trouble.offered(time.Now())
			r.nodes.Offer(dispatch, plan.Offer)
			r.queue = append(r.queue, r.dispatcher.plan(dispatch, plan.Offer)...)
		}
		if err := r.ask(plan.Ask); err != nil {
			return err
		}
		return r.fire()
	}
}

// ask asks nodes what became of the command.
func (r *run) ask(questions []nodes.Question) error {
	question := runner.Tell
	if r.nodes.Ending() {
		question = runner.End
	}
	for _, q := range questions {
		dispatch, err := r.dispatcher.writeJob(r.ctx, func(dispatch string) runner.Job {
			return question(r.onNodes, dispatch, r.job.Keep, q.From, r.stay())
		})
		if err != nil {
			return err
		}
		var names []string
		for _, n := range q.Nodes {
			r.log.Info("asking what became of the command", "node", n.Name, "from", q.From, "reason", n.Doubt())
			names = append(names, n.Name)
		}
		r.nodes.Ask(dispatch, q.From, q.Nodes)
		plan := r.dispatcher.planAsk(dispatch, names)
		if len(plan) > manyEvents {
			if all, err := r.askAll(dispatch, q.Nodes); err != nil {
				return err
			} else if all {
				plan = []firing{{dispatch: dispatch, names: names, event: r.dispatcher.event(dispatch, nil)}}
			}
		}
		r.queue = append(r.queue, plan...)
	}
	return nil
}

// verdict ends a run when all of its nodes have ended. If a node is lost, or the run
// does not know its nodes, verdict first checks whether the session is gone, which may
// be the reason.
func (r *run) verdict() error {
	ctx, end := consul.WithGrace(r.ctx, consul.CleanUpTimeout)
	defer end()
	if !r.nodes.Known() || r.nodes.Count(nodes.Lost) > 0 {
		if _, err := r.session.Read(ctx); err != nil {
			return err
		}
	}
	if r.isStopped() {
		return r.refusal
	}
	r.checkStrangers(ctx)
	r.done = true
	return nil
}

// cleanUp ends the run's goroutines, decides about silent nodes, and removes the
// run's sessions and keys, within timeout. If the context has ended, or ends
// meanwhile, it has cleanUpTimeout.
func (r *run) cleanUp(timeout time.Duration) {
	r.stop(nil)
	r.tasks.Wait()
	r.leaveTurn()
	grace, end := consul.WithGrace(r.caller, cleanUpTimeout)
	defer end()
	ctx, cancel := context.WithTimeout(grace, timeout)
	defer cancel()
	r.over = true
	silent := r.nodes.Stop(time.Now())
	if r.order == nil && len(silent) > 0 {
		// The session is about to go, and with it all acks.
		ctx, cancel := consul.Within(ctx, timeout/2)
		defer cancel()
		err := r.fence(ctx, silent)
		if err != nil {
			r.log.Warn("nodes may have taken the job", "error", err)
		}
		r.nodes.Settle(err, time.Now())
	}
	err := r.endSession(ctx)
	if err != nil {
		r.log.Warn("clean-up failed; Consul removes the rest when the session's TTL ends", "error", err)
	}
	if r.order != nil {
		r.leaveOrder(ctx, silent, err)
	}
}

// ofNodes returns what the options say of nodes.
func (c *config) ofNodes(id string) nodes.Config {
	asking := *c
	asking.filter = nodeFilter{}
	n := nodes.Config{
		Patience: c.patience(), Stderr: c.job.Stderr,
		Heartbeat: c.heartbeat, AckTimeout: c.ackTimeout, LostTimeout: c.lostTimeout,
		MinNodes: c.minNodes, MaxNodes: c.maxNodes, Concurrency: c.concurrency, MaxFailures: c.maxFailures,
		Batches: c.batches, Gated: c.gate != nil,
		CanName: func(name string) bool { return c.excess(name) <= 0 },
		CanAsk:  func(name string) bool { return asking.excess(name) <= 0 },
	}
	switch {
	case c.noOutput:
		n.Keep = nodes.KeepNone
	case c.job.MaxOutput != runner.NoLimit:
		n.Keep = nodes.KeepAll // the nodes limit the output themselves
	}
	if c.job.NeedsRunner() {
		n.Mark = runner.Mark(id)
	}
	return n
}
