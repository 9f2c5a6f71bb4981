package rollout

import (
	"regexp"
	"time"

	"github.com/consulexec/consulexec/internal/nodes"
)

// A History is what the record of an idempotent run says about earlier batches.
type History struct {
	Nodes nodes.History

	// Health has an entry for each node.
	Health map[string]HealthHistory

	// Progress has the batches of all calls. It lacks the last of this call if a write has failed.
	Progress nodes.Progress
}

// A HealthHistory is what the record says about a node that has started, for the service of this call.
type HealthHistory struct {
	Baseline    Baseline
	InstanceIDs *regexp.Regexp // the instances that count, or nil for all
	Verdict     nodes.Verdict  // of the last wait; Unverified if there was none
}

// Restore is [nodes.Controller.Restore]. If other calls have run nodes or judged them, the wait and the gate
// are due again.
func (r *Rollout) Restore(history History, now time.Time) {
	if history.Progress.Batch >= r.progress.Batch {
		r.progress = history.Progress
	}

	haveOthersRunNodes := r.controller.Restore(history.Nodes, now, func(n *nodes.Node, isAckNew bool) {
		m := r.members.of(n)
		recorded := history.Health[n.Name]

		m.judged = m.judged || history.Nodes.Judged[n.Name]
		if isAckNew {
			m.baseline = recorded.Baseline
			m.instanceIDs = recorded.InstanceIDs
		}

		isRetracted := r.Health.restoreVerdict(m, recorded.Verdict, r.config.Date())
		if isRetracted {
			r.repeatWaitAndGate()
		}
	})

	var writtenOff []string
	for name := range history.Nodes.WrittenOff {
		if history.Health[name].Verdict.Kind == nodes.Unhealthy {
			writtenOff = append(writtenOff, name)
		}
	}
	r.floor.restore(writtenOff)

	if haveOthersRunNodes && r.Health.isOn() {
		r.repeatWaitAndGate()
	}
}

// EndOffers is [nodes.Controller.EndOffers].
func (r *Rollout) EndOffers() map[string][]string {
	return r.controller.EndOffers()
}

// BeginCleanUp is [nodes.Controller.BeginCleanUp]. If the failure limit has kept this call from judging
// nodes anew, it first fails those that the record has as unhealthy.
func (r *Rollout) BeginCleanUp(now time.Time) map[string][]string {
	if r.set.ReachedMaxFailures() {
		r.Health.adoptRecordedFailures()
	}
	return r.controller.BeginCleanUp(now)
}
