package consulexec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/consulexec/consulexec/internal/catalog"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/idempotency"
	"github.com/consulexec/consulexec/internal/keys"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/reader"
)

const (
	// turnLife is how long a run may take to use the turn of its first event. If Consul
	// is slow, many runs hold turns that they can't use yet. Without this limit, they
	// would all fire at once.
	turnLife = time.Second

	// killTimeout is how long Consul may be away while the run ends its commands.
	killTimeout = 15 * time.Second
)

// errAborted ends a run if a callback panicked or ended its goroutine.
var errAborted = errors.New("a callback panicked or ended its goroutine")

// A stage is how far a run has got.
type stage int

const (
	running stage = iota
	done          // it came to its own end
	cutOff        // it was cut short, and has cleaned up
	killed        // and it ends its commands, or has tried to
)

// A run is one run under way. One goroutine owns it and all its parts.
type run struct {
	*config
	ctx    context.Context // the caller's
	consul *consul.Client
	head   Result // what is known of the Result from the beginning

	nodes    *nodes.Set
	events   *reporter
	sessions *sessions
	jobs     *dispatcher
	order    *idempotentRun // of the ID, or nil

	unread time.Duration // for how long reading has failed since a node was last heard

	stage    stage
	hidden   error // why the run does not know which nodes will answer, or nil
	refusal  error // of the gate, or by Stop, or nil
	unkilled error // why commands could not be ended, or nil
}

// newRun puts a run together. uuid is its name in Consul and on the nodes.
func newRun(ctx context.Context, c *config, client *consul.Client, uuid string, listen listener) *run {
	r := &run{config: c, ctx: ctx, consul: client, nodes: nodes.New(c.nodesConfig(uuid))}
	r.head = Result{ID: cmp.Or(c.id, uuid), Datacenter: c.datacenter, Started: time.Now(), ran: true}
	patience := max(c.recovery, consul.SessionLifetime)
	if c.id != "" {
		r.order = &idempotentRun{idempotency.New(client, c.prefix, c.id, uuid, commandOf(c.spec), c.retention), r.nodes, make(map[string]bool), c.isStop}
		r.order.RetryFor = patience
	}
	r.events = &reporter{listen: listen, log: client.Log, nodes: r.nodes, timeout: c.spec.Timeout, relief: make(watchdog, 1)}
	r.jobs = &dispatcher{
		eventQueue: eventQueue{Client: client, nodes: r.nodes}, order: r.order,
		spec: withLogLine(c.spec, r.head.ID), run: uuid, wait: c.heartbeat,
		prefix: c.prefix, filter: c.filter, offersAll: !c.byName(),
		// With an ID, a question would keep a node that has just joined from ever running the command.
		asksAll: c.names == nil && !c.byCatalog() && c.id == "",
	}
	r.sessions = &sessions{Client: client, name: uuid + " by " + consul.ProcessName(), jobs: r.jobs, patience: patience, sightings: make(chan nodes.Health)}
	r.sessions.ctx, r.sessions.stop = context.WithCancelCause(ctx)
	return r
}

// execute makes the run from beginning to end, and calls finish with its Result. If
// a callback panics or ends the goroutine, it still cleans up and calls finish.
func (r *run) execute(finish func(*Result)) {
	var result *Result
	defer func() {
		if result == nil {
			r.abort()
			result = r.result(errAborted)
		}
		finish(result)
	}()
	if r.spec.Killable {
		defer r.events.relief.standBy(r.ctx, func() {
			if r.stage == cutOff || !r.nodes.Done(time.Time{}) {
				r.abort()
			}
		})()
	}
	err := r.main()
	if err == nil {
		r.stage = done
		r.sessions.cleanUp(r.ctx, consul.SessionLifetime) // Consul may falter at this moment too
	}
	if r.cutShort(); r.ctx.Err() == nil {
		r.events.report(false) // a callback may end the context
	}
	if r.ctx.Err() != nil {
		r.abort()
	}
	r.events.report(r.nodes.Submitted())
	r.events.reportNodes() // nodes can be down without OnSubmit
	outcome := r.result(err)
	if r.consul.Log.Debug("ended", "done", outcome.Done, "error", outcome.err); outcome.Done {
		r.events.emit(Event{Type: eventDone})
	} else {
		r.events.emit(Event{Type: eventError, Err: outcome.err})
	}
	result = outcome
}

