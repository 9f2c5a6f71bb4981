package idempotency

import "time"

// A summary is the value of the key "summary". It counts the nodes of the record, so that a list of
// runs need not read all their keys. It stays in a tombstone.
type summary struct {
	Updated time.Time

	// Write numbers the transactions of a Writer. It makes sure that each of them changes the key's
	// index, which Consul keeps if the value stays the same.
	Write int `json:",omitempty"`

	// Nodes that have acknowledged the command.
	Succeeded int `json:",omitempty"`
	Failed    int `json:",omitempty"` // including those that are lost or killed
	Running   int `json:",omitempty"` // without an outcome

	// Waiting counts the other nodes by their state, except for those that are dropped.
	Waiting map[TargetState]int `json:",omitempty"`
}

// summarize returns the summary of what the record has now.
func (r *Record) summarize() summary {
	s := summary{Updated: time.Now(), Waiting: make(map[TargetState]int)}
	for _, n := range r.Acked {
		switch {
		case n.Outcome.IsSuccess():
			s.Succeeded++
		case n.Outcome.IsRunning():
			s.Running++
		default:
			s.Failed++
		}
	}

	for _, t := range r.targets.byName {
		if r.isAwaited(t) {
			s.Waiting[t.State]++
		}
	}
	return s
}
