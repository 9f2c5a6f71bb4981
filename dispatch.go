package consulexec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/keys"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/runner"
)

// manyEvents is more events than gossip carries in a second.
const manyEvents = 30

// A dispatcher sends offers and questions to nodes. Each is a dispatch: a key with
// a job, and the events that point to it.
type dispatcher struct {
	eventQueue
	order *idempotentRun // of the ID, or nil

	spec runner.Spec
	run  string        // what the nodes call the run
	wait time.Duration // between heartbeats

	prefix    string
	filter    nodeFilter
	offersAll bool     // the first offer may go to all nodes that pass the filter
	asksAll   bool     // so may a question
	servers   []string // Consul's own, if they have to be locked out of such events

	session *consul.Session // nil if the run has none
	number  int             // how many of its dispatches have a job
	unused  bool            // the last of them has no nodes yet
}

// use begins anew with another session, or with none.
func (d *dispatcher) use(session *consul.Session) {
	d.session, d.number, d.unused, d.queue, d.trouble = session, 0, false, nil, backoff{}
}

// layout spells the keys of the session.
func (d *dispatcher) layout() keys.Layout {
	return keys.Layout{Prefix: d.prefix, Session: d.session.ID}
}

// prepare writes the job of the next offer, unless it is there. If commands are
// ended, an offer is the question for nodes that are not known.
func (d *dispatcher) prepare(ctx context.Context) (err error) {
	switch {
	case d.unused:
	case d.nodes.Killing():
		err = d.writeJob(ctx, runner.KillJob(d.run, d.nextJob(), false, 0, d.spec.Retention))
	default:
		err = d.writeJob(ctx, d.spec.Job(d.run, d.nextJob()))
	}
	d.unused = err == nil
	return err
}

// send carries out the offers and questions of a plan. Offers go first: an event for
// nodes that are not known fits only the first dispatch of a session.
func (d *dispatcher) send(ctx context.Context, plan nodes.Plan) (err error) {
	if plan.Broadcast || len(plan.Offer) > 0 {
		err = d.offer(ctx, plan.Offer)
	}
	for _, question := range plan.Queries {
		if err == nil {
			err = d.ask(ctx, question)
		}
	}
	return err
}

// offer offers the job to nodes, or to all if there are no names.
func (d *dispatcher) offer(ctx context.Context, names []string) (err error) {
	if d.order != nil && d.nodes.Submitted() {
		err = d.order.CheckLock(ctx, d.session.ID) // Stop may not have ended the session
	}
	if d.order != nil && err == nil {
		err = d.session.EnsureFenceSession(ctx) // they hold the job
	}
	if err == nil {
		err = d.prepare(ctx)
	}
	dispatch, toAll := keys.DispatchName(d.number), names == nil
	if d.offersAll && !d.nodes.Submitted() && err == nil {
		// A node that comes back now must not run what it was said to miss.
		toAll, err = d.lockOut(ctx, dispatch, d.nodes.DownNames())
	}
	if err != nil {
		return err
	}
	d.unused = false
	d.trouble.offered()
	if d.nodes.Offer(dispatch, names); toAll {
		d.queue = append(d.queue, d.toAll(dispatch, names))
	} else {
		d.queue = append(d.queue, d.byName(dispatch, names, d.filter)...)
	}
	return nil
}

// ask asks nodes what became of the command, or has them end it.
func (d *dispatcher) ask(ctx context.Context, q nodes.Query) error {
	question := runner.StatusJob
	if d.nodes.Killing() {
		question = runner.KillJob
	}
	if err := d.writeJob(ctx, question(d.run, d.nextJob(), d.spec.RetainOutput, q.From, d.spec.Retention)); err != nil {
		return err
	}
	var names []string
	for _, n := range q.Nodes {
		d.Log.Info("querying the status of the command", "node", n.Name, "from", q.From, "reason", n.Suspicion())
		names = append(names, n.Name)
	}
	dispatch := keys.DispatchName(d.number)
	d.nodes.Queried(dispatch, q.From, q.Nodes)

	// Names reach a node even if its services have changed. If they need many events,
	// one event for all is tried first, with the other nodes locked out.
	events, all := d.byName(dispatch, names, nodeFilter{}), d.toAll(dispatch, names)
	missed := d.filter.service != nil && slices.ContainsFunc(q.Nodes, (*nodes.Node).WasQueried)
	if others, few := d.nodes.Bystanders(dispatch); len(events) > manyEvents && d.asksAll && few && !missed && eventSize(all.event) <= maxEventSize {
		if ok, err := d.lockOut(ctx, dispatch, others); err != nil {
			return err
		} else if ok {
			events = []queuedEvent{all}
		}
	}
	d.queue = append(d.queue, events...)
	return nil
}

