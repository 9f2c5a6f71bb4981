package nodes

import (
	"maps"
	"slices"
	"time"

	"github.com/consulexec/consulexec/internal/checks"
)

// This file counts the nodes of the service for the floor, and decides what happens if that lets no node
// start. planner.go applies the floor to a batch.

// floorPollInterval is the pause between the polls of a wait for the floor. Unlike other waits, it need not
// notice short changes. Each poll may end the wait, so all are full.
const floorPollInterval = 10 * time.Second

// floor is the state of Config.MinAvailable.
type floor struct {
	size       int  // in nodes; 0 if the run has no floor
	isRestored bool // see restoreProviders; the size is final then
	countsAll  bool // see CountAllInstances

	// providers has the names of all nodes on which this call has seen the service, whether it selects them
	// or not. One that is missing later is unhealthy.
	providers map[checks.Key]string

	mayWait  bool      // this call has begun a batch
	deadline time.Time // of all waits for the floor before the next batch; zero before the first
	shortage *Shortage // set once the floor has halted the run
}

// A Shortage says why the floor lets no further node start. The names are sorted.
type Shortage struct {
	Floor     int
	Healthy   int
	Unhealthy []string
	Failed    []string // these have failed or are lost in this run, so their checks do not count

	// After has the nodes that would still start before that, in a forecast. They count as healthy.
	After []string
}

// noteProviders adds the nodes that have the service in the last answer. The first one also fixes the size of
// the floor, which must not shrink with the service.
func (s *Set) noteProviders() {
	if s.config.MinAvailable.N == 0 {
		return
	}

	isFirst := s.floor.providers == nil
	if isFirst {
		s.floor.providers = make(map[checks.Key]string)
	}
	for _, name := range s.health.answer.Names() {
		key := checks.KeyOf(name)
		if s.floor.providers[key] == "" && s.healthForFloor(name).Level != checks.Missing {
			s.floor.providers[key] = name
		}
	}
	if isFirst {
		s.floor.size = s.config.MinAvailable.of(len(s.floor.providers))
	}
}

// CountAllInstances has the floor ignore Config.InstanceIDs. It precedes [Set.SetFirstPoll].
func (s *Set) CountAllInstances() {
	s.floor.countsAll = true
}

// restoreProviders adds the nodes whose service the command has removed before this call could see it.
// Otherwise a percentage would shrink with each repetition of a bad release.
func (s *Set) restoreProviders() {
	if s.floor.size == 0 || s.floor.isRestored {
		return
	}
	s.floor.isRestored = true

	for _, n := range s.nodes {
		key := checks.KeyOf(n.Name)
		if n.recorded && s.isJudgedAsForFloor(n) && s.floor.providers[key] == "" {
			s.floor.providers[key] = n.Name
		}
	}
	s.floor.size = s.config.MinAvailable.of(len(s.floor.providers))
}

// isJudgedAsForFloor reports whether waits judge the node by the same instances as the floor does.
func (s *Set) isJudgedAsForFloor(n *Node) bool {
	return n.judged && isSameRegexp(n.instanceIDs, s.config.InstanceIDs)
}

// healthForFloor returns the health of any node by the instances that count in this call.
func (s *Set) healthForFloor(name string) checks.Health {
	if s.floor.countsAll {
		return s.health.answer.Of(name, nil)
	}
	return s.health.answer.Of(name, s.config.InstanceIDs)
}

// A provider is a node of the service, as the floor counts it.
type provider struct {
	name      string
	level     checks.Level
	hasFailed bool // or is lost; its checks may lag, so it does not count
}

// providers returns the nodes of the service as they will be before a batch. willSucceed matches the nodes
// that a wait will have found healthy by then.
func (s *Set) providers(willSucceed func(*Node) bool) map[checks.Key]provider {
	if s.floor.size == 0 {
		return nil
	}

	all := make(map[checks.Key]provider)
	for key, name := range s.floor.providers {
		all[key] = provider{name: name, level: s.healthForFloor(name).Level}
	}
	for _, n := range s.nodes {
		if willSucceed(n) && s.isJudgedAsForFloor(n) {
			all[checks.KeyOf(n.Name)] = provider{name: n.Name, level: checks.Healthy}
		}
	}

	failed := slices.Concat(s.namesOf((*Node).hasFailed), s.untracked.failed, s.untracked.unhealthy)
	for _, name := range failed {
		if p, isProvider := all[checks.KeyOf(name)]; isProvider {
			p.hasFailed = true
			all[checks.KeyOf(name)] = p
		}
	}
	return all
}

