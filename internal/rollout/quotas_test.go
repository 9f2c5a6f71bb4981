package rollout

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/checks"
	"github.com/consulexec/consulexec/internal/nodes"
)

// A mixedFleet has healthy nodes with passing services. The nodes of a service have adjacent names.
type mixedFleet struct {
	names   []string
	answer  checks.Snapshot
	nodesOf map[string][]string // by service
}

// newMixedFleet returns a fleet in which each group of nodes has a service of its own, and all nodes
// have numCommon further ones. groupSize returns the size of the next group.
func newMixedFleet(size, numCommon int, groupSize func() int) mixedFleet {
	f := mixedFleet{nodesOf: make(map[string][]string)}
	list := checks.ServiceList{ByNode: make(map[checks.Key]checks.Services)}

	for len(f.names) < size {
		services := []string{fmt.Sprint("group-", len(f.names))}
		for i := range numCommon {
			services = append(services, fmt.Sprint("common-", i))
		}

		for range min(groupSize(), size-len(f.names)) {
			name := fmt.Sprintf("node-%05d", len(f.names))
			f.names = append(f.names, name)

			var instances []checks.Instance
			for _, service := range services {
				instances = append(instances, checks.Instance{ID: service, Service: service})
				f.nodesOf[service] = append(f.nodesOf[service], name)
			}
			f.answer.AddInstance(name, "", []checks.Check{{CheckID: "serfHealth", Status: "passing"}})
			list.ByNode[checks.KeyOf(name)] = checks.NewServices(instances, nil)
		}
	}
	f.answer.SetServices(list)
	return f
}

// randomFleet returns 10 to 1,000 nodes, with pairs, quorums and larger pools.
func randomFleet(seed uint64) mixedFleet {
	random := rand.New(rand.NewPCG(seed, 0))
	size := []int{10, 20, 50, 100, 300, 1000}[seed%6]
	return newMixedFleet(size, random.IntN(2), func() int {
		return []int{2, 3, 5, 7, 1 + random.IntN(size/2)}[random.IntN(5)]
	})
}

// plan returns the batches of a dry run.
func (f mixedFleet) plan(sizes []Size, watchesServices bool) [][]string {
	config := Config{Batches: sizes, MinHealthyTime: time.Second, WatchesServices: watchesServices}
	r := New(config, nodes.Config{CanName: func(string) bool { return true }})
	r.Expect(Selection{Alive: f.names, AreListed: true, FirstPoll: &Poll{Answer: f.answer}})
	return r.Forecast()
}

// losses reports whether a batch holds all nodes of a service that has several, and whether one holds
// the majority of a service of three, five or seven nodes.
func (f mixedFleet) losses(batches [][]string) (losesService, losesQuorum bool) {
	batchOf := make(map[string]int)
	for i, batch := range batches {
		for _, name := range batch {
			batchOf[name] = i
		}
	}

	for _, names := range f.nodesOf {
		inBatch := make([]int, len(batches))
		for _, name := range names {
			inBatch[batchOf[name]]++
		}

		most := slices.Max(inBatch)
		isQuorum := slices.Contains([]int{3, 5, 7}, len(names))
		losesService = losesService || (len(names) > 1 && most == len(names))
		losesQuorum = losesQuorum || (isQuorum && most > len(names)/2)
	}
	return losesService, losesQuorum
}

var (
	canaryThenTenth = []Size{{N: 1}, {N: 10, Percent: true}}
	canaryThenHalf  = []Size{{N: 1}, {N: 50, Percent: true}}
	canaryThenAll   = []Size{{N: 1}, {N: 100, Percent: true}}
	fiveAtATime     = []Size{{N: 5}}
)

func TestNoBatchTakesAServiceOrAQuorumDown(t *testing.T) {
	const numFleets = 240
	allSizes := [][]Size{canaryThenTenth, canaryThenHalf, fiveAtATime, canaryThenAll}
	numHarmedByOrder := make([]int, len(allSizes))

	for seed := range uint64(numFleets) {
		f := randomFleet(seed)
		for i, sizes := range allSizes {
			batches := f.plan(sizes, true)
			planned := slices.Sorted(slices.Values(slices.Concat(batches...)))
			if !slices.Equal(planned, f.names) {
				t.Fatalf("seed %d, sizes %v: got the batches %v, want each node once", seed, sizes, batches)
			}

			losesService, losesQuorum := f.losses(batches)
			if losesService || losesQuorum {
				t.Errorf("seed %d, sizes %v: loses a service: %v, loses a quorum: %v, want neither",
					seed, sizes, losesService, losesQuorum)
			}

			if losesService, _ := f.losses(f.plan(sizes, false)); losesService {
				numHarmedByOrder[i]++
			}
		}
	}

	// Otherwise the fleets would prove nothing.
	if slices.Min(numHarmedByOrder) < numFleets/3 {
		t.Errorf("the order of names takes a service down in %v fleets, want a third", numHarmedByOrder)
	}
}

func TestQuotasLeaveAloneAUniformFleetAndABatchOfAllNodes(t *testing.T) {
	check := func(f mixedFleet, sizes []Size) {
		if got, want := f.plan(sizes, true), f.plan(sizes, false); !reflect.DeepEqual(got, want) {
			t.Errorf("sizes %v: got the batches %v, want %v", sizes, got, want)
		}
	}

	for seed := range uint64(30) {
		check(randomFleet(seed), []Size{{N: 100, Percent: true}})

		size := 9 + int(seed) // in a smaller fleet, the floor makes some batches smaller
		uniform := newMixedFleet(size, 2, func() int { return size })
		for _, sizes := range [][]Size{canaryThenTenth, canaryThenHalf, fiveAtATime} {
			check(uniform, sizes)
		}
		check(uniform, []Size{{N: 4}, {N: 1}, {N: 7}})
	}
}

// BenchmarkForecastOfADamagedFleet is like BenchmarkForecast, with one member of each tenth group down.
func BenchmarkForecastOfADamagedFleet(b *testing.B) {
	f := newMixedFleet(20_000, 3, func() int { return 3 })
	for i := 0; i < len(f.names); i += 30 {
		f.answer.SetNode(f.names[i], []checks.Check{{CheckID: "serfHealth", Status: "critical"}})
	}

	for b.Loop() {
		if batches := f.plan([]Size{{N: 1}}, true); batches != nil {
			b.Fatalf("got %d batches, want a halt", len(batches))
		}
	}
}

// BenchmarkForecast plans 20,000 nodes with four services each.
func BenchmarkForecast(b *testing.B) {
	const numNodes = 20_000
	for _, groupSize := range []int{3, 100, numNodes / 2} {
		f := newMixedFleet(numNodes, 3, func() int { return groupSize })

		for _, sizes := range [][]Size{{{N: 1}}, fiveAtATime, {{N: 1}, {N: 100}}, canaryThenTenth} {
			b.Run(fmt.Sprintf("groups of %d in batches of %v", groupSize, sizes), func(b *testing.B) {
				for b.Loop() {
					if planned := len(slices.Concat(f.plan(sizes, true)...)); planned != numNodes {
						b.Fatalf("the plan has %d nodes, want %d", planned, numNodes)
					}
				}
			})
		}
	}
}
