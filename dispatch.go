package consulexec

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"os"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/reader"
	"github.com/consulexec/consulexec/internal/runner"
)

// dispatcher sends the job of a session to nodes, in dispatches. Each dispatch has its
// own key for the job. To close a dispatch, the run deletes that key. Without it, no
// agent begins the job. Only the goroutine of Exec.run uses the dispatcher.
type dispatcher struct {
	*consul.Client
	prefix  string
	session *consul.Session
	lease   string // with an ID, the key that says that the session lives; or empty
	filter  nodeFilter
	byName  bool                             // all events address nodes by name
	job     func(dispatch string) runner.Job // the name of the dispatch is unique within the run
	wait    time.Duration

	number int  // how many dispatches have a job
	unused bool // the last of them has no nodes yet
}

// base returns the folder of the session's keys, with a slash at its end.
func (d *dispatcher) base() string { return d.prefix + "/" + d.session.ID + "/" }

// path returns the path of a key in a dispatch.
func (d *dispatcher) path(key reader.Key) string { return d.base() + key.Path(d.session.ID) }

// prepare writes the job of the first dispatch, before its nodes are known.
func (d *dispatcher) prepare(ctx context.Context) (err error) {
	_, err = d.writeJob(ctx, d.job)
	d.unused = err == nil
	return err
}

// writeJob writes a job for the next dispatch. It returns the name that keys have for
// the dispatch.
func (d *dispatcher) writeJob(ctx context.Context, make func(dispatch string) runner.Job) (dispatch string, err error) {
	dispatch = dispatchName(d.number + 1)
	document := marshal(jobSpec{Job: make(fmt.Sprintf("%s-%d", d.session.ID, d.number+1)), Wait: d.wait})
	// The job may have secrets, so it has to go with its session.
	holder := d.session
	if fences := d.session.Fences(); fences != nil && d.lease != "" {
		holder = fences
	}
	job := &api.KVPair{
		Key:     d.path(reader.Key{Dispatch: dispatch, Kind: reader.Job}),
		Value:   document,
		Session: holder.ID,
	}
	op := consul.Operation{Doing: "write job to " + job.Key, Need: "key:write on " + d.base()}
	err = d.Do(ctx, op, func(ctx context.Context) error {
		acquired, _, err := d.API.KV().Acquire(job, d.Write(ctx))
		if err == nil && !acquired {
			err = holder.WhyNotAcquired(ctx)
		}
		return err
	})
	if consul.HasStatus(err, http.StatusRequestEntityTooLarge) {
		err = fmt.Errorf("the command, with its arguments and input, is too large: %w", err)
	}
	if err == nil {
		d.Log.Debug("job written", "dispatch", dispatch, "key", job.Key, "bytes", len(job.Value))
		d.number++
	}
	return dispatch, err
}

// open returns the name of a dispatch that has a job and no nodes yet.
func (d *dispatcher) open(ctx context.Context) (dispatch string, err error) {
	if d.unused {
		d.unused = false
		return dispatchName(d.number), nil
	}
	return d.writeJob(ctx, d.job)
}

// A firing is an event of a dispatch that has not gone out yet.
type firing struct {
	dispatch string
	names    []string // the nodes that it is for; nil if they are not known
	byName   bool     // the event names them
	event    *api.UserEvent
}

// plan returns the events of a dispatch: one if the run's filter selects its nodes, or
// else as many as their names need. Only the first dispatch can address nodes by the
// filter.
func (d *dispatcher) plan(dispatch string, names []string) []firing {
	if !d.byName && dispatch == "" {
		return []firing{{names: names, event: d.event(dispatch, nil)}}
	}
	var plan []firing
	for _, group := range groupNames(names, func(filter string) bool { return d.fits(dispatch, filter) }) {
		plan = append(plan, firing{dispatch: dispatch, names: group, byName: true, event: d.event(dispatch, group)})
	}
	return plan
}

// planAsk returns the events of a dispatch that asks nodes. They address nodes by name: a
// node that has the job must be asked even if its services have changed.
func (d *dispatcher) planAsk(dispatch string, names []string) []firing {
	byName := *d
	byName.filter, byName.byName = nodeFilter{}, true
	return byName.plan(dispatch, names)
}

// event returns an event of a dispatch: for the nodes with these names, or for
// all that pass the filter if there are none.
func (d *dispatcher) event(dispatch string, names []string) *api.UserEvent {
	e := newEvent(dispatchPrefix(d.prefix, d.session.ID, dispatch), d.filter, d.session.ID)
	if names != nil {
		e.NodeFilter = nameFilter(names)
	}
	return e
}

