package rollout

import (
	"cmp"
	"slices"

	"github.com/consulexec/consulexec/internal/checks"
)

// This file finds services that die after their node's first wait, in a run that watches all services.
//
// Each wait looks back only for the services that it awaits anyway, and only at a few nodes for each. So a
// poll grows with the batch and not with the fleet, and an outage of a whole service holds up no wait that
// it would not hold up through the batch's own nodes. Only the last wait looks at all nodes.

const (
	numFirstNodes = 3 // at how many verified nodes of a service each wait looks
	minDeaths     = 2 // one death is too often unrelated to the command
)

// A lookBack says at which finished nodes a poll looks.
type lookBack struct {
	census  *census
	members *members

	// verified has the verified nodes of each service that the wait awaits, by the time of their start.
	// That order is the same in all calls.
	verified map[checks.ServiceKey][]*member

	finished []*member // all nodes that the last wait judges; nil in other waits

	listed map[checks.ServiceKey]bool // see isListed
}

func newLookBack(c *census, ms *members, isLastWait bool) *lookBack {
	l := &lookBack{census: c, members: ms, verified: make(map[checks.ServiceKey][]*member)}
	if !ms.watchesServices {
		return l
	}
	if isLastWait {
		l.finished = ms.watched()
	}

	var verified []*member
	for m := range ms.all {
		// A gate may take hours, so the poll that follows it looks back too.
		if m.awaitsServices() || (m.isWaiting() && m.services.IsAtGate) {
			for _, need := range m.services.awaited() {
				l.verified[need.key()] = nil
			}
		} else if m.isWatched() {
			verified = append(verified, m)
		}
	}

	slices.SortFunc(verified, func(a, b *member) int {
		return cmp.Or(a.AckedAt.Compare(b.AckedAt), cmp.Compare(a.Name, b.Name))
	})
	for _, m := range verified {
		for _, need := range m.services.Needs {
			if earlier, isAwaited := l.verified[need.key()]; isAwaited && need.isWatched() {
				l.verified[need.key()] = append(earlier, m)
			}
		}
	}
	return l
}

// names returns the nodes whose services the next full poll must read. A name may occur several times.
func (l *lookBack) names() []string {
	lookedAt := slices.Clone(l.finished)
	for key, verified := range l.verified {
		switch {
		case l.hasDiedOnFirstNodes(key):
			lookedAt = append(lookedAt, verified...)
		case len(verified) >= minDeaths:
			lookedAt = append(lookedAt, l.firstNodes(key)...)
		}
	}

	var names []string
	for _, m := range lookedAt {
		names = append(names, m.Name)
	}
	return names
}

func (l *lookBack) firstNodes(key checks.ServiceKey) []*member {
	verified := l.verified[key]
	return verified[:min(numFirstNodes, len(verified))]
}

func (l *lookBack) hasDiedOnFirstNodes(key checks.ServiceKey) bool {
	numDeaths := 0
	for _, m := range l.firstNodes(key) {
		if l.hasDied(m, m.services, m.services.needFor(key)) {
			numDeaths++
		}
	}
	return numDeaths >= minDeaths
}

// deaths returns the nodes that are unhealthy because services have died on too many nodes, each with the
// needs of those services.
func (l *lookBack) deaths() map[*member][]Need {
	deaths := l.deathsAtEnd()
	for key, verified := range l.verified {
		if !l.hasDiedOnFirstNodes(key) {
			continue
		}

		for _, m := range verified {
			if need := m.services.needFor(key); l.hasDied(m, m.services, need) {
				deaths[m] = higherNeeds(deaths[m], []Need{need})
			}
		}
	}
	return deaths
}

// deathsAtEnd is like deaths, for the services that a run would leave dead on a quarter of the nodes on
// which they were watched.
func (l *lookBack) deathsAtEnd() map[*member][]Need {
	numWatched := make(map[checks.ServiceKey]int)
	dead := make(map[checks.ServiceKey][]*member)
	for _, m := range l.finished {
		baseline := m.finalBaseline()
		for _, need := range baseline.Needs {
			if need.isWatched() {
				numWatched[need.key()]++
			}
			if l.hasDied(m, baseline, need) {
				dead[need.key()] = append(dead[need.key()], m)
			}
		}
	}

	deaths := make(map[*member][]Need)
	for key, members := range dead {
		if len(members) < minDeaths || len(members)*serviceShare < numWatched[key] {
			continue
		}
		for _, m := range members {
			deaths[m] = higherNeeds(deaths[m], []Need{m.finalBaseline().needFor(key)})
		}
	}
	return deaths
}

// hasDied reports whether the last answer shows that a service of a node's baseline has stopped, other
// than for maintenance or because the node has taken another role.
func (l *lookBack) hasDied(m *member, baseline Services, need Need) bool {
	resident := l.census.of(m.Name)
	if !need.isWatched() || resident == nil || !resident.isCovered {
		return false
	}

	current := resident.services
	if need.countIn(current).Serving > 0 || current.Named(need.Name).IsInMaintenance() {
		return false
	}

	// In a retry, some baseline lists even a service that the command adds. But unlike a new role, that
	// service served beside the one that has died.
	servedThen := func(name string) bool { return m.verifiedWith.Named(name).Count().Serving > 0 }
	isNewRole := func(s checks.Service) bool {
		isNew := s.Count().Serving > 0 && !baseline.watches(s.Name)
		servedBeside := servedThen(s.Name) && servedThen(need.Name)
		return isNew && !servedBeside && l.isListed(s.Name)
	}
	return !slices.ContainsFunc(current.All, isNewRole)
}

// isListed reports whether the baseline of any node lists a service.
func (l *lookBack) isListed(service string) bool {
	if l.listed == nil {
		l.listed = make(map[checks.ServiceKey]bool)
		for m := range l.members.all {
			for _, need := range m.finalBaseline().Needs {
				l.listed[need.key()] = true
			}
		}
	}
	return l.listed[checks.ServiceKeyOf(service)]
}
