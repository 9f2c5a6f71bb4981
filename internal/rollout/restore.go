package rollout

import (
	"regexp"
	"time"

	"github.com/consulexec/consulexec/internal/nodes"
)

// A History is what the record of a run with an ID says about earlier batches.
type History struct {
	Nodes nodes.History

	// Health contains an entry for each node of Nodes, by name.
	Health map[string]HealthHistory

	// AtGate has the services of the nodes that are still to start, and about which a gate was asked.
	AtGate map[string]Services

	// Progress counts the batches of all calls. If a write to the record failed, it may lack this
	// call's last batch.
	Progress nodes.Progress
}

// A HealthHistory is what the record says about the health of a node that has started. If the call
// that started the node named a different service, Baseline.Passing is 0 and InstanceIDs is this
// call's own.
type HealthHistory struct {
	Baseline    Baseline
	Services    Services
	InstanceIDs *regexp.Regexp // matches the instances that count; nil means all
	Verdict     nodes.Verdict  // from the last wait; Unverified if there was no wait
}

// Restore calls [nodes.Controller.Restore], and also restores the progress, the baselines and the
// verdicts. If other calls have started or judged nodes in the meantime, a run that waits for
// health may have to repeat that wait and ask the gate again.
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
		if r.members.watchesServices {
			r.Health.census.add(n.Name) // if the node failed, its services are out even if it has left
		}

		// Another call may have revoked the node's verification.
		isFailureNew := recorded.Verdict.Kind == nodes.Unhealthy && m.recordedVerdict.Kind != nodes.Unhealthy

		isRetracted := r.Health.restoreVerdict(m, recorded.Verdict, r.config.Date())
		if isRetracted {
			r.repeatWaitAndGate()
		}

		if (isAckNew || isRetracted || isFailureNew) && r.members.watchesServices {
			m.services = recorded.Services
		}

		// This call may have revoked the verification, and not saved that yet.
		if recorded.Verdict.Kind == nodes.Healthy && m.Verdict.Kind != nodes.Unhealthy {
			m.verifyServices()
		}
	})

	for name, recorded := range history.AtGate {
		if m := r.members.named(name); m != nil && m.isWaiting() && r.members.watchesServices {
			m.services = Services{Needs: higherNeeds(recorded.Needs, m.services.Needs), IsAtGate: true}
		}
	}
	r.members.updatePaces(r.Health.answer) // the record may have added nodes

	var writtenOff []string
	for name := range history.Nodes.WrittenOff {
		recorded := history.Health[name]
		isUnhealthy := recorded.Verdict.Kind == nodes.Unhealthy
		if isUnhealthy {
			writtenOff = append(writtenOff, name)
		}
		if r.members.watchesServices && (isUnhealthy || !recorded.Services.IsVerified) {
			r.Health.census.expect(name, recorded.Services)
			r.Health.census.expectIfGone(name, recorded.Services)
		}
	}
	r.floor.restore(writtenOff)

	if haveOthersRunNodes && r.Health.isOn() {
		r.repeatWaitAndGate()
	}
}

// EndOffers calls [nodes.Controller.EndOffers].
func (r *Rollout) EndOffers() map[string][]string {
	return r.controller.EndOffers()
}

// BeginCleanUp calls [nodes.Controller.BeginCleanUp]. A call that has reached the failure limit
// does not wait for health, so it cannot judge the nodes of earlier calls again. In that case,
// BeginCleanUp first fails the unverified nodes that the record lists as unhealthy.
func (r *Rollout) BeginCleanUp(now time.Time) map[string][]string {
	if r.set.ReachedMaxFailures() {
		r.Health.adoptRecordedFailures()
	}
	return r.controller.BeginCleanUp(now)
}