// main runs the command, from the first session to the last node's end.
func (r *run) main() error {
	for err := r.prepare(); ; err = r.join() {
		if err == nil {
			err = r.follow()
		}
		switch {
		case r.stage != running: // a callback has taken so long that the commands were ended
			return consul.ContextError(r.ctx)
		case err == nil:
			err = r.verdict()
		case r.ctx.Err() != nil && !r.events.submitted.IsZero() && r.nodes.Done(time.Time{}):
			if verdict := r.verdict(); verdict == r.refusal {
				return verdict // the last node had ended before the context
			}
		case r.ctx.Err() == nil && r.sessions.ctx.Err() != nil:
			err = context.Cause(r.sessions.ctx) // the loss of the session is behind every other failure
		}
		switch {
		case errors.Is(err, errGate):
			err = r.askGate()
		case r.mayReopen(err):
			r.consul.Log.Warn("opening a new session", "error", err)
			err = r.sessions.reopen(r.ctx, err)
		default:
			return err
		}
		if err != nil {
			return err
		}
	}
}

// prepare waits for the turn of the run's first event, so runs begin no faster than
// gossip can carry their events. Then it opens the session and writes the job.
// Meanwhile it asks the catalog which nodes to expect. If there is a gate, it opens no
// session: the gate comes first. With an ID, join does all that follows the turn.
func (r *run) prepare() error {
	ctx, cancel := context.WithCancel(r.sessions.ctx)
	defer cancel()
	size := firstEventSize(r.prefix, r.filter, r.names)
	var err error
	if !r.isStop {
		err = r.jobs.awaitTurn(ctx, size)
	}
	switch {
	case err != nil:
		return err
	case r.order != nil:
		return r.join()
	case r.gate != nil:
		return cmp.Or(r.expect(r.findTargets(ctx, r.consul, consul.StartRetryTime, nil)), errGate)
	}
	came := time.Now()
	var found catalog.Nodes
	var unknown, failed error
	var discovery sync.WaitGroup
	discovery.Go(func() { found, unknown, failed = r.findTargets(ctx, r.consul, consul.SessionLifetime, nil) })
	if _, err = r.sessions.open(ctx); err == nil {
		err = r.jobs.prepare(ctx)
	}
	if err != nil {
		cancel()
	}
	if discovery.Wait(); err == nil {
		err = r.expect(found, unknown, failed)
	}
	if err == nil && time.Since(came) > turnLife {
		err = r.jobs.awaitTurn(ctx, size)
	}
	return err
}

// join has a call with an ID drive its order, and take over what other calls have done.
// It begins each session, as another call may have driven the order in between.
func (r *run) join() error {
	if r.order == nil {
		return nil
	}
	if err := r.order.drive(r.sessions.ctx, r.sessions.open); err != nil {
		return err
	}
	r.jobs.run, r.jobs.spec.Retention = r.order.Run, nodeRetention(r.order.TTL)
	r.jobs.turn = nil // its time has passed
	switch {
	case r.nodes.Known():
	case r.isStop:
		r.nodes.Expect(r.order.AckedNames(), false)
	default:
		found, unknown, err := r.findTargets(r.sessions.ctx, r.consul, consul.SessionLifetime, r.order.HasAcked)
		if found = r.order.choose(found, r.names); found.Names != nil && errors.Is(err, ErrNoTargets) {
			err = nil
		}
		if err := r.expect(found, unknown, err); errors.Is(err, ErrNoTargets) {
			return cmp.Or(r.order.recall(r.consul.Clock.Now()), err) // Stop counts first
		} else if err != nil {
			return err
		}
	}
	r.refusal = cmp.Or(r.order.recall(r.consul.Clock.Now()), r.refusal)
	return nil
}

