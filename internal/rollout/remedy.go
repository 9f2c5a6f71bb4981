package rollout

import "github.com/consulexec/consulexec/internal/checks"

// This file finds out what would end a halt at the floors of the services, so that the halt gives only
// the advice that applies.

// A Remedy says what would keep a node from counting as out for a service.
type Remedy int

// The remedies. A repair helps in every case but BringBack.
const (
	Repair      Remedy = iota // nothing else helps
	Deregister                // the instance's own check is critical, and it may be gone permanently
	RemoveAgent               // the agent is down, and its machine may be gone permanently
	Exclude                   // the node failed or is lost, although its checks show the service serving
	BringBack                 // the node has left the catalog, and later calls count it all the same
)

// noteRemedies sets OutNode.Remedy in the holds.
func (f *floor) noteRemedies(holds []Hold) {
	for _, hold := range holds {
		for i, out := range hold.Out {
			hold.Out[i].Remedy = f.remedyFor(out, hold.key)
		}
	}
}

func (f *floor) remedyFor(out OutNode, service checks.ServiceKey) Remedy {
	resident := f.health.census.of(out.Name)
	health := f.health.answer.Of(out.Name, nil)

	var seen listing // what the checks say, whether or not the node failed
	i := indexOfService(resident.listings, service)
	if i >= 0 {
		seen = resident.listings[i]
	}

	// The run remembers some services, and removing those from the catalog would not help.
	m := f.members.named(out.Name)
	isOwed := m != nil && m.owesServices() && m.services.needFor(service).isWatched()
	outlastsInstance := out.Outage == Failed || isOwed || resident.expected.needFor(service).isWatched()
	outlastsNode := outlastsInstance || resident.ifGone.lists(service)

	switch {
	case !health.HasAgent() && outlastsNode:
		return BringBack
	case out.Outage == Failed && i >= 0 && !seen.isOut():
		return Exclude
	case health.IsAgentDown() && !outlastsNode:
		return RemoveAgent
	case seen.outage == Critical && !seen.runs && !outlastsInstance:
		return Deregister
	default:
		return Repair
	}
}

// repairers returns the remaining nodes that could start, and on which a service is out whose floor holds
// a node ahead of them. It returns nil unless the order keeps them from overtaking that node.
func (p *planner) repairers() []string {
	if !p.keepsOrder {
		return nil
	}

	var names []string
	isHolding := make(map[*serviceTally]bool)
	isOut := make(map[string]bool)
	for _, c := range p.queue.remaining() {
		if !c.isUp() {
			continue
		}

		holding := c.share.heldBy()
		if holding == nil && isOut[c.name] {
			names = append(names, c.name)
		}
		for _, s := range holding {
			if isHolding[s] {
				continue
			}
			isHolding[s] = true
			for name := range s.floor.out {
				isOut[name] = true
			}
		}
	}
	return names
}

// ignoresOrder reports whether the named node keeps its turn even if WithNodes names another node first.
func (f *floor) ignoresOrder(name string) bool {
	terms := f.members.named(name).terms
	return terms.IsSuspect || terms.IsRolledBack
}
