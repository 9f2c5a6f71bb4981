package rollout

import (
	"slices"

	"github.com/consulexec/consulexec/internal/checks"
)

// This file counts the census by service, for one planner. quotas.go and holds.go have the rules that
// apply to the counts.

// A tally counts the nodes of all services.
type tally struct {
	fleet    int // the selected nodes that are up and have not failed
	services map[checks.ServiceKey]*serviceTally

	// intact has the nodes that served, with a passing instance of each service. An earlier attempt
	// may have harmed any other node already, so a success there says too little about these.
	intact cohort
}

// A serviceTally counts the nodes of one service.
type serviceTally struct {
	key   checks.ServiceKey
	name  string
	quota serviceQuota
	floor serviceFloor

	watched   cohort          // the nodes on which the service is watched
	byPassing map[int]*cohort // the same, by how many passing instances they need
}

func newTally() *tally {
	return &tally{services: make(map[checks.ServiceKey]*serviceTally)}
}

// service returns the tally of a service, which it adds if necessary.
func (t *tally) service(key checks.ServiceKey, name string) *serviceTally {
	s := t.services[key]
	if s == nil {
		s = &serviceTally{key: key, name: name}
		t.services[key] = s
	}
	return s
}

// An entry is a listing, together with what the run knows about it.
type entry struct {
	listing
	mayHold   bool // the floor of the service may hold the node, if the service serves there
	isOwed    bool // the node's wait insists on the service, even if it is out before the node's batch
	isDrained bool // the service does not serve, but the gate has approved the node's batch

	isExpectedBack bool // the node's rollback is meant to repair the service, but its wait does not insist
}

// A share says what one node means for the services. A nil share means nothing.
type share struct {
	node    string
	quotas  []*serviceQuota // those for which the node counts
	cohorts []*cohort

	costs    []*serviceTally // the services that serve there, and whose floors may hold the node
	restores []*serviceTally // the services that are out there, but serve after a success
}

// add counts the services of a node, and returns its share. Only a node that is selected and up counts
// for quotas.
func (t *tally) add(node string, entries []entry, countsForQuotas bool) *share {
	sh := &share{
		node:   node,
		quotas: make([]*serviceQuota, 0, len(entries)),
		costs:  make([]*serviceTally, 0, len(entries)),
	}

	for _, e := range entries {
		s := t.service(e.key, e.name)
		if countsForQuotas && e.runs {
			s.quota.nodes = append(s.quota.nodes, node)
			sh.quotas = append(sh.quotas, &s.quota)
		}

		switch {
		case e.isDrained:
			s.floor.numDrained++
		case e.isOut():
			s.floor.addOut(node, e.outage)
			if e.runs || e.isOwed || e.isExpectedBack {
				sh.restores = append(sh.restores, s)
			}
		default:
			s.floor.serving = append(s.floor.serving, node)
			if e.mayHold {
				sh.costs = append(sh.costs, s)
			}
		}
	}
	return sh
}

// countInBatch adds the node to the batch if n is 1, and removes it if n is -1.
func (sh *share) countInBatch(n int) {
	if sh == nil {
		return
	}

	for _, c := range sh.cohorts {
		c.inBatch += n
	}
	for _, quota := range sh.quotas {
		quota.inBatch += n
	}
	for _, s := range sh.costs {
		s.floor.inBatch += n
	}
}

// succeed counts a success on the node, which is healthy afterwards.
func (sh *share) succeed() {
	if sh == nil {
		return
	}

	for _, c := range sh.cohorts {
		c.successes++
	}
	for _, s := range sh.restores {
		delete(s.floor.out, sh.node)
		s.floor.serving = append(s.floor.serving, sh.node)
		if !slices.Contains(sh.quotas, &s.quota) {
			s.quota.nodes = append(s.quota.nodes, sh.node)
		}
	}
}