// expect sets the expected nodes, as config.targets returns them.
func (r *run) expect(found catalog.Nodes, unknown, err error) error {
	if unknown != nil && unknown != errDiscoveryOff {
		r.hidden = fmt.Errorf("can't tell which nodes may have run the command: %w", unknown)
	}
	for _, a := range found.Down {
		r.nodes.MarkDown(a.Name, a.Reason)
	}
	if err != nil {
		return err
	}
	r.consul.Log.Debug("targets found", "nodes", len(found.Names), "absent", len(found.Down), "unknown", unknown)
	r.events.targets, r.jobs.servers = &Event{Type: EventTargets, Nodes: found.Names}, found.Servers
	if found.Names != nil {
		r.nodes.Expect(found.Names, unknown == nil)
	}
	return nil
}

// follow offers the job under a session, and reports what the nodes do. It returns
// nil when all of them have ended.
func (r *run) follow() error {
	ctx, clock := r.sessions.ctx, &r.consul.Clock
	if err := r.submit(); err != nil {
		return err
	}
	keys := r.sessions.read()
	var listed, probed time.Time // a probe is under way until a listing has its time
	for alarm := clock.Alarm(r.nodes.NextDeadline()); ; {
		var err error
		var batch reader.Update
		turn, pause := r.jobs.next()
		select {
		case <-ctx.Done():
		case <-pause:
		case <-turn:
			err = r.jobs.fire(ctx)
		case sighting := <-r.sessions.sightings:
			r.nodes.UpdateHealth(sighting)
		case <-alarm:
			if due, now := r.nodes.NextDeadline(), clock.Now(); !due.IsZero() && !due.After(now) {
				probed = now
				r.sessions.probe(keys, now)
			}
		case batch = <-keys.Updates:
			r.apply(batch)
		}
		if !batch.ListedAt.IsZero() {
			listed = batch.ListedAt
			if err = r.act(listed); err == nil && r.nodes.Done(listed) {
				return nil
			}
		}
		if err := cmp.Or(err, batch.Err, r.report(false)); err != nil {
			return err
		}
		if batch.Records == nil && !probed.After(listed) {
			alarm = clock.Alarm(r.nodes.NextDeadline())
		}
	}
}

// submit sends the first event of a session, if gossip can carry it now. Callbacks
// come after it, so that they do not delay it.
func (r *run) submit() error {
	err := r.act(r.consul.Clock.Now())
	if err != nil {
		return err
	}
	turn, _ := r.jobs.next()
	select {
	case <-turn:
		err = r.jobs.fire(r.sessions.ctx)
	default:
	}
	return cmp.Or(err, r.report(err == nil || r.jobs.unsent != nil))
}

// apply records what nodes have written, or that it could not be read.
func (r *run) apply(batch reader.Update) {
	if batch.Err != nil {
		r.unread += consul.SessionLifetime // the reader has tried for so long
	} else if batch.Records != nil {
		r.unread = 0
	}
	now := batch.ReceivedAt
	for _, rec := range batch.Records {
		var news bool
		switch rec.Key.Kind {
		case keys.Ack:
			news = r.nodes.Ack(rec.Key.Node, rec.Key.Dispatch, now)
		case keys.Exit:
			code, err := keys.ParseExit(rec.Value)
			news = r.nodes.Exit(rec.Key.Node, rec.Key.Dispatch, code, err, now)
		default:
			news = r.nodes.Output(rec.Key.Node, rec.Key.Dispatch, rec.Value, rec.Incomplete, now)
		}
		if !news && r.nodes.Mark == nil { // under the runner, several jobs of a node may write
			r.consul.Log.Warn("ignoring a late key", "node", rec.Key.Node, "key", rec.Key.Kind)
		}
	}
}

// report calls the callbacks for all that is new, unless commands are being ended.
// submit says that OnSubmit is due. Until then, nothing is reported.
// It returns an error if the session's work has to end, which a callback may cause.
func (r *run) report(submit bool) error {
	if r.stage == running && (submit || !r.events.submitted.IsZero()) {
		r.events.report(submit)
	}
	return consul.ContextError(r.sessions.ctx)
}

