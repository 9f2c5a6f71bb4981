package rollout

import (
	"fmt"
	"iter"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/checks"
)

// poolTags has the tags of two pools, which overlap if a node has both.
var poolTags = []string{"a", "b"}

// A pooledNode is a selected node of the service.
type pooledNode struct {
	name string
	kind rune   // see candidateKinds
	tags string // one letter for each
}

func (n pooledNode) String() string { return fmt.Sprintf("%s:%c(%s)", n.name, n.kind, n.tags) }

type pooledFleet []pooledNode

// pooledFleets yields all fleets of this size whose nodes are healthy, warning or critical, and are in one
// pool, in both or in neither.
func pooledFleets(size int) iter.Seq[pooledFleet] {
	return func(yield func(pooledFleet) bool) {
		if size == 0 {
			yield(nil)
			return
		}

		name := fmt.Sprint("n", size)
		for others := range pooledFleets(size - 1) {
			for _, kind := range "HWC" {
				for _, tags := range []string{"", "a", "b", "ab"} {
					if !yield(append(slices.Clip(others), pooledNode{name: name, kind: kind, tags: tags})) {
						return
					}
				}
			}
		}
	}
}

// firstBatch returns the nodes that a planner takes at a size of 100%, if only the pools have floors.
func (f pooledFleet) firstBatch(floor Size) []string {
	var given []Pool
	for _, tag := range poolTags {
		pool := Pool{Tag: tag}
		for _, n := range f.withTag(tag) {
			pool.Nodes = append(pool.Nodes, n.name)
		}
		given = append(given, pool)
	}
	pools := newPools(given)

	p := &planner{sizes: []Size{{N: 100, Percent: true}}, total: len(f), pools: pools.newFloors(floor)}
	var candidates []candidate
	for _, n := range f {
		c := candidateKinds[n.kind]
		c.name = n.name
		c.membership = pools.memberships[checks.KeyOf(n.name)]
		p.count(c.membership, c.level, 1)
		candidates = append(candidates, c)
	}
	p.enqueue(candidates)
	return candidateNames(p.next().batch)
}

func (f pooledFleet) withTag(tag string) pooledFleet {
	lacksTag := func(n pooledNode) bool { return !strings.Contains(n.tags, tag) }
	return slices.DeleteFunc(slices.Clone(f), lacksTag)
}

// allows reports whether a batch keeps the rule of "The floor" in docs/ids-and-rollouts.md, for both pools.
func (f pooledFleet) allows(batch []string, floor Size) bool {
	breaksRule := func(tag string) bool { return !poolAllows(f.withTag(tag), batch, floor) }
	return !slices.ContainsFunc(poolTags, breaksRule)
}

func poolAllows(pool pooledFleet, batch []string, floor Size) bool {
	var taken pooledFleet
	numHealthy, numServing := 0, 0 // of the untouched nodes
	for _, n := range pool {
		switch {
		case slices.Contains(batch, n.name):
			taken = append(taken, n)
		case n.kind == 'H':
			numHealthy++
			numServing++
		case n.kind == 'W':
			numServing++
		}
	}

	need := 1
	if floor.Percent && len(taken) > 1 { // a pool that is short may still go one node at a time
		need = (floor.N*len(pool) + 99) / 100
	}
	need = min(need, len(pool)-1)

	return !slices.ContainsFunc(taken, func(n pooledNode) bool {
		return n.kind == 'H' && numHealthy < need || n.kind == 'W' && numServing < need
	})
}

// The fleet before a later batch is another of these fleets, so the first batch suffices.
func TestBatchTakesWhatOverlappingPoolsCanSpare(t *testing.T) {
	floors := []Size{{N: 2}, {N: 50, Percent: true}, {N: 75, Percent: true}}

	for size := 1; size <= 4; size++ {
		for fleet := range pooledFleets(size) {
			for _, floor := range floors {
				batch := fleet.firstBatch(floor)

				if !fleet.allows(batch, floor) {
					t.Fatalf("%v, floor %v: the batch %v takes too much of a pool", fleet, floor, batch)
				}
				for _, n := range fleet {
					if !slices.Contains(batch, n.name) && fleet.allows(append(batch, n.name), floor) {
						t.Fatalf("%v, floor %v: the batch %v has room for %s", fleet, floor, batch, n.name)
					}
				}
			}
		}
	}
}
