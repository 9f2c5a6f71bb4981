package rollout

import (
	"maps"
	"slices"

	"github.com/consulexec/consulexec/internal/checks"
	"github.com/consulexec/consulexec/internal/nodes"
)

// This file gives each service a floor, in a run that watches all services. Unlike a quota, a floor
// counts the nodes on which the service is out, and can hold a node for the rest of the run.

// maxServiceFloor spares a quorum of seven. A larger service needs no majority, and holding half of it
// would halt runs that do no harm.
const maxServiceFloor = 4

// A serviceFloor counts the nodes of one service, selected or not.
type serviceFloor struct {
	serving    []string
	out        map[string]Outage
	numDrained int // see entry.isDrained
	numMissing int // Consul's servers that autopilot has presumably removed

	inBatch int // how many of the serving nodes the batch holds

	isSet          bool // the run has floors
	yieldsIfIntact bool // 100% is the only size of the batches
}

func (f *serviceFloor) addOut(node string, outage Outage) {
	if f.out == nil {
		f.out = make(map[string]Outage)
	}
	f.out[node] = outage
}

func (f *serviceFloor) total() int {
	return len(f.serving) + len(f.out) + f.numDrained + f.numMissing
}

// size returns how many nodes each batch must leave serving.
func (f *serviceFloor) size() int {
	isIntact := len(f.out)+f.numMissing == 0
	if !f.isSet || f.total() == 1 || (isIntact && f.yieldsIfIntact) {
		return 0
	}
	return min((f.total()+1)/2, maxServiceFloor)
}

// isReached reports whether the batch may take no further node that serves.
func (f *serviceFloor) isReached() bool {
	return len(f.serving)-f.inBatch <= f.size()
}

// witnesses returns the nodes whose services must be known afresh, to be sure that a batch may hold n
// of the serving nodes.
func (f *serviceFloor) witnesses(n int) []string {
	if f.size() == 0 {
		return nil
	}
	return f.serving[:min(n+f.size(), len(f.serving))]
}

// reserves returns the nodes on which the service is out, if a batch with n of the serving nodes may come to
// depend on them. With flapping checks, as many nodes may recover as fail before the next answer.
func (f *serviceFloor) reserves(n int) []string {
	if f.size() == 0 || len(f.serving)-len(f.out) >= n+f.size() {
		return nil
	}
	return slices.Collect(maps.Keys(f.out))
}

// setFloors gives the services their floors, once all nodes are counted.
func (t *tally) setFloors(sizes []Size) {
	// An emergency rollback may need all members of a service at once.
	asksForAll := slices.Equal(sizes, []Size{{N: 100, Percent: true}})
	for _, s := range t.services {
		s.floor.isSet = true
		s.floor.yieldsIfIntact = asksForAll
	}

	// Autopilot removes a dead server within seconds, after which the others would look intact.
	if servers := t.services[serversKey]; servers != nil && servers.floor.total()%2 == 0 {
		servers.floor.numMissing = 1
	}
}

// heldBy returns the services whose floors keep the node out of the batch, or nil.
func (sh *share) heldBy() []*serviceTally {
	if sh == nil {
		return nil
	}

	var holding []*serviceTally
	for _, s := range sh.costs {
		if s.floor.isReached() {
			holding = append(holding, s)
		}
	}
	return holding
}

// markStuck sets candidate.isStuck.
func markStuck(candidates []candidate) {
	mayRecover := make(map[*serviceTally]bool)
	for _, c := range candidates {
		if c.share != nil && c.isUp() {
			for _, s := range c.share.restores {
				mayRecover[s] = true
			}
		}
	}

	staysShort := func(s *serviceTally) bool { return !mayRecover[s] }
	for i, c := range candidates {
		candidates[i].isStuck = slices.ContainsFunc(c.share.heldBy(), staysShort)
	}
}

// A Hold says that the floor of a service keeps nodes from starting.
type Hold struct {
	Service string
	Held    []string  // in the order of their turns
	Out     []OutNode // sorted by name

	NumServing int
	NumNodes   int // includes NumMissing
	NumMissing int // 1 for Consul's servers if their number is even, and otherwise 0; see tally.setFloors

	key checks.ServiceKey
}

// An OutNode is a node on which a service is out.
type OutNode struct {
	Name   string
	Outage Outage
	Remedy Remedy // set only in a Shortage
}

// holdsOn returns the floors that hold any of the candidates, in the order of the first that each holds.
func holdsOn(candidates []candidate) []Hold {
	var holds []Hold
	indexOf := make(map[*serviceTally]int)
	for _, c := range candidates {
		if !c.isUp() {
			continue
		}

		for _, s := range c.share.heldBy() {
			if _, isListed := indexOf[s]; !isListed {
				indexOf[s] = len(holds)
				holds = append(holds, s.hold())
			}
			hold := &holds[indexOf[s]]
			hold.Held = append(hold.Held, c.name)
		}
	}
	return holds
}

// hold returns a Hold for the service, without the held nodes.
func (s *serviceTally) hold() Hold {
	hold := Hold{
		Service:    s.name,
		NumServing: len(s.floor.serving),
		NumNodes:   s.floor.total(),
		NumMissing: s.floor.numMissing,
		key:        s.key,
	}
	for _, name := range slices.Sorted(maps.Keys(s.floor.out)) {
		hold.Out = append(hold.Out, OutNode{Name: name, Outage: s.floor.out[name]})
	}
	return hold
}

// heldNext returns the held nodes that would start next if there were no floors, in that order.
func (p *planner) heldNext() []string {
	var names []string
	for _, c := range p.queue.remaining() {
		switch {
		case c.isUp() && c.share.heldBy() != nil:
			names = append(names, c.name)
		case c.isUp() && p.keepsOrder:
			return names
		}
	}
	return names
}

// holdReport describes a wait for these floors, apart from its deadline.
func holdReport(holds []Hold) nodes.WaitReport {
	reasons := make(map[string]nodes.Check)
	for _, hold := range slices.Backward(holds) {
		for _, out := range hold.Out {
			reasons[out.Name] = outService(hold, out.Outage)
		}
	}

	report := nodes.WaitReport{Nodes: slices.Sorted(maps.Keys(reasons))}
	if len(report.Nodes) > 0 {
		first := reasons[report.Nodes[0]]
		report.Check = &first
	}
	return report
}