// fits reports whether gossip takes an event of the dispatch with this filter
// for names.
func (d *dispatcher) fits(dispatch, filter string) bool {
	e := d.event(dispatch, nil)
	e.NodeFilter = filter
	return eventSize(e) <= maxEventSize
}

// fire fires an event. It retries only if the event certainly did not go out. If the
// event may have gone out in spite of a failure, fire returns that failure as
// uncertain. If the run does not know its nodes, it can't fence them. Then fire also
// retries if Consul says that it did nothing.
func (d *dispatcher) fire(ctx context.Context, next firing) (uncertain, err error) {
	retryable := func(err error) bool {
		return consul.NotSent(err) || next.names == nil && consul.WasRefused(err)
	}
	op := consul.Operation{Doing: "fire event " + next.event.Name, Need: fmt.Sprintf("event:write on %q", next.event.Name)}
	var id string
	err = d.Retry(ctx, op, retryable, func(ctx context.Context) (err error) {
		id, _, err = d.API.Event().Fire(next.event, d.Write(ctx))
		return err
	})
	switch {
	case err == nil:
		d.Log.Debug("event fired", "dispatch", next.dispatch, "event", id, "node", next.event.NodeFilter)
		return nil, nil
	case retryable(err), consul.IsRefusal(err):
		return nil, err
	}
	if ctx.Err() == nil {
		d.Log.Warn("the event may not have gone out", "error", err)
	}
	return err, nil
}

// fence makes sure that silent nodes never take the job from a dispatch. It locks their
// acks with the session of the fences, so their agents can't write them. It returns the
// nodes that are fenced, and as foreign those whose ack is locked by the session of
// another program. The other nodes have taken the job. The dispatch has to be open.
func (d *dispatcher) fence(ctx context.Context, dispatch string, names []string) (fenced, foreign []string, err error) {
	for group := range slices.Chunk(names, consul.MaxTxnOps-1) {
		locked, others, err := d.fenceGroup(ctx, dispatch, group)
		if err != nil {
			return fenced, foreign, err
		}
		fenced, foreign = append(fenced, locked...), append(foreign, others...)
	}
	return fenced, foreign, nil
}

// fenceGroup fences nodes in one transaction. If some acks are locked already, it
// repeats the transaction, which then checks who has locked them.
func (d *dispatcher) fenceGroup(ctx context.Context, dispatch string, silent []string) (fenced, foreign []string, err error) {
	job := d.path(reader.Key{Dispatch: dispatch, Kind: reader.Job})
	lease := cmp.Or(d.lease, job)
	op := consul.Operation{Doing: "fence nodes under " + job, Need: "key:write and key:read on " + d.base()}
	var held []string
	for {
		ops := slices.Concat(
			[]*api.KVTxnOp{{Verb: api.KVCheckSession, Key: lease, Session: d.session.ID}},
			d.ackOps(api.KVLock, dispatch, silent, d.session.Fences().ID),
			d.ackOps(api.KVCheckSession, dispatch, held, d.session.ID),
		)
		var refusals consul.Refusals
		err := d.Do(ctx, op, func(ctx context.Context) (err error) {
			_, refusals, err = d.Transact(ctx, ops)
			return err
		})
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
				return nil, nil, fmt.Errorf("%s: %w: %s", op.Doing, consul.ErrSessionLost, reason)
			}
		}
		if reason, refused := refusals[0]; refused {
			return nil, nil, fmt.Errorf("%s: %w: %s", op.Doing, consul.ErrSessionLost, reason)
		}
		silent, held = stillSilent, stillHeld
	}
}

// ackOps returns an operation for the ack of each node.
func (d *dispatcher) ackOps(verb api.KVOp, dispatch string, names []string, session string) []*api.KVTxnOp {
	var ops []*api.KVTxnOp
	for _, name := range names {
		ack := d.path(reader.Key{Dispatch: dispatch, Node: nodes.KeyName(name), Kind: reader.Ack})
		ops = append(ops, &api.KVTxnOp{Verb: verb, Key: ack, Session: session})
	}
	return ops
}

// close deletes the jobs of dispatches whose nodes have all taken the job or are
// fenced. After that a late copy of their events is harmless. A failure is
// harmless too: the job goes with the session.
func (d *dispatcher) close(ctx context.Context, dispatches []string) {
	for group := range slices.Chunk(dispatches, consul.MaxTxnOps) {
		var ops []*api.KVTxnOp
		for _, dispatch := range group {
			ops = append(ops, &api.KVTxnOp{Verb: api.KVDelete, Key: d.path(reader.Key{Dispatch: dispatch, Kind: reader.Job})})
		}
		op := consul.Operation{Doing: "close dispatches", Need: "key:write on " + d.base(), Timeout: consul.CleanUpTimeout}
		err := d.Try(ctx, op, func(ctx context.Context) error {
			_, _, err := d.Transact(ctx, ops)
			return err
		})
		if err != nil && ctx.Err() == nil {
			d.Log.Debug("not closed", "error", err)
			return
		}
		d.Log.Debug("closed", "dispatches", group)
	}
}

