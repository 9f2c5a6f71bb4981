package nodes

import (
	"cmp"
	"fmt"
	"regexp"

	"github.com/consulexec/consulexec/internal/checks"
)

// This file applies the last answer about health to single nodes: whether one may start, and whether it
// is as healthy afterwards as it was before.

// A Baseline is the health of a node just before its batch. The record of an idempotent run stores it.
type Baseline struct {
	Passing      int  `json:",omitempty"` // so many instances must be passing afterwards too
	OutOfService bool `json:",omitempty"` // so its success is no canary for nodes that serve
}

// WhyDown returns why a rollout must not start a node with this health, or "".
func WhyDown(health checks.Health, needsService bool) Code {
	switch {
	case !health.HasAgent():
		return LeftCatalog
	case health.IsAgentDown():
		return AgentDown
	case health.IsInMaintenance():
		return InMaintenance
	case health.Level == checks.Missing && needsService:
		return NoService
	default:
		return ""
	}
}

// WaiveService lets a selected node start even if it lacks the service at its turn.
func (s *Set) WaiveService(name string) {
	s.byName[name].needsNoService = true
}

// NeedsService reports whether a selected node may only start if it has the service.
func (s *Set) NeedsService(name string) bool {
	return !s.byName[name].needsNoService
}

// RequireInstances sets the least Baseline.Passing of a selected node, whatever it has before its batch.
func (s *Set) RequireInstances(name string, count int) {
	s.byName[name].minPassing = count
}

// HealthOf returns what the last answer says about a node, and about those of its instances that count.
func (s *Set) HealthOf(n *Node) checks.Health {
	return s.health.answer.Of(n.Name, n.instanceIDs)
}

// ServesUncounted reports whether a node that is still to start serves, but has no instance that counts.
func (s *Set) ServesUncounted(n *Node) bool {
	if n.Phase != Waiting || !n.needsNoService {
		return false
	}
	return s.HealthOf(n).Level == checks.Missing && !s.health.answer.Of(n.Name, nil).Level.IsOutOfService()
}

// isDrained reports whether the gate may have put a node into maintenance, in preparation for its batch.
func (n *Node) isDrained(health checks.Health) bool {
	return n.approved && health.IsInMaintenance() && !health.IsAgentDown()
}

// updateBaselines applies a new answer to the nodes that are still to start.
func (s *Set) updateBaselines() {
	for _, n := range s.nodes {
		if n.Phase == Waiting {
			n.updateBaseline(s.HealthOf(n))
		}
	}
}

func (n *Node) updateBaseline(health checks.Health) {
	if n.isDrained(health) {
		return
	}

	n.Baseline.OutOfService = health.Level.IsOutOfService()
	if n.approved && n.Baseline.OutOfService {
		return // a gate may also drain by failing a check, and the instances have to come back
	}
	n.Baseline.Passing = max(health.Passing, n.minPassing)
}

// candidateOf returns what the choice of a batch needs to know about a node that waits for one.
func (s *Set) candidateOf(n *Node) candidate {
	c := candidate{name: n.Name, level: checks.Healthy, hasServed: !n.Baseline.OutOfService}
	if !s.readsHealth() {
		return c
	}

	health := s.HealthOf(n)
	c.level = s.healthForFloor(n.Name).Level
	switch {
	case !n.isDrained(health):
		c.down = WhyDown(health, !n.needsNoService)
	case health.Level == checks.Missing && !n.needsNoService:
		c.down = NoService
	}
	return c
}

// failingCheck returns why a node with this health is not healthy.
func failingCheck(health checks.Health) Check {
	worst := health.Worst()
	return Check{ID: worst.CheckID, Status: worst.Status, Output: cmp.Or(worst.Output, worst.Notes)}
}

// notPassing returns those of the matching nodes that are not healthy in an answer, by name.
func (s *Set) notPassing(answer checks.Snapshot, matches func(*Node) bool) map[string]Check {
	found := make(map[string]Check)
	for _, n := range s.nodes {
		if !matches(n) {
			continue
		}

		health := answer.Of(n.Name, n.instanceIDs)
		if health.Level != checks.Healthy {
			found[n.Name] = failingCheck(health)
		} else if health.Passing < n.Baseline.Passing {
			const format = "the catalog has only %d of the %d instances that were passing before the command"
			found[n.Name] = Check{Output: fmt.Sprintf(format, health.Passing, n.Baseline.Passing)}
		}
	}
	return found
}

// AlreadyUnhealthy returns the nodes that are still to start and are not healthy, by name.
func (s *Set) AlreadyUnhealthy() map[string]Check {
	if !s.readsHealth() {
		return nil
	}
	return s.notPassing(s.health.answer, (*Node).isWaiting)
}

// isSameRegexp reports whether two expressions, which may be nil, have the same text.
func isSameRegexp(a, b *regexp.Regexp) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.String() == b.String()
}
