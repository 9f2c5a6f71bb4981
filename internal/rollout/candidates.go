package rollout

import (
	"github.com/consulexec/consulexec/internal/checks"
	"github.com/consulexec/consulexec/internal/nodes"
)

// This file tells a planner about the nodes.

// newPlanner returns a planner for the waiting nodes that satisfy isCandidate. The planner assumes
// that commands which have not ended yet will succeed. When a batch is about to begin, there are no
// such commands.
func (r *Rollout) newPlanner(isCandidate func(*member) bool) *planner {
	p := &planner{sizes: r.config.Batches, total: r.numAlive, floor: r.floor.size}
	if r.members.watchesServices {
		p.quotas = newQuotas()
	}
	willSucceed := func(m *member) bool { return m.isOnCourse() && !isCandidate(m) }

	candidates := make([]candidate, 0, r.set.Count(nodes.Waiting))
	for m := range r.members.all {
		// Count only selected nodes. A success on a node that is merely in the record, such as a
		// staging node, does not replace a canary.
		isSuccess := m.IsSelected() && willSucceed(m)
		membership := r.addToQuotas(p.quotas, m, isSuccess)
		if isSuccess {
			p.countSuccess(!m.baseline.OutOfService, membership)
		}
		if isCandidate(m) {
			c := r.candidateOf(m)
			c.membership = membership
			candidates = append(candidates, c)
		}
	}
	p.enqueue(candidates)

	for _, provider := range r.floor.providers(willSucceed) {
		if !provider.hasFailed {
			p.capacity.add(provider.level, 1)
		}
	}
	return p
}

// addToQuotas adds a node to q, and returns its membership. It returns nil if q is nil, or if the node
// is not selected, was passed over as down, or has services that are not known.
func (r *Rollout) addToQuotas(q *quotas, m *member, willSucceed bool) *membership {
	resident := r.Health.census.of(m.Name)
	if q == nil || !m.IsSelected() || m.Phase == nodes.Down || resident == nil {
		return nil
	}

	// A service or node that the gate drained is still part of a batch, and so takes up its quota.
	isAtGate := m.isWaiting() && m.services.IsAtGate
	membership := q.add(m.Name, m.serves(resident.services, isAtGate || willSucceed))
	q.addToCohorts(membership, m.baseline, m.services)

	health := m.healthIn(r.Health.answer)
	isUp := willSucceed || m.isDrained(health) || WhyDown(health, false) == ""
	if isUp && !m.HasFailed() {
		q.fleet++
	}
	if isUp && resident.services.IsServer {
		membership.join(&q.servers) // a server votes whatever its checks say
	}

	isServing := !health.Level.IsOutOfService()
	if m.isWaiting() {
		// The baseline ignores maintenance that this call's gate began. A node that an earlier call's
		// gate left in maintenance will not start.
		isServing = !m.baseline.OutOfService || (isAtGate && !health.IsInMaintenance())
	}
	if isServing {
		membership.serve()
	}
	return membership
}

// candidateOf returns what the planner needs to know about a node that is waiting for a batch, apart
// from its membership.
func (r *Rollout) candidateOf(m *member) candidate {
	c := candidate{name: m.Name, level: checks.Healthy, hasServed: !m.baseline.OutOfService}
	if r.Health.isOn() {
		c.level = r.floor.healthOf(m.Name).Level
		c.down = m.whyDown(r.Health.answer)
		c.isPostponed = m.postponed
	}
	return c
}