// deleteKeys deletes the run's folder. Consul has already deleted the keys of the run's
// own sessions. Other programs have written what is left.
func (d *dispatcher) deleteKeys(ctx context.Context) error {
	op := consul.Operation{Doing: "delete " + d.base(), Need: "key:write on " + d.base(), Timeout: consul.CleanUpTimeout}
	err := d.Do(ctx, op, func(ctx context.Context) error {
		_, err := d.API.KV().DeleteTree(d.base(), d.Write(ctx))
		return err
	})
	if err == nil {
		d.Log.Debug("keys deleted", "prefix", d.base())
	}
	return err
}

// startJob returns the job that runs the command, or the one that ends it if nobody knows
// which nodes run it.
func (r *run) startJob(dispatch string) runner.Job {
	if r.nodes.Ending() {
		return runner.End(r.onNodes, dispatch, false, 0, r.stay())
	}
	job := r.job
	if job.Reason != "" {
		job.Reason = r.logLine()
	}
	return job.Job(r.onNodes, dispatch)
}

// logLine returns what WithReason writes to the system log of each node. The values are
// quoted: a line break could forge a line.
func (r *run) logLine() string {
	host, err := os.Hostname()
	if err != nil {
		host = "unknown"
	}
	name := strconv.Itoa(os.Getuid())
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	line := fmt.Sprintf("run=%q user=%q host=%q pid=%d reason=%q", cmp.Or(r.config.id, r.id), name, host, os.Getpid(), r.job.Reason)
	if !r.job.IsScript() {
		line += fmt.Sprintf(" command=%q", r.job.Command[:min(len(r.job.Command), maxLogged)])
	}
	return line
}

// stay returns how long nodes remember the run after its end.
func (r *run) stay() time.Duration {
	if r.order != nil {
		return stayOfID(r.order.Keep)
	}
	return r.job.Stay
}

// lockOut keeps nodes, and Consul's servers if WithoutServers is given, from taking the job of a
// dispatch. Its event can then go to all nodes, which costs less than hundreds that name them.
// ok is false if some of their acks can't be locked.
func (r *run) lockOut(dispatch string, names []string) (ok bool, err error) {
	if r.noServers {
		names = append(names, r.servers...)
	}
	if len(names) == 0 {
		return true, nil
	}
	if err := r.openFences(r.ctx); err != nil {
		return false, err
	}
	fenced, _, err := r.dispatcher.fence(r.ctx, dispatch, names)
	return len(fenced) == len(names) && !slices.ContainsFunc(fenced, func(name string) bool { return nodes.KeyName(name) == "" }), err
}

// manyEvents is more events than gossip carries in a second.
const manyEvents = 30

// askAll locks all other nodes out of a question, so that one event can ask those that pass the
// run's filter. It returns false if that would not reach the nodes that have to be asked, or too
// many others. With an ID, a node that has just joined would never run the command.
// If a node has not answered such an event, its services may have changed.
func (r *run) askAll(dispatch string, asked []*nodes.Node) (bool, error) {
	changed := r.filter.service != nil && slices.ContainsFunc(asked, (*nodes.Node).WasAsked)
	others, few := r.nodes.Others(dispatch)
	if r.names != nil || r.byCatalog() || r.order != nil || changed || r.noServers && len(r.servers) == 0 ||
		!few || eventSize(r.dispatcher.event(dispatch, nil)) > maxEventSize {
		return false, nil
	}
	return r.lockOut(dispatch, others)
}

// fence makes sure that silent nodes never take the job from the dispatches that offered
// it, unless they have already. The next listing then has their acks.
func (r *run) fence(ctx context.Context, silent map[string][]string) error {
	if err := r.openFences(ctx); err != nil {
		return err
	}
	for dispatch, names := range silent {
		fenced, foreign, err := r.dispatcher.fence(ctx, dispatch, names)
		r.nodes.Fenced(fenced, foreign, time.Now())
		if err != nil {
			return err
		}
		if len(fenced)+len(foreign) < len(names) {
			r.reader.Refresh()
		}
	}
	return nil
}

// openFences creates the session of the fences, unless there is one.
func (r *run) openFences(ctx context.Context) error {
	if r.session.Fences() != nil {
		return nil
	}
	err := r.session.CreateFences(ctx)
	if err == nil {
		r.reader.SetFences(r.session.Fences().ID)
	}
	return err
}
