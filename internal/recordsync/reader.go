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

// A Reader reads the record once, without taking the lock. It serves a call that only fetches the
// output of commands that other calls started.
type Reader struct {
	restorer

	// NotStarted contains an error for each node that WithNodes names and that has not started the
	// command, up to explain.MaxListedNodes errors.
	NotStarted []error
}

// NewReader returns a Reader for a call. [Reader.Read] must succeed before any other method is
// called.
func NewReader(cfg *settings.Settings, client *consul.Client, rollout *rollout.Rollout) *Reader {
	return &Reader{restorer: newRestorer(cfg, client, rollout)}
}

// Head returns the record's head, which contains what the first call set for all later calls.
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

	// Ignore an error from the catalog. The call then also queries nodes that are down, which only
	// takes longer.
	if found, err := catalog.Find(ctx, r.client, consul.StartRetryTime, catalog.Selection{}); err == nil {
		r.agents = found.Agents
	}
	return nil
}

// Expect makes the run expect the nodes that have started the command. The run queries them with
// [runner.ReadJob], because a status query would affect the run that is being read.
func (r *Reader) Expect() {
	r.nodes.AdoptMark(runner.Mark(r.record.Head.RunName)) // cannot fail: the set is still empty

	history := r.outcomesOf(r.recordedNodes())
	history.Nodes.Stopped = false // this call kills nothing, and wants even a stopped run's output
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