// act does what the nodes need. All that they wrote before listed has come.
func (r *run) act(listed time.Time) error {
	ctx := r.sessions.ctx
	for fenced := false; ; fenced = true {
		plan := r.nodes.Plan(listed)
		if err := r.report(false); r.nodes.Done(listed) {
			return nil
		} else if err != nil {
			return err
		}
		r.jobs.close(ctx, plan.Close, &r.sessions.tasks)
		if r.nodes.BatchAtGate() != nil {
			return errGate
		}
		if plan.LookUp {
			r.sessions.lookUp(plan.Silent)
		}
		if len(plan.Fence) == 0 || fenced {
			return r.jobs.send(ctx, plan)
		}
		if err := r.jobs.fence(ctx, plan.Fence); err != nil {
			return err
		}
		r.explainSilence() // the next plan offers the job again to the other fenced nodes
	}
}

// explainSilence finds out why nodes have just been given up. Only if the catalog does
// not know, it names what most likely keeps an agent from taking the job.
func (r *run) explainSilence() {
	silent := r.nodes.Unexplained()
	if silent == nil {
		return
	}
	reasons := catalog.ExplainSilence(r.sessions.ctx, r.consul, silent)
	guess := fmt.Errorf("most likely disable_remote_exec is true there, its agent's token lacks key:write on %q, or it has just gone down", r.prefix)
	for _, name := range silent {
		switch reason := cmp.Or(reasons[name], guess); {
		case reason == catalog.ErrDown && r.noDown, reason == catalog.ErrLeft && r.names == nil:
			r.nodes.Remove(r.nodes.Node(name))
		case reason == catalog.ErrDown, reason == catalog.ErrLeft:
			r.nodes.MarkDown(name, reason)
		default:
			r.nodes.Node(name).Reason = reason
		}
	}
}

// askGate ends the session, and opens another one if the gate lets the next batch pass.
func (r *run) askGate() error {
	r.sessions.suspend(r.ctx)
	r.events.report(false)
	next := r.nodes.BatchAtGate()
	var refusal error
	if next != nil && r.ctx.Err() == nil {
		soFar := r.summarize(r.nodes.EarlierBatches())
		soFar.Submitted, soFar.err = len(soFar.Nodes) > 0, newRunError(summary(soFar.Nodes))
		r.events.relief.call(func() { refusal = r.gate.ask(r.ctx, r.order, next, soFar) })
	}
	switch {
	case r.ctx.Err() != nil:
		return consul.ContextError(r.ctx)
	case refusal != nil:
		r.refusal = fmt.Errorf("WithGate: %w", refusal)
		return r.refusal
	case next != nil:
		r.nodes.PassGate(next)
	}
	// Settings may have changed meanwhile, such as a token in a file.
	if connection := r.connection.Refresh(); connection.Client != r.consul.API {
		r.consul.Pool.Release()
		r.consul.API, r.consul.Pool = connection.Client, connection.Open()
	}
	return r.sessions.reopen(r.ctx, nil)
}

// mayReopen reports whether a run that has failed goes on with a new session.
func (r *run) mayReopen(err error) bool {
	switch submitted := r.events.submitted; {
	case r.recovery == 0, r.ctx.Err() != nil, !isOutage(err):
		return false
	case r.unread > r.sessions.patience: // new sessions have not helped
		return false
	case submitted.IsZero(): // it may have waited for another call with its ID
		return r.order != nil && errors.Is(err, consul.ErrSessionLost)
	case !r.nodes.Known(): // it could not ask nodes that have just taken the job
		return r.nodes.NumAcked() > 0 && time.Since(submitted) >= r.ackTimeout
	}
	return !errors.Is(err, r.jobs.unsent) // if only events fail, a new session does not help
}

// verdict ends a run when all of its nodes have ended. If a node is lost, or the run
// does not know its nodes, verdict first checks whether the session is gone, which may
// be the reason.
func (r *run) verdict() error {
	ctx, end := consul.WithGrace(r.sessions.ctx, consul.CleanUpTimeout)
	defer end()
	if !r.nodes.Known() || r.nodes.Count(nodes.Lost) > 0 {
		if _, err := r.jobs.session.Read(ctx); err != nil {
			return cmp.Or(consul.ContextError(r.ctx), context.Cause(r.sessions.ctx), err)
		}
	}
	if strangers := r.nodes.Unexpected(); strangers != nil && r.hidden == nil && r.refusal == nil {
		r.hidden = catalog.CheckJoined(ctx, r.consul, r.catalogSelection(nil), strangers)
	}
	return r.refusal
}

