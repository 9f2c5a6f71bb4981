package simulation

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
)

// A trial has at most one row of each table. The zero value of a row is the ordinary case, so the zero trial
// runs a plain command on all nodes, and nothing goes wrong.
type trial struct {
	name     string // such as "workload=stop, limits=one at a time"
	isCorner bool   // its faults must occur

	workload    workload
	interruptAt moment
	selection   selection
	exclusion   exclusion
	later       exclusion // only in the calls after the first
	limits      limits
	withoutDown bool
	extra       extra
	effect      effect
	isSlow      bool // the command on web-2 outlasts the time of recovery
	agent       agent
	condition   fault
	fleet       fleet

	rollsBackAtOnce bool // the rollback's only size is 100%, whatever those of its deploy were

	fault, secondFault     fault
	faultAt, secondFaultAt moment
}

// Each row of these dimensions meets each fault at each moment.
var crossedDimensions = []dimension{
	newDimension("workload", 100, workloads, func(tr *trial) *workload { return &tr.workload }),
	newDimension("limits", 80, limitRows, func(tr *trial) *limits { return &tr.limits }),
	newDimension("selection", 85, selections, func(tr *trial) *selection { return &tr.selection }),
	newDimension("exclusion", 25, exclusions, func(tr *trial) *exclusion { return &tr.exclusion }),
	newDimension("later", 40, laterOptions, func(tr *trial) *exclusion { return &tr.later }),
	newDimension("without-down", 50, yes, func(tr *trial) *bool { return &tr.withoutDown }),
	newDimension("extra", 45, extras, func(tr *trial) *extra { return &tr.extra }),
	newDimension("release", 50, effects, func(tr *trial) *effect { return &tr.effect }),
	newDimension("slow", 25, yes, func(tr *trial) *bool { return &tr.isSlow }),
	newDimension("agent", 30, agents, func(tr *trial) *agent { return &tr.agent }),
	newDimension("condition", 35, conditions, func(tr *trial) *fault { return &tr.condition }),
}

var dimensions = slices.Concat(crossedDimensions, []dimension{
	newDimension("fleet", 0, fleets, func(tr *trial) *fleet { return &tr.fleet }), // see sampleFleets

	// See samplePools.
	newDimension("pools", 0, pooledFleets, func(tr *trial) *fleet { return &tr.fleet }),
	newDimension("floor", 0, floors, func(tr *trial) *string { return &tr.limits.floor }),
	newDimension("rollback-at-once", 0, yes, func(tr *trial) *bool { return &tr.rollsBackAtOnce }),

	newDimension("interrupt-at", 100, moments, func(tr *trial) *moment { return &tr.interruptAt }),
	newDimension("fault", 100, faults, func(tr *trial) *fault { return &tr.fault }),
	newDimension("at", 100, moments, func(tr *trial) *moment { return &tr.faultAt }),
	newDimension("second-fault", 40, faults, func(tr *trial) *fault { return &tr.secondFault }),
	newDimension("second-at", 100, moments, func(tr *trial) *moment { return &tr.secondFaultAt }),
})

var yes = map[string]bool{"yes": true}

// A dimension connects a table to its field in a trial.
type dimension struct {
	name    string
	percent int      // how many trials draw a row; if all had everything wrong, few would get far
	rows    []string // sorted
	set     func(tr *trial, row string)
}

func newDimension[R any](name string, percent int, table map[string]R, field func(*trial) *R) dimension {
	return dimension{
		name:    name,
		percent: percent,
		rows:    slices.Sorted(maps.Keys(table)),
		set:     func(tr *trial, row string) { *field(tr) = table[row] },
	}
}

// A choice has the names of a trial's rows, by dimension.
type choice map[string]string

func (c choice) trial() trial {
	var tr trial
	var parts []string
	for _, d := range dimensions {
		if row, isChosen := c[d.name]; isChosen {
			d.set(&tr, row)
			parts = append(parts, d.name+"="+row)
		}
	}
	tr.name = strings.Join(parts, ", ")
	return tr
}

// drop removes the rows of some dimensions.
func (c choice) drop(names ...string) {
	for _, name := range names {
		delete(c, name)
	}
}

