package nodes

import (
	"errors"
	"fmt"
	"testing"
	"time"
)

// A node is looked up after 3 s of silence, and lookups are at least 2 s apart.
func TestLookupsTrackWhichNodesAreUnreachable(t *testing.T) {
	r := newAckedRun(t, Config{LostTimeout: 24 * time.Hour}, "a", "b", "c")
	r.ack("unexpected")
	r.at(4).write("a", "")

	steps := []struct {
		name            string
		second          float64
		wantLookedUp    string
		result          LookupResult
		wantUnreachable string
	}{
		{name: "no node is silent yet", second: 2},
		{
			name:            "only an expected node can leave the catalog",
			second:          3,
			wantLookedUp:    "b c unexpected",
			result:          LookupResult{Known: map[string]bool{"c": false, "unexpected": false}},
			wantUnreachable: "c",
		},
		{name: "too soon after the last lookup", second: 4, wantUnreachable: "c"},
		{
			name:            "a result without the node changes nothing",
			second:          5,
			wantLookedUp:    "b c unexpected",
			wantUnreachable: "c",
		},
		{
			name:         "the node is back",
			second:       7,
			wantLookedUp: "a b c unexpected",
			result:       LookupResult{Known: map[string]bool{"a": true, "b": true, "c": true}},
		},
		{
			name:            "the node leaves again",
			second:          9,
			wantLookedUp:    "a b c unexpected",
			result:          LookupResult{Known: map[string]bool{"c": false}},
			wantUnreachable: "c",
		},
		{
			name:            "a failed lookup changes nothing",
			second:          11,
			wantLookedUp:    "a b c unexpected",
			result:          LookupResult{Err: errors.New("no answer")},
			wantUnreachable: "c",
		},
		{
			name:         "a denied lookup clears the result",
			second:       13,
			wantLookedUp: "a b c unexpected",
			result:       LookupResult{Err: errors.New("permission denied"), Denied: true},
		},
		{name: "no lookup follows a denied one", second: 60},
	}
	for _, step := range steps {
		work := r.lookUp(r.at(step.second).now)
		wantNames(t, step.name+": looked up", work.Silent, step.wantLookedUp)
		wantEqual(t, step.name+": LookUp", work.LookUp, step.wantLookedUp != "")

		if work.LookUp {
			concurrent := r.lookUp(r.at(100).now)
			wantEqual(t, step.name+": LookUp while one is in flight", concurrent.LookUp, false)

			r.LookedUp(step.result)
		}

		unreachable := r.namesOf(func(n *Node) bool { return n.liveness.unreachable != "" })
		wantNames(t, step.name+": unreachable", unreachable, step.wantUnreachable)
	}
}

func TestRunDoesNotSpinWhileNoLookupCanStart(t *testing.T) {
	r := newAckedRun(t, Config{}, "a")

	r.lookUp(r.at(3).now)
	r.at(6).wantIdle()

	r.LookedUp(LookupResult{Err: errors.New("permission denied"), Denied: true})
	r.at(9).wantIdle()
}

func TestNodeIsQueriedAtOnceWheneverItsAgentComesBack(t *testing.T) {
	r := newAckedRun(t, Config{QueryFor: time.Minute}, "a")

	for _, second := range []float64{3, 6} {
		r.LookedUp(LookupResult{Failed: []string{"a"}})
		r.LookedUp(LookupResult{})

		_, queried := r.at(second).reconcile()
		wantNames(t, fmt.Sprintf("queried after %v s", second), queried, "a")
	}
}

func TestOfManySilentNodesOnlyThoseThatLeftAreLookedUp(t *testing.T) {
	r := newAckedRun(t, Config{QueryFor: time.Minute}, nodeNames(2*maxNodeLookups)...)
	r.Node("n-3").liveness.unreachable = NotInCatalog
	r.Node("n-11").liveness.unreachable = NotInCatalog

	var work Work
	for _, second := range []float64{2.9, 3} {
		work = r.advance(r.at(second).now)
		wantEqual(t, fmt.Sprintf("LookUp after %v s", second), work.LookUp, second == 3)
	}
	wantNames(t, "looked up", work.Silent, "n-3 n-11")
}

// lookUp starts the lookup that is due, if any, without advancing the set.
func (r *fakeRun) lookUp(listedAt time.Time) Work {
	work := r.Work(listedAt)
	if work.LookUp {
		r.LookingUp(listedAt)
	}
	return work
}
