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
	"github.com/consulexec/consulexec/internal/claims"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/runner"
)

// An order joins the nodes of a call to the record of its ID, which all calls with
// that ID have in common.
type order struct {
	*claims.Order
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
func (o *order) drive(ctx context.Context, open func(context.Context) (*consul.Session, error)) error {
	if o.stops {
		if _, err := open(ctx); err != nil { // so nothing is noted if the token may not
			return err
		}
		if err := o.AskStop(ctx); err != nil {
			return err
		}
		o.stops = false
	}
	for drives := false; !drives; {
		if err := o.Wait(ctx); err != nil {
			return err
		}
		session, err := open(ctx)
		if err == nil {
			drives, err = o.Join(ctx, session.ID)
		}
		if err != nil {
			return err
		}
	}
	if !bytes.Equal(o.nodes.Mark, runner.Mark(o.Run)) && o.nodes.Count(nodes.Running) > 0 {
		return fmt.Errorf("%w: its record was deleted, and another call has begun anew", claims.ErrSpent)
	}
	o.nodes.Mark = runner.Mark(o.Run)
	return nil
}

// choose returns the nodes of the call: first those that have taken the command,
// dead ones too, and then the others that the catalog has found. The first stand in
// the order in which the record got them. named has those of WithNodes, or nil.
func (o *order) choose(found catalog.Nodes, named []string) catalog.Nodes {
	gone := maps.Clone(o.Taken) // from the catalog
	for _, name := range found.Names {
		delete(gone, claims.KeyOf(name))
	}
	found.Absent = slices.DeleteFunc(found.Absent, func(a catalog.Absence) bool {
		if delete(gone, claims.KeyOf(a.Name)); o.HasTaken(a.Name) {
			o.dead[a.Name] = true
		}
		return o.dead[a.Name]
	})
	for _, n := range gone {
		if named == nil && !n.End.IsFinal() && time.Since(o.Began) < 24*time.Hour {
			o.dead[n.Name] = true
		}
	}
	all := slices.AppendSeq(found.Names, maps.Keys(o.dead))
	if slices.Sort(all); named == nil {
		named = all
	}
	var taken, others []string
	for _, name := range named {
		if _, chosen := slices.BinarySearch(all, name); chosen && o.HasTaken(name) {
			taken = append(taken, name)
		} else if chosen {
			others = append(others, name)
		}
	}
	index := func(name string) uint64 { return o.Taken[claims.KeyOf(name)].Index }
	slices.SortStableFunc(taken, func(a, b string) int { return cmp.Compare(index(a), index(b)) })
	found.Names = append(taken, others...)
	return found
}

// recall takes over which nodes have taken the command, and how they have ended.
// If the order is stopped, it has their commands ended, and says who wants that.
func (o *order) recall(now time.Time) (stopped error) {
	o.nodes.Claim(func(name string) (nodes.End, bool) {
		n, taken := o.Taken[claims.KeyOf(name)]
		return n.End, taken
	}, o.dead, now)
	if o.Stop == nil {
		return nil
	}
	o.nodes.EndCommands(now)
	return fmt.Errorf("%w by %s at %s", claims.ErrStopped, o.Stop.Host, o.Stop.At.Local().Format(time.DateTime))
}

// leave ends the call's sessions, if it has any, and notes what nodes have done
// under them. The fences go last: until then, they tell a fence from an agent's
// ack. last says that the call is over.
func (o *order) leave(ctx context.Context, session *consul.Session, last bool) error {
	if session == nil {
		return o.Settle(ctx, last)
	}
	if err := o.Report(ctx, session.ID, o.nodes.All()); err != nil {
		session.Log.Debug("the next call with the ID has to ask the nodes again", "error", err)
	}
	if err := session.Destroy(ctx); err != nil {
		return err
	}
	if err := o.Settle(ctx, last); err != nil || session.Fences() == nil {
		return err
	}
	return session.Fences().Destroy(ctx)
}