// nextJob returns a name for the next job that is unique within the run.
func (d *dispatcher) nextJob() string { return fmt.Sprintf("%s-%d", d.session.ID, d.number+1) }

// writeJob writes the job of the next dispatch. It may have secrets, so it is held
// by a session whose keys go with it.
func (d *dispatcher) writeJob(ctx context.Context, job runner.Job) error {
	dispatch, holder := keys.DispatchName(d.number+1), d.session
	if d.order != nil {
		holder = cmp.Or(d.session.FenceSession(), holder)
	}
	pair := &api.KVPair{Key: d.layout().Job(dispatch), Value: marshal(jobSpec{job, d.wait}), Session: holder.ID}
	op := consul.Operation{Action: "write job to " + pair.Key, Permission: "key:write on " + d.layout().Folder()}
	err := d.Do(ctx, op, func(ctx context.Context) error {
		acquired, _, err := d.API.KV().Acquire(pair, d.Write(ctx))
		if err == nil && !acquired {
			err = holder.WhyNotAcquired(ctx)
		}
		return err
	})
	if consul.HasStatus(err, http.StatusRequestEntityTooLarge) {
		err = fmt.Errorf("the command, with its arguments and input, is too large: %w", err)
	}
	if err == nil {
		d.Log.Debug("job written", "dispatch", dispatch, "key", pair.Key, "bytes", len(pair.Value))
		d.number++
	}
	return err
}

// toAll returns the event of a dispatch for all nodes that pass the filter.
func (d *dispatcher) toAll(dispatch string, names []string) queuedEvent {
	return queuedEvent{dispatch, names, false, newEvent(d.layout().EventPrefix(dispatch), d.filter, d.session.ID)}
}

// byName returns as many events of a dispatch as the names of its nodes need.
func (d *dispatcher) byName(dispatch string, names []string, filter nodeFilter) (events []queuedEvent) {
	event := func(names string) *api.UserEvent {
		e := newEvent(d.layout().EventPrefix(dispatch), filter, d.session.ID)
		e.NodeFilter = names
		return e
	}
	for _, group := range groupNames(names, func(names string) bool { return eventSize(event(names)) <= maxEventSize }) {
		events = append(events, queuedEvent{dispatch, group, true, event(nameFilter(group))})
	}
	return events
}

// lockOut keeps nodes and servers from taking the job of a dispatch. Its event can
// then go to all nodes, which costs less than hundreds that name them. ok is false
// if some of their acks can't be locked.
func (d *dispatcher) lockOut(ctx context.Context, dispatch string, names []string) (ok bool, err error) {
	names = append(names, d.servers...)
	if fenced, _, err := d.lockAcks(ctx, dispatch, names); len(fenced) < len(names) {
		return false, err
	}
	return !slices.ContainsFunc(names, func(name string) bool { return keys.NodeName(name) == "" }), nil
}

// fence makes sure that silent nodes never take the job from the dispatches that
// offered it, unless they have already. The next listing then has their acks.
func (d *dispatcher) fence(ctx context.Context, silent map[string][]string) error {
	if d.session == nil {
		return consul.ErrSessionLost // and no new one was opened
	}
	for dispatch, names := range silent {
		fenced, foreign, err := d.lockAcks(ctx, dispatch, names)
		if d.nodes.Fenced(fenced, foreign, d.Clock.Now()); err != nil {
			return err
		}
	}
	return nil
}

// lockAcks is fenceGroup for any number of nodes. It makes several transactions at
// once, which Consul commits together.
func (d *dispatcher) lockAcks(ctx context.Context, dispatch string, names []string) (fenced, foreign []string, err error) {
	const group, atOnce = consul.MaxTxnOps - 1, 8
	for part := range slices.Chunk(names, group*atOnce) {
		if err = cmp.Or(err, d.session.EnsureFenceSession(ctx)); err != nil {
			break
		}
		var mu sync.Mutex // guards the results
		var transactions sync.WaitGroup
		for names := range slices.Chunk(part, group) {
			transactions.Go(func() {
				locked, others, failed := d.fenceGroup(ctx, dispatch, names)
				mu.Lock()
				defer mu.Unlock()
				fenced, foreign, err = append(fenced, locked...), append(foreign, others...), cmp.Or(err, failed)
			})
		}
		transactions.Wait()
	}
	return fenced, foreign, err
}