// cutShort cleans up after a run that has not come to its own end.
func (r *run) cutShort() {
	if r.stage == running {
		r.stage = cutOff
		r.sessions.cleanUp(r.ctx, cleanUpTimeout)
	}
}

// abort cuts the run short, and ends its commands if WithKillOnCancel says so. That
// takes questions under a new session: under the old one, agents could still begin.
func (r *run) abort() {
	if r.cutShort(); r.stage != cutOff || !r.spec.Killable || !r.nodes.MayRun() {
		return
	}
	r.stage = killed
	ctx, cancel := r.consul.Clock.WithOutageLimit(context.WithoutCancel(r.ctx), killTimeout, killTimeout)
	defer cancel()
	err := r.sessions.reopen(ctx, nil)
	if err == nil {
		r.nodes.StartKilling(r.consul.Clock.Now())
		err = r.follow()
	}
	if r.sessions.cleanUp(ctx, cleanUpTimeout); err != nil && r.nodes.MayRun() {
		r.unkilled = err
		r.consul.Log.Warn("commands may still run", "error", err)
	}
}

// summarize returns what is known of the run and some of its nodes.
func (r *run) summarize(of []*nodes.Node) *Result {
	result := r.head
	result.Nodes, result.Replayed = nodeResults(r.nodes, of, r.spec.Timeout), r.order != nil && r.order.IsReplayed()
	return &result
}

// result sums the run up. ended is what ended it, or nil if it came to its own end.
func (r *run) result(ended error) *Result {
	result := r.summarize(r.nodes.All())
	result.Done, result.Ended = ended == nil, time.Now()
	result.Submitted = r.nodes.Submitted() || errors.Is(ended, idempotency.ErrExpired) // nodes have run the command
	switch {
	case r.order == nil, r.isStop, r.refusal != nil, r.nodes.Halted():
	case ended == nil, errors.Is(ended, ErrNoTargets):
		result.Retryable = r.nodes.Retryable()
	default:
		result.Retryable = r.ctx.Err() == nil && isOutage(ended)
	}
	parts, is := r.cause(ended)
	result.err = newRunError(append(parts, r.failures(result)...), is...)
	return result
}

// cause says what has ended the run, and what errors.Is may find in that. Once an
// event has gone out, it must not find that no node has run the command.
func (r *run) cause(ended error) (parts []string, is []error) {
	switch {
	case ended == nil, r.isStop && ended == r.refusal:
		return nil, nil
	case !r.nodes.Submitted():
		is = matchable(r.ctx, ended)
	case ended == r.refusal && r.order != nil && r.order.StoppedBy != nil:
		is = []error{ErrStopped}
	case ended == r.refusal:
		is = matchable(r.ctx, ended, append(notStartedErrors, ErrStopped)...)
	case errors.Is(ended, r.ctx.Err()):
		is = matchable(r.ctx, consul.ContextError(r.ctx), notStartedErrors...)
	}
	if parts = []string{ended.Error()}; r.unkilled != nil {
		parts = append(parts, "commands may still run: "+r.unkilled.Error())
	}
	return parts, is
}

// failures says what went wrong with the nodes of a result.
func (r *run) failures(result *Result) []string {
	if r.isStop {
		return unstopped(r.nodes)
	}
	parts := shortfall(r.nodes, r.refusal != nil)
	if r.hidden != nil && r.nodes.Submitted() && (!r.nodes.Known() || r.nodes.Unexpected() != nil) {
		parts = append(parts, r.hidden.Error())
	}
	switch parts = append(parts, summary(result.Nodes)...); {
	case result.Done && len(result.Nodes) == 0 && r.nodes.Known():
		return append(parts, fmt.Sprintf("no matching node is alive any more (%s)", r.describeSelection()))
	case result.Done && len(result.Nodes) == 0:
		guess := fmt.Errorf("most likely disable_remote_exec is true on all agents, or their tokens lack key:write on %q", r.prefix)
		return slices.Concat([]string{fmt.Sprintf("no node has answered (%s)", r.describeSelection())}, parts, []string{cmp.Or(r.jobs.unsent, guess).Error()})
	case result.Done && r.spec.ByAgentShell() && isNologin(r.nodes):
		return append(parts, "the agents' $SHELL is nologin: see WithShell")
	}
	return parts
}
