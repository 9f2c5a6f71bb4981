package nodes

import (
	"errors"
	"slices"
	"time"
)

const (
	// If gossip reports that an agent has failed, a run with a plain job allows its node to be silent
	// for one heartbeat interval plus heartbeatGrace. If gossip is wrong, a heartbeat normally arrives
	// in that time. maxLookupInterval caps the interval in this sum, so that a long heartbeat interval
	// does not delay the detection of a dead node.
	maxLookupInterval = 10 * time.Second
	heartbeatGrace    = time.Second

	// maxNodeLookups is the most silent nodes that one lookup checks individually, to see whether
	// they have left the catalog. Each check costs a request. If more nodes are silent, the lookup
	// still notices failed agents, but does not notice that further nodes have left.
	maxNodeLookups = 8
)

// errAgentIsBack says in the log why a node is suspect.
var errAgentIsBack = errors.New("its agent came back")

// A lookup is the state of looking up silent nodes in the catalog, which reflects what
// gossip knows about their agents.
type lookup struct {
	allListed bool      // all expected nodes were in the catalog when the run began
	lastAt    time.Time // when the last lookup was due
	inFlight  bool      // that lookup has started, and LookedUp has not been called yet
	denied    bool      // the token may not read the catalog
}

// mayStart reports whether a lookup that is due can start.
func (l *lookup) mayStart() bool {
	return !l.inFlight && !l.denied
}

// lookupInterval returns the minimum time between two lookups.
func (s *Set) lookupInterval() time.Duration {
	return min(s.config.Heartbeat, maxLookupInterval)
}

// unreachableTimeout returns how long a node may be silent before it is looked up. If the node runs a
// plain job and gossip does not reach its agent, the run waits no longer than this.
func (s *Set) unreachableTimeout() time.Duration {
	return s.lookupInterval() + heartbeatGrace
}

// lookupDueAt returns when to look up the node if it stays silent.
func (s *Set) lookupDueAt(n *Node) time.Time {
	silentAt := n.liveness.lastSeen.Add(s.unreachableTimeout())
	return later(silentAt, s.lookup.lastAt.Add(s.lookupInterval()))
}

// nextLookup reports whether a lookup is due because an active node had been silent for too long at
// listedAt, the time of a listing. It also returns the nodes to look up individually.
func (s *Set) nextLookup(listedAt time.Time) (isDue bool, silent []string) {
	if !s.lookup.mayStart() {
		return false, nil
	}

	silent = s.namesOf(func(n *Node) bool {
		return n.isActive() && !listedAt.Before(s.lookupDueAt(n))
	})
	if silent == nil {
		return false, nil
	}

	// If too many nodes are silent to look them up individually, keep only the nodes that an earlier
	// lookup found missing from the catalog. No other part of the lookup would show that they are back.
	if len(silent) > maxNodeLookups {
		silent = slices.DeleteFunc(silent, func(name string) bool {
			return !s.byName[name].hasLeftCatalog()
		})
	}
	return true, silent[:min(len(silent), maxNodeLookups)]
}

// LookingUp records that the run started the lookup that [Work] asked for. listedAt is the time of
// the listing that led to it. No other lookup is due until [Set.LookedUp] receives the result.
func (s *Set) LookingUp(listedAt time.Time) {
	s.lookup.inFlight = true
	s.lookup.lastAt = listedAt
}

// hasLeftCatalog reports whether the node was missing from the catalog when it was last looked up.
func (n *Node) hasLeftCatalog() bool {
	return n.liveness.unreachable == NotInCatalog
}

// LookupResult is the result of the lookup that [Work] asked for.
type LookupResult struct {
	Failed []string        // the agents that gossip cannot reach
	Known  map[string]bool // for each node of Work.Silent, whether it is in the catalog
	Err    error           // why the lookup failed, or nil
	Denied bool            // the lookup failed because the token may not read the catalog
}

// LookedUp records the result of a lookup. If the lookup failed, the previous result
// stays in force. If it was denied, no node counts as unreachable any more, and there are
// no further lookups.
func (s *Set) LookedUp(result LookupResult) {
	// A failed lookup has also ended, so clear inFlight before the early return.
	s.lookup.inFlight = false
	s.lookup.denied = result.Denied
	if result.Err != nil && !result.Denied {
		return
	}

	failed := make(map[string]bool, len(result.Failed))
	for _, name := range result.Failed {
		failed[name] = true
	}

	for _, n := range s.nodes {
		inCatalog, lookedUp := result.Known[n.Name]
		wasInCatalog := s.lookup.allListed && !n.IsUnexpected()

		switch {
		case failed[n.Name]:
			n.markUnreachable(AgentFailed)
		case lookedUp && !inCatalog && wasInCatalog:
			n.markUnreachable(NotInCatalog)
		case result.Denied:
			n.liveness.unreachable = ""
			n.liveness.wasUnreachable = false
		case lookedUp || !n.hasLeftCatalog():
			s.markReachable(n)
		}
	}
}

// markUnreachable records why gossip does not reach the node's agent.
func (n *Node) markUnreachable(reason Code) {
	n.liveness.unreachable = reason
	n.liveness.wasUnreachable = true
	n.launch.wasOutOfTouch = true
}

// markReachable records that gossip reaches the node's agent. An agent that was unreachable before
// may have restarted and lost track of the command, so its node is queried at once.
func (s *Set) markReachable(n *Node) {
	if n.liveness.wasUnreachable && n.isActive() && s.answersQueries(n) {
		n.suspect(errAgentIsBack)
		n.query.nextAt = time.Time{}
	}

	n.liveness.unreachable = ""
	n.liveness.wasUnreachable = false
}