// parseTrial returns the trial with this name.
func parseTrial(name string) (trial, error) {
	chosen := choice{}
	for part := range strings.SplitSeq(name, ",") {
		key, row, _ := strings.Cut(strings.TrimSpace(part), "=")

		i := slices.IndexFunc(dimensions, func(d dimension) bool { return d.name == key })
		if i < 0 {
			return trial{}, fmt.Errorf("-trial: no dimension %q: see trials_test.go", key)
		}
		if !slices.Contains(dimensions[i].rows, row) {
			return trial{}, fmt.Errorf("-trial: no %s %q: want one of %q", key, row, dimensions[i].rows)
		}
		if chosen[key] != "" {
			return trial{}, fmt.Errorf("-trial: %s is given twice", key)
		}
		chosen[key] = row
	}
	if chosen["fleet"] != "" && chosen["pools"] != "" {
		return trial{}, errors.New("-trial: give either fleet= or pools=")
	}

	tr := chosen.trial()
	return tr, tr.validate()
}

// validate fails if the rows do not go together.
func (tr trial) validate() error {
	switch {
	case (tr.workload.interrupt != nil) != tr.canReach(tr.interruptAt), tr.interruptAt.followsInterruption():
		return errors.New("interrupt-at= and a workload with an interruption need each other, " +
			"and the first call must be able to reach that moment")
	case (tr.fault != nil) != tr.canReach(tr.faultAt),
		(tr.secondFault != nil) != tr.canReach(tr.secondFaultAt):
		return errors.New("fault= and at= need each other, as do second-fault= and second-at=, " +
			"and the workload and the limits must be able to reach that moment")
	case tr.later.option != nil && !tr.workload.hasID:
		return errors.New("a later option needs a workload with an ID")
	case tr.limits.allServices && tr.selection.byService:
		return errors.New("a wait for all services needs a selection without a service")
	case tr.fleet.isMixed() && (!tr.limits.allServices || tr.limits.extraNodes > 0):
		return errors.New("a mixed fleet needs a wait for all services, without extra nodes")
	case tr.fleet.isMixed() && tr.selection.byServiceID:
		return errors.New("a mixed fleet needs a selection without service IDs")
	case tr.limits.waitsForService() && (tr.limits.batches == nil || tr.limits.allServices):
		return errors.New("floor= needs limits with batches, and without a wait for all services")
	case tr.fleet.pools != nil && (!tr.limits.waitsForService() || tr.selection.tag == ""):
		return errors.New("pools= needs limits with a floor, and a selection by tag")
	case tr.rollsBackAtOnce && !tr.limits.waitsForService():
		return errors.New("rollback-at-once= needs limits with a floor")
	case tr.selection.of(&call{number: 1}).liftsFloors && !tr.hasFloors(&call{number: 2}):
		return errors.New("a selection that lifts the floors needs limits that give each service one")
	case tr.limits.extraNodes > 0 && slices.Contains(tr.selectedBy(&call{}), "stage"):
		return errors.New("extra nodes need a selection without the staging nodes")
	}

	later := &call{number: 2, release: firstRelease}
	for _, c := range []*call{{number: 1, release: firstRelease}, later} {
		if _, err := consulexec.New(c.release, tr.optionsOf(c, approveAll)...); err != nil {
			return err
		}
	}
	return nil
}

// A generator chooses trials. The same seed and tables give the same ones.
type generator struct {
	random *rand.Rand
	faults []choice // each fault at each moment, shuffled
}

func newGenerator(seed uint64) *generator {
	g := &generator{random: rand.New(rand.NewPCG(seed, 0))}
	for _, fault := range slices.Sorted(maps.Keys(faults)) {
		for _, moment := range slices.Sorted(maps.Keys(moments)) {
			g.faults = append(g.faults, choice{"fault": fault, "at": moment})
		}
	}
	g.random.Shuffle(len(g.faults), reflect.Swapper(g.faults))
	return g
}

// sample returns trials that take the faults and moments in turn, with random other rows.
func (g *generator) sample(size int) []trial {
	var trials []trial
	for i := range size {
		if chosen, isValid := g.complete(g.faults[i%len(g.faults)], nil); isValid {
			trials = append(trials, chosen.trial())
		}
	}
	return trials
}

// sampleFleets returns trials that take the mixed fleets in turn. Half of them have no fault, because a
// damaged fleet is trouble enough.
func (g *generator) sampleFleets(size int) []trial {
	fleetRows := slices.Sorted(maps.Keys(fleets))
	limits := where(slices.Sorted(maps.Keys(limitRows)), func(row string) bool {
		return limitRows[row].allServices && limitRows[row].extraNodes == 0
	})

	var trials []trial
	for i := range size {
		given := choice{"fleet": fleetRows[i%len(fleetRows)], "limits": g.oneOf(limits...)}
		chosen, isValid := g.complete(given, nil)
		if !isValid {
			continue
		}
		if g.random.IntN(2) == 0 {
			chosen.drop("fault", "at", "second-fault", "second-at")
		}
		trials = append(trials, chosen.trial())
	}
	return trials
}

