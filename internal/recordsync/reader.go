package recordsync

import (
	"context"
	"fmt"
	"slices"

	"github.com/consulexec/consulexec/internal/catalog"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/explain"
	"github.com/consulexec/consulexec/internal/optionname"
	"github.com/consulexec/consulexec/internal/recordstore"
	"github.com/consulexec/consulexec/internal/rollout"
	"github.com/consulexec/consulexec/internal/runner"
	"github.com/consulexec/consulexec/internal/settings"
	"github.com/consulexec/consulexec/internal/targets"
)

// A Reader reads the record once, without its lock, for a call that only fetches the output of others.
type Reader struct {
	restorer

	// NotStarted has an error for the first few names of WithNodes that the record lacks.
	NotStarted []error
}

// NewReader returns the Reader of a call. [Reader.Read] must succeed before any other method is called.
func NewReader(cfg *settings.Settings, client *consul.Client, rollout *rollout.Rollout) *Reader {
	return &Reader{restorer: newRestorer(cfg, client, rollout)}
}

// Head returns what the first call has set for all later ones.
func (r *Reader) Head() recordstore.Head { return r.record.Head }

// Read reads the record. It fails if none of the call's nodes has started the command.
func (r *Reader) Read(ctx context.Context) error {
	record, err := recordstore.PeekAtNodes(ctx, r.client, r.cfg.Prefix, r.cfg.ID)
	if err != nil {
		return ExplainUnknownID(r.cfg, err)
	}
	r.record = record

	started := r.record.AckedNames()
	if !slices.ContainsFunc(started, r.isMember) {
		names := explain.JoinWithin(r.cfg.Names, explain.MaxListBytes)
		problem := explain.WithDetail("has started the command", names)
		if len(r.cfg.Names) == 1 {
			problem = explain.WithSimilarName(problem, r.cfg.Names[0], started)
		}
		return fmt.Errorf("%w %s", targets.ErrNone, problem)
	}
	for _, name := range r.cfg.Names {
		if !r.record.HasAcked(name) && len(r.NotStarted) < explain.MaxListedNodes {
			problem := explain.WithSimilarName("this node has not started the command", name, started)
			err := r.cfg.Style.Errorf(optionname.CallOf("WithNodes", name), "%s", problem)
			r.NotStarted = append(r.NotStarted, err)
		}
	}

	// Without the catalog, nodes that are down only take longer.
	if found, err := catalog.Find(ctx, r.client, consul.StartRetryTime, catalog.Selection{}); err == nil {
		r.agents = found.Agents
	}
	return nil
}

// Expect expects the nodes that have started. They get the queries of [runner.ReadJob], because status
// queries would affect the run.
func (r *Reader) Expect() {
	r.nodes.AdoptMark(runner.Mark(r.record.Head.RunName)) // the set is still empty

	history := r.outcomesOf(r.recordedNodes())
	history.Nodes.Stopped = false // this call kills nothing, and wants the output nevertheless
	for name, outcome := range history.Nodes.Members {
		history.Nodes.Members[name] = outcome.WithoutOutputReasons()
	}
	r.rollout.Expect(rollout.Selection{}) // Restore adds the nodes
	r.rollout.Restore(history, r.client.Clock.Now())
	r.RestoreHealth()
	if r.record.IsLocked() {
		r.nodes.LeaveToOtherCall()
	}
}