// fenceGroup locks the acks of nodes with the session of the fences, so that their
// agents can't write them. The dispatch has to be open. If some acks are locked
// already, it repeats its transaction, which then checks who has locked them. If
// another program has, the node is foreign. Otherwise it has taken the job.
func (d *dispatcher) fenceGroup(ctx context.Context, dispatch string, silent []string) (fenced, foreign []string, err error) {
	job := d.layout().Job(dispatch)
	lease := job // says that the session lives
	if d.order != nil {
		lease = d.order.LockKey()
	}
	op := consul.Operation{Action: "fence nodes under " + job, Permission: "key:write and key:read on " + d.layout().Folder()}
	var held []string
	for {
		ops := slices.Concat(
			[]*api.KVTxnOp{{Verb: api.KVCheckSession, Key: lease, Session: d.session.ID}},
			d.ackOps(api.KVLock, dispatch, silent, d.session.FenceSession().ID),
			d.ackOps(api.KVCheckSession, dispatch, held, d.session.ID),
		)
		refusals, err := d.Apply(ctx, op, ops...)
		if err != nil {
			return nil, nil, err
		}
		if len(refusals) == 0 {
			d.Log.Debug("fenced", "dispatch", dispatch, "nodes", silent)
			return silent, foreign, nil
		}
		var stillSilent, stillHeld []string
		for i, name := range slices.Concat(silent, held) {
			reason, refused := refusals[i+1]
			switch {
			case !refused && i < len(silent):
				stillSilent = append(stillSilent, name)
			case !refused:
				stillHeld = append(stillHeld, name)
			case i >= len(silent):
				foreign = append(foreign, name)
			case strings.Contains(reason, "lock is already held"):
				stillHeld = append(stillHeld, name)
			case strings.Contains(reason, "due to lock delay"):
				// A session that held the ack has ended: the run's own, or that of
				// another program.
				if _, err := d.session.Read(ctx); err != nil {
					return nil, nil, err
				}
				foreign = append(foreign, name)
			default:
				return nil, nil, fmt.Errorf("%s: %w: %s", op.Action, consul.ErrSessionLost, reason)
			}
		}
		if reason, refused := refusals[0]; refused {
			return nil, nil, fmt.Errorf("%s: %w: %s", op.Action, consul.ErrSessionLost, reason)
		}
		silent, held = stillSilent, stillHeld
	}
}

// ackOps returns an operation for the ack of each node.
func (d *dispatcher) ackOps(verb api.KVOp, dispatch string, names []string, session string) (ops []*api.KVTxnOp) {
	for _, name := range names {
		ops = append(ops, &api.KVTxnOp{Verb: verb, Key: d.layout().Ack(dispatch, name), Session: session})
	}
	return ops
}

// close deletes the jobs of dispatches whose nodes have all taken the job or are
// fenced. After that a late copy of their events is harmless: an agent that was
// killed may get one when it is back. So if that fails, one of tasks goes on trying.
func (d *dispatcher) close(ctx context.Context, dispatches []string, tasks *sync.WaitGroup) {
	for group := range slices.Chunk(dispatches, consul.MaxTxnOps) {
		var ops []*api.KVTxnOp
		for _, dispatch := range group {
			ops = append(ops, &api.KVTxnOp{Verb: api.KVDelete, Key: d.layout().Job(dispatch)})
		}
		op := consul.Operation{Action: "close dispatches", Permission: "key:write on " + d.layout().Folder(), Timeout: consul.CleanUpTimeout, RetryFor: math.MaxInt64, Background: true}
		err := d.Try(ctx, op, func(ctx context.Context) error {
			_, _, err := d.Transact(ctx, ops)
			return err
		})
		if d.Log.Debug("closing", "dispatches", group, "error", err); err != nil {
			tasks.Go(func() { d.Apply(ctx, op, ops...) })
		}
	}
}

// A queuedEvent is an event of a dispatch that has not gone out yet.
type queuedEvent struct {
	dispatch string
	names    []string // the nodes that it is for; nil if they are not known
	byName   bool     // the event names them
	event    *api.UserEvent
}

