package rollout

import "github.com/consulexec/consulexec/internal/nodes"

// New returns the Rollout of an empty set.
func New(c Config, set *nodes.Set) *Rollout {
	members := &members{
		set:         set,
		byNode:      make(map[*nodes.Node]*member),
		areJudged:   c.MinHealthyTime > 0,
		instanceIDs: c.InstanceIDs,
	}
	health := &Monitor{
		set:      set,
		members:  members,
		minTime:  c.MinHealthyTime,
		verdicts: make(map[string]nodes.Verdict),
	}
	r := &Rollout{
		Health:  health,
		config:  c,
		set:     set,
		members: members,
		floor:   &floor{set: set, members: members, health: health, wanted: c.MinAvailable},
	}
	set.OnSuccess(r.succeeded)
	return r
}

// A Selection is what a call has found out about its nodes before the first batch.
type Selection struct {
	Alive     []string // in the order in which they get the job
	AreListed bool     // see nodes.Set.Expect

	FirstPoll      *Poll           // nil unless the call waits for health
	NeedsNoService map[string]bool // these nodes start even if they lack the service at their turn
	MinPassing     map[string]int  // their least Baseline.Passing, whatever they have before their batch

	CountsAllInstances bool // the floor ignores Config.InstanceIDs
}

// Expect sets the selected nodes that should answer.
func (r *Rollout) Expect(selection Selection) {
	r.set.Expect(selection.Alive, selection.AreListed)
	r.numAlive = len(selection.Alive)
	r.floor.countsAll = selection.CountsAllInstances

	for _, name := range selection.Alive {
		m := r.members.named(name)
		m.needsNoService = selection.NeedsNoService[name]
		m.minPassing = selection.MinPassing[name]
	}

	if poll := selection.FirstPoll; poll != nil {
		r.Health.record(*poll)
		r.floor.noteProviders()
		if poll.isSlow() {
			r.Health.expire()
		}
	}
}