// samplePools returns trials that take the pooled fleets in turn, and deploy to them by tag. Most of them
// roll back. Half have no fault and no faulty agent, so that they get as far as a floor lets them.
func (g *generator) samplePools(size int) []trial {
	fleetRows := slices.Sorted(maps.Keys(pooledFleets))
	floorRows := slices.Sorted(maps.Keys(floors))
	limits := where(slices.Sorted(maps.Keys(limitRows)), func(row string) bool {
		return limitRows[row].waitsForService()
	})
	rollbacks := where(slices.Sorted(maps.Keys(workloads)), func(row string) bool {
		return strings.HasPrefix(row, "rollback")
	})

	var trials []trial
	for i := range size {
		given := choice{
			"pools":     fleetRows[i%len(fleetRows)],
			"limits":    g.oneOf(limits...),
			"floor":     g.oneOf(floorRows...),
			"selection": g.oneOf("tag", "tag", "tags in stages", "tags in stages", "service ID"),
		}
		if g.random.IntN(3) > 0 {
			given["workload"] = g.oneOf(rollbacks...)
			given["rollback-at-once"] = "yes"
		}
		chosen, isValid := g.complete(given, nil)
		if !isValid {
			continue
		}

		if g.random.IntN(3) == 0 {
			chosen.drop("floor")
		}
		if g.random.IntN(3) == 0 {
			chosen.drop("rollback-at-once")
		}
		if g.random.IntN(2) == 0 {
			chosen.drop("fault", "at", "second-fault", "second-at", "agent", "extra")
		}
		trials = append(trials, chosen.trial())
	}
	return trials
}

func (g *generator) oneOf(rows ...string) string { return rows[g.random.IntN(len(rows))] }

type rowID struct{ dimension, row string }

// crossAll returns trials in which each row of crossedDimensions meets each fault at each moment, unless that
// is invalid. One trial serves for a row of each dimension.
func (g *generator) crossAll(t *testing.T) []trial {
	var rows []rowID
	for _, d := range crossedDimensions {
		for _, row := range d.rows {
			rows = append(rows, rowID{dimension: d.name, row: row})
		}
	}

	var trials []trial
	unused := rows
	for _, fault := range g.faults {
		covered := make(map[rowID]bool)
		for _, id := range rows {
			if !covered[id] {
				trials = append(trials, g.cover(fault, id, covered)...)
			}
		}
		unused = where(unused, func(id rowID) bool { return !covered[id] })
	}

	for _, id := range unused {
		t.Errorf("no valid trial has %s=%s; -trial says why", id.dimension, id.row)
	}
	return trials
}

// cover returns a trial with a fault and a row, or none, and marks all its rows as covered.
func (g *generator) cover(fault choice, id rowID, covered map[rowID]bool) []trial {
	given := maps.Clone(fault)
	given[id.dimension] = id.row
	chosen, isValid := g.complete(given, covered)
	if !isValid {
		return nil
	}

	for dimension, row := range chosen {
		covered[rowID{dimension: dimension, row: row}] = true
	}
	return []trial{chosen.trial()}
}

// complete draws the remaining rows of a trial, until they go with the given ones.
func (g *generator) complete(given choice, covered map[rowID]bool) (chosen choice, isValid bool) {
	const maxAttempts = 200

	for attempt := range maxAttempts {
		if attempt == 5 {
			covered = nil // the rows that are left may not go together
		}

		chosen = maps.Clone(given)
		for _, d := range dimensions {
			if given[d.name] == "" && g.random.IntN(100) < d.percent {
				chosen[d.name] = g.draw(d, covered)
			}
		}
		if workloads[chosen["workload"]].interrupt == nil {
			delete(chosen, "interrupt-at")
		}
		if chosen["second-fault"] == "" {
			delete(chosen, "second-at")
		}

		if chosen.trial().validate() == nil {
			return chosen, true
		}
	}
	return nil, false
}

// draw returns a random row, if possible one that is not covered yet.
func (g *generator) draw(d dimension, covered map[rowID]bool) string {
	first := g.random.IntN(len(d.rows))
	for i := range d.rows {
		row := d.rows[(first+i)%len(d.rows)]
		if !covered[rowID{dimension: d.name, row: row}] {
			return row
		}
	}
	return d.rows[first]
}