// An eventQueue sends events as fast as gossip carries them.
type eventQueue struct {
	*consul.Client
	nodes   *nodes.Set
	queue   []queuedEvent
	turn    *consul.Reservation // for the next event, or nil
	trouble backoff
	unsent  error // why an event may not have gone out, or nil
}

// awaitTurn waits for the turn of a run's first event, which has this size.
func (o *eventQueue) awaitTurn(ctx context.Context, size int) error {
	if o.turn = o.Pool.Events.Reserve(consul.EventCost(size), true); !o.turn.Wait(ctx) {
		o.turn = nil
		return consul.ContextError(ctx)
	}
	return nil
}

// leaveTurn gives up the turn of an event that does not go out now.
func (o *eventQueue) leaveTurn() {
	o.turn.Cancel()
	o.turn = nil
}

// next returns what the next event waits for: its turn, after which the caller calls
// fire, or the end of a pause. Both are nil if no node needs an event.
func (o *eventQueue) next() (turn <-chan struct{}, pause <-chan time.Time) {
	for len(o.queue) > 0 && o.queue[0].names != nil && o.nodes.Pending(o.queue[0].dispatch, o.queue[0].names) == nil {
		o.queue = o.queue[1:]
	}
	switch left := time.Until(o.trouble.until); {
	case len(o.queue) == 0:
	case left > 0:
		pause = time.After(left)
	default:
		if o.turn == nil {
			o.turn = o.Pool.Events.Reserve(consul.EventCost(eventSize(o.queue[0].event)), false)
		}
		return o.turn.Ready, nil
	}
	o.leaveTurn()
	return nil, pause
}

// fire fires the next event. It retries only if the event certainly did not go out.
// If it may have, its nodes are fenced and get another one. If the run does not
// know its nodes, it can't fence them. Then fire also retries if Consul says that
// it did nothing.
func (o *eventQueue) fire(ctx context.Context) error {
	next := o.queue[0]
	o.queue, o.turn = o.queue[1:], nil
	names := o.nodes.Pending(next.dispatch, next.names)
	if next.byName && len(names) < len(next.names) {
		next.event.NodeFilter = nameFilter(names)
	}
	retryable := func(err error) bool { return consul.NotSent(err) || names == nil && consul.HadNoEffect(err) }
	op := consul.Operation{Action: "fire event " + eventName, Permission: fmt.Sprintf("event:write on %q", eventName)}
	var id string
	err := o.Retry(ctx, op, retryable, func(ctx context.Context) (err error) {
		id, _, err = o.API.Event().Fire(next.event, o.Write(ctx))
		return err
	})
	var retry time.Time
	switch now := o.Clock.Now(); {
	case err == nil:
		o.Log.Debug("event fired", "dispatch", next.dispatch, "event", id, "node", next.event.NodeFilter)
		o.trouble = backoff{}
	case retryable(err), consul.IsPermanent(err):
		return err
	case ctx.Err() == nil:
		o.Log.Warn("the event may not have gone out", "error", err)
		if o.nodes.Known() && o.trouble.add(err) {
			retry = now.Add(o.trouble.pause)
		}
	}
	o.unsent = cmp.Or(err, o.unsent)
	o.nodes.Fired(next.dispatch, names, o.Clock.Now(), err, retry)
	if err != nil && ctx.Err() != nil && !errors.Is(err, ctx.Err()) {
		return consul.ContextError(ctx) // it has ended just after the request
	}
	if hopeless := o.nodes.Known() && retry.IsZero() && o.nodes.NumAcked() == 0; hopeless || ctx.Err() != nil {
		return err
	}
	return nil
}

// backoff is a period in which Consul has not confirmed any event.
type backoff struct {
	since time.Time     // when it began, or zero
	pause time.Duration // after the last event
	until time.Time     // when the next event may go out
	limit bool          // whether a rate limit has refused the last event
}

// add records that an event may not have gone out. It returns false if the trouble
// has lasted too long to repeat it.
func (t *backoff) add(err error) bool {
	const first, last = 200 * time.Millisecond, 2 * time.Second // gossip takes the first pause on a LAN
	now, pause := time.Now(), min(max(2*t.pause, first), last)
	*t = backoff{cmp.Or(t.since, now), pause, now.Add(pause), consul.HadNoEffect(err)}
	return now.Sub(t.since) <= consul.SessionLifetime
}

// offered records that a new job was written. If a rate limit has refused the last
// event, the next one waits again, because fence and job count towards that limit.
func (t *backoff) offered() {
	if t.limit {
		t.until = time.Now().Add(time.Second)
	}
}
