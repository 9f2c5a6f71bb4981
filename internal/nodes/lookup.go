package nodes

import (
	"errors"
	"slices"
	"time"
)

// A lookUp is the state of looking silent nodes up in the catalog. The catalog has what
// gossip reports of their agents.
type lookUp struct {
	listed   bool      // the catalog had all expected nodes
	at       time.Time // when they were looked up last
	underWay bool
	off      bool // the token may not read the catalog
}

const (
	// If gossip reports that an agent has failed, its node is lost after one heartbeat
	// interval plus agentGrace. If gossip is wrong, a heartbeat comes before that.
	// maxAgentWait limits the interval.
	maxAgentWait = 10 * time.Second
	agentGrace   = time.Second

	// maxLookedUp is how many silent nodes are looked up one by one, to see whether
	// they are gone from the catalog. If there are more, only the agents that have
	// failed are noticed.
	maxLookedUp = 8
)

var (
	errCritical  = errors.New("serfHealth is critical")
	errNotListed = errors.New("the catalog has no such agent any more")
)

// agentWait is how long a node may be silent if gossip does not reach its agent.
func (s *Set) agentWait() time.Duration { return min(s.Heartbeat, maxAgentWait) + agentGrace }

// lookUpAt returns when a node is looked up if it stays silent.
func (s *Set) lookUpAt(n *Node) time.Time {
	return later(n.seen.Add(s.agentWait()), s.looks.at.Add(min(s.Heartbeat, maxAgentWait)))
}

// mayLookUp reports whether silent nodes are looked up when that is due.
func (s *Set) mayLookUp() bool { return !s.looks.underWay && !s.looks.off }

// planLookUp plans to look up the nodes that were silent at the time of a listing. If
// there are too many to look up one by one, it takes only those that were gone from the
// catalog, because they may be back.
func (s *Set) planLookUp(p *Plan, listed time.Time) {
	if !s.mayLookUp() {
		return
	}
	var silent []string
	for _, n := range s.nodes {
		if n.active() && !listed.Before(s.lookUpAt(n)) {
			silent = append(silent, n.Name)
		}
	}
	if silent == nil {
		return
	}
	s.looks.underWay, s.looks.at, p.LookUp = true, listed, true
	if len(silent) > maxLookedUp {
		silent = slices.DeleteFunc(silent, func(name string) bool { return s.byName[name].unreachable != errNotListed })
	}
	p.Silent = silent[:min(len(silent), maxLookedUp)]
}

// A Health is what the catalog says of agents.
type Health struct {
	Failed []string        // agents that gossip can't reach
	Known  map[string]bool // for each node that was looked up, whether the catalog has its agent
	Err    error           // why the catalog could not be asked, or nil
	Denied bool            // the token may not read the catalog
}

// UpdateHealth records what the catalog says. If the catalog could not be asked, its last
// answer still counts.
func (s *Set) UpdateHealth(found Health) {
	s.looks.underWay, s.looks.off = false, found.Denied
	if found.Err != nil && !found.Denied {
		return
	}
	failed := make(map[string]bool, len(found.Failed))
	for _, name := range found.Failed {
		failed[name] = true
	}
	for _, n := range s.nodes {
		known, lookedUp := found.Known[n.Name]
		switch {
		case failed[n.Name]:
			n.unreachable, n.wasUnreachable = errCritical, true
		case lookedUp && !known && s.looks.listed && n.expected:
			n.unreachable, n.wasUnreachable = errNotListed, true
		case found.Denied:
			n.unreachable, n.wasUnreachable = nil, false
		case n.unreachable != errNotListed || lookedUp:
			n.unreachable = nil
			s.back(n)
		}
	}
}

// back records that gossip reaches a node's agent. If it did not before, the agent may
// have been restarted.
func (s *Set) back(n *Node) {
	if n.wasUnreachable && n.active() && s.QueryFor > 0 {
		n.suspect(errCameBack)
		n.query.next = time.Time{} // now
	}
	n.wasUnreachable = false
}