// hasFailed reports whether the node has started the command, and is known not to succeed in this call.
func (n *Node) hasFailed() bool {
	return !n.IsPassedOver() && !n.hasSucceeded() && !n.mayStillSucceed()
}

// haltAtFloor skips the remaining nodes. after is for Shortage.After.
func (s *Set) haltAtFloor(after []string) {
	shortage := &Shortage{Floor: s.floor.size, After: slices.Sorted(slices.Values(after))}
	providers := s.providers(func(n *Node) bool {
		_, startsBefore := slices.BinarySearch(shortage.After, n.Name)
		return n.isOnCourse() || startsBefore
	})
	for _, p := range providers {
		switch {
		case p.hasFailed:
			shortage.Failed = append(shortage.Failed, p.name)
		case p.level == checks.Healthy:
			shortage.Healthy++
		default:
			shortage.Unhealthy = append(shortage.Unhealthy, p.name)
		}
	}

	// These show that the service is meant to have more nodes than this call has seen.
	for _, n := range s.nodes {
		if _, isKnown := providers[checks.KeyOf(n.Name)]; !isKnown && n.Reasons.Has(NoService) {
			shortage.Unhealthy = append(shortage.Unhealthy, n.Name)
		}
	}
	slices.Sort(shortage.Failed)
	slices.Sort(shortage.Unhealthy)

	s.floor.shortage = shortage
	s.skipAtLimit()
}

// isHeldByFloor reports whether only the floor keeps the next batch from beginning.
func (s *Set) isHeldByFloor() bool {
	if s.floor.size == 0 || !s.mayChooseBatch() {
		return false
	}
	batch, down := s.newPlanner((*Node).awaitsBatch).next()
	return batch == nil && down == nil
}

// mayWaitForFloor reports whether the run still waits for nodes to recover, as of the last poll.
func (s *Set) mayWaitForFloor() bool {
	isOverdue := !s.floor.deadline.IsZero() && !s.health.polledAt.Before(s.floor.deadline)
	return s.floor.mayWait && !isOverdue
}

// beginFloorWait makes a new wait one for the floor. It reports that at once, from the last answer.
func (s *Set) beginFloorWait(w *healthWait) {
	if s.floor.deadline.IsZero() {
		s.floor.deadline = w.deadline
	}
	w.deadline = s.floor.deadline
	w.isForFloor = true

	w.reported = s.floorReport()
	s.report(Report{Kind: WaitsForHealth, Wait: w.reported})
}

// continueFloorWait applies a new answer to a wait for the floor. If that ends, [Set.Advance] decides what
// follows.
func (s *Set) continueFloorWait(poll Poll) {
	switch {
	case len(s.notPassing(s.health.answer, (*Node).isWatched)) > 0:
		s.health.invalidate() // it may be the release, so this needs a wait that can fail the node
	case !s.isHeldByFloor() || !s.mayWaitForFloor():
		s.health.wait = nil
		s.health.isAnswerFresh = !poll.isSlow()
	default:
		s.reportIfNews(s.floorReport())
	}
}

// floorReport says what a wait for the floor is waiting for.
func (s *Set) floorReport() WaitReport {
	w := s.health.wait
	report := WaitReport{Until: w.deadline, outages: w.outages}

	for _, name := range slices.Sorted(maps.Values(s.floor.providers)) {
		if s.healthForFloor(name).Level != checks.Healthy {
			report.Nodes = append(report.Nodes, name)
		}
	}
	if report.Nodes != nil {
		check := failingCheck(s.healthForFloor(report.Nodes[0]))
		report.Check = &check
	}
	return report
}
