package consulexec

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/consulexec/consulexec/internal/catalog"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/idempotency"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/runner"
)

// An idempotentRun joins the nodes of a call to the record of its ID, which all calls with
// that ID have in common.
type idempotentRun struct {
	*idempotency.Record
	nodes *nodes.Set
	dead  map[string]bool // nodes that have taken the command, and can't be asked
	stops bool            // the call is Stop, and has not stopped the order yet
}

// commandOf returns what all calls with an ID must agree on, in one form for calls
// that mean the same.
func commandOf(job runner.Spec) []byte {
	text, _ := json.Marshal(struct { // texts can't fail
		Command, Shell string
		Args           []string          `json:",omitempty"`
		Env            map[string]string `json:",omitempty"`
		Stdin          []byte            `json:",omitempty"`
	}{job.Command, job.Shell, job.Args, job.Env, job.Stdin})
	return text
}

// drive makes this call the one that drives the order, as soon as no other does.
// Stop first stops the order. drive calls open when it needs a session.
func (o *idempotentRun) drive(ctx context.Context, open func(context.Context) (*consul.Session, error)) error {
	if o.stops {
		if _, err := open(ctx); err != nil { // so nothing is noted if the token may not
			return err
		}
		if err := o.RequestStop(ctx); err != nil {
			return err
		}
		o.stops = false
	}
	for drives := false; !drives; {
		if err := o.WaitUnlocked(ctx); err != nil {
			return err
		}
		session, err := open(ctx)
		if err == nil {
			drives, err = o.TryLock(ctx, session.ID)
		}
		if err != nil {
			return err
		}
	}
	if !bytes.Equal(o.nodes.Mark, runner.Mark(o.Run)) && o.nodes.Count(nodes.Running) > 0 {
		return fmt.Errorf("%w: its record was deleted, and another call has started over", idempotency.ErrExpired)
	}
	o.nodes.Mark = runner.Mark(o.Run)
	return nil
}

// choose returns the nodes of the call: first those that have taken the command,
// dead ones too, and then the others that the catalog has found. The first stand in
// the order in which the record got them. named has those of WithNodes, or nil.
func (o *idempotentRun) choose(found catalog.Nodes, named []string) catalog.Nodes {
	gone := maps.Clone(o.Acked) // from the catalog
	for _, name := range found.Names {
		delete(gone, idempotency.KeyOf(name))
	}
	found.Down = slices.DeleteFunc(found.Down, func(a catalog.DownNode) bool {
		if delete(gone, idempotency.KeyOf(a.Name)); o.HasAcked(a.Name) {
			o.dead[a.Name] = true
		}
		return o.dead[a.Name]
	})
	for _, n := range gone {
		if named == nil && !n.Outcome.IsFinal() && time.Since(o.Created) < 24*time.Hour {
			o.dead[n.Name] = true
		}
	}
	all := slices.AppendSeq(found.Names, maps.Keys(o.dead))
	if slices.Sort(all); named == nil {
		named = all
	}
	var taken, others []string
	for _, name := range named {
		if _, chosen := slices.BinarySearch(all, name); chosen && o.HasAcked(name) {
			taken = append(taken, name)
		} else if chosen {
			others = append(others, name)
		}
	}
	index := func(name string) uint64 { return o.Acked[idempotency.KeyOf(name)].Index }
	slices.SortStableFunc(taken, func(a, b string) int { return cmp.Compare(index(a), index(b)) })
	found.Names = append(taken, others...)
	return found
}

// recall takes over which nodes have taken the command, and how they have ended.
// If the order is stopped, it has their commands ended, and says who wants that.
func (o *idempotentRun) recall(now time.Time) (stopped error) {
	o.nodes.Restore(func(name string) (nodes.Outcome, bool) {
		n, taken := o.Acked[idempotency.KeyOf(name)]
		return n.Outcome, taken
	}, o.dead, now)
	if o.StoppedBy == nil {
		return nil
	}
	o.nodes.StartKilling(now)
	return fmt.Errorf("%w by %s at %s", idempotency.ErrStopped, o.StoppedBy.Host, o.StoppedBy.At.Local().Format(time.DateTime))
}

// leave ends the call's sessions, if it has any, and notes what nodes have done
// under them. The fences go last: until then, they tell a fence from an agent's
// ack. last says that the call is over.
func (o *idempotentRun) leave(ctx context.Context, session *consul.Session, last bool) error {
	if session == nil {
		return o.Checkpoint(ctx, last)
	}
	if err := o.SaveOutcomes(ctx, session.ID, o.nodes.All()); err != nil {
		session.Client.Log.Debug("the next call with the ID has to query the nodes again", "error", err)
	}
	if err := session.Destroy(ctx); err != nil {
		return err
	}
	if err := o.Checkpoint(ctx, last); err != nil || session.FenceSession() == nil {
		return err
	}
	return session.FenceSession().Destroy(ctx)
}
