package nodes

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

// The node acknowledges the job and falls silent. The run reconciles each second.
func TestSilentNodeIsQueriedUntilItIsLost(t *testing.T) {
	agentFailed := LookupResult{Failed: []string{"a"}}

	tests := []struct {
		name          string
		queryFor      time.Duration
		afterPlan     func(r *fakeRun, second int, wasQueried bool)
		wantQueriesAt []int // in seconds
		wantLostAt    int
	}{
		{
			name:          "it stays silent",
			queryFor:      time.Minute,
			wantQueriesAt: []int{15, 20, 30, 45},
			wantLostAt:    60,
		},
		{
			name:          "QueryFor is shorter than the lost timeout",
			queryFor:      time.Second,
			wantQueriesAt: []int{15},
			wantLostAt:    20,
		},
		{
			name:          "the pause between queries stops growing",
			queryFor:      90 * time.Second,
			wantQueriesAt: []int{15, 20, 30, 45, 60, 75},
			wantLostAt:    90,
		},
		{
			name:       "its agent has failed, and QueryFor is shorter than the lost timeout",
			queryFor:   time.Second,
			afterPlan:  func(r *fakeRun, _ int, _ bool) { r.lookupResult = agentFailed },
			wantLostAt: 15,
		},
		{
			name:     "it acks each query and prints nothing",
			queryFor: time.Minute,
			afterPlan: func(r *fakeRun, _ int, wasQueried bool) {
				if wasQueried {
					r.ack("a")
				}
			},
			wantQueriesAt: []int{15, 30, 45},
			wantLostAt:    60,
		},
		{
			name:     "each query gets no further than its begin marker",
			queryFor: time.Minute,
			afterPlan: func(r *fakeRun, _ int, wasQueried bool) {
				if wasQueried {
					r.ack("a")
					r.write("a", "")
					r.write("a", beginMarker)
				}
			},
			wantQueriesAt: []int{15, 30, 45},
			wantLostAt:    60,
		},
		{
			name:     "each query exits without output",
			queryFor: time.Minute,
			afterPlan: func(r *fakeRun, _ int, wasQueried bool) {
				if wasQueried {
					r.ack("a")
					r.exit("a", 0)
				}
			},
			wantQueriesAt: []int{15, 20, 30, 45},
			wantLostAt:    60,
		},
		{
			name:     "the command sends a heartbeat after the first query",
			queryFor: time.Minute,
			afterPlan: func(r *fakeRun, second int, _ bool) {
				if second == 16 {
					r.Output("a", r.Node("a").launch.offer.dispatch, nil, false, r.now)
				}
			},
			wantQueriesAt: []int{15, 31, 36, 46, 61},
			wantLostAt:    76,
		},
		{
			name:       "its agent has failed",
			queryFor:   time.Minute,
			afterPlan:  func(r *fakeRun, _ int, _ bool) { r.lookupResult = agentFailed },
			wantLostAt: 60,
		},
		{
			name:     "its agent comes back",
			queryFor: time.Minute,
			afterPlan: func(r *fakeRun, second int, _ bool) {
				r.lookupResult = agentFailed
				if second >= 30 {
					r.lookupResult = LookupResult{}
				}
			},
			wantQueriesAt: []int{32, 37, 47},
			wantLostAt:    60,
		},
		{
			name:     "its agent has failed, and then lookups fail",
			queryFor: time.Minute,
			afterPlan: func(r *fakeRun, second int, _ bool) {
				r.lookupResult = agentFailed
				if second >= 20 {
					r.lookupResult = LookupResult{Err: errors.New("no answer")}
				}
			},
			wantLostAt: 60,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			r := newAckedRun(t, Config{QueryFor: test.queryFor}, "a")

			var queriesAt []int
			for second := range 100 {
				_, queried := r.at(float64(second)).reconcile()
				if queried != nil {
					queriesAt = append(queriesAt, second)
				}
				if !r.HasUnfinishedNodes() {
					break
				}

				if test.afterPlan != nil {
					test.afterPlan(r, second, queried != nil)
				} else if deadline := r.NextDeadline(); !deadline.After(r.now) {
					t.Errorf("NextDeadline = %v, want after %v", deadline.Sub(r.start), r.elapsed())
				}
			}

			if !slices.Equal(queriesAt, test.wantQueriesAt) {
				t.Errorf("queried after %v s, want %v", queriesAt, test.wantQueriesAt)
			}
			r.wantPhase("a", Lost)
			wantEqual(t, "lost after", r.elapsed(), time.Duration(test.wantLostAt)*time.Second)
		})
	}
}

func TestQueuedQueryIsNotRepeated(t *testing.T) {
	for name, prepare := range map[string]func(r *fakeRun){
		"status query": func(*fakeRun) {},
		"kill":         func(r *fakeRun) { r.StartKilling(r.now) },
		"replay":       func(r *fakeRun) { r.restore(map[string]Outcome{"a": {State: stateExited}}) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newAckedRun(t, Config{QueryFor: time.Minute}, "a")
			r.SessionReplaced(errSessionGone, r.now)
			prepare(r)

			r.Queried("query", 0, r.All())

			r.wantIdle()
		})
	}
}

func TestQueuedQueryIsDroppedAndClosedOnceNoNodeNeedsIt(t *testing.T) {
	names := []string{"alive", "exits", "queried-again"}
	r := newAckedRun(t, Config{QueryFor: time.Minute}, names...)
	offer := r.latestDispatch("alive")
	r.write("exits", trailerText(runner.Trailer{}))
	r.reconcile()
	r.Queried("query", 0, r.All())

	r.Output("alive", offer, nil, false, r.now)
	r.Exit("exits", offer, 0, nil, r.now)
	r.Queried("next", 0, []*Node{r.Node("queried-again")})

	wantNames(t, "pending", r.Pending("query", names), "")
	wantNames(t, "closed", r.advance(r.now).Close, "query")

	bystanders, _ := r.Bystanders("query")
	wantNames(t, "bystanders", bystanders, "exits queried-again")
}

// Each session numbers its dispatches anew.
func TestAckOfAQueryForOthersIsIgnoredWhileItsSessionLasts(t *testing.T) {
	r := newRun(t, Config{QueryFor: time.Minute, Concurrency: 1}, "a", "b")
	r.reconcile()
	r.ack("a")
	r.Queried("second", 0, r.All()[:1])

	r.Ack("b", "second", r.now)
	r.wantPhase("b", Waiting)

	r.SessionReplaced(errSessionGone, r.now)
	wantNames(t, "open dispatches", r.OpenDispatches(), "")

	r.Offer("second", []string{"b"})
	r.Ack("b", "second", r.now)
	r.wantPhase("b", Running)
}

func TestNodeInDoubtHasTheFullRecoveryTime(t *testing.T) {
	r := newInDoubtRun(t)

	r.reconcileUntil(59)
	r.wantPhase("a", InDoubt)

	r.reconcileUntil(65)
	r.wantPhase("a", Lost)
}

func TestLostSessionQueriesNodesThatMayHaveTheJob(t *testing.T) {
	r := newRun(t, Config{QueryFor: time.Minute, Concurrency: 3}, "runs", "silent", "queued", "waits")
	r.Offer("first", r.advance(r.now).Offer)
	r.Fired([]string{"runs", "silent"}, r.now, nil, time.Time{})
	r.ack("runs")

	r.SessionReplaced(errSessionGone, r.at(1).now)
	r.wantPhase("silent", InDoubt)

	offered, queried := r.at(2).reconcile()
	wantNames(t, "offered", offered, "queued")
	wantNames(t, "queried", queried, "runs silent")
}

func TestLostSessionLeavesTheNodeOfAnUnconfirmedEventInDoubt(t *testing.T) {
	r := newRun(t, Config{QueryFor: time.Minute}, "a")
	r.Offer("offer", []string{"a"})
	r.Fired([]string{"a"}, r.now, errNoLeader, r.now.Add(time.Second))

	r.SessionReplaced(errSessionGone, r.now)

	r.wantPhase("a", InDoubt)
}

func TestLimitDoesNotSkipTheNodeOfAnUnconfirmedEvent(t *testing.T) {
	r := newRun(t, Config{MaxFailures: 1}, "a", "b")
	r.Offer("offer", []string{"a", "b"})
	r.Fired([]string{"a", "b"}, r.now, errNoLeader, r.now.Add(time.Second))
	r.Ack("a", "offer", r.now)
	r.Exit("a", "offer", 1, nil, r.now)

	r.reconcile()

	r.wantPhase("b", Offered)
}

func TestQueryCannotGoToAllNodesIfTheyAreUnknown(t *testing.T) {
	r := newRun(t, Config{QueryFor: time.Minute})
	r.ack("a")
	r.Queried("query", 0, r.All())

	_, ok := r.Bystanders("query")

	wantEqual(t, "ok", ok, false)
}

func TestQueryCannotGoToAllNodesIfABystanderCannotBeFenced(t *testing.T) {
	for bystander, want := range map[string]bool{"c": true, "../c": false} {
		r := newAckedRun(t, Config{QueryFor: time.Minute}, "a", "b", bystander)
		r.Queried("query", 0, r.All()[:2])

		_, ok := r.Bystanders("query")

		wantEqual(t, "ok with the bystander "+bystander, ok, want)
	}
}

func TestLostSessionExcusesSilenceUnlessNodeWasSuspect(t *testing.T) {
	r := newAckedRun(t, Config{QueryFor: time.Minute}, "healthy", "suspect", "down")
	r.LookedUp(LookupResult{Failed: []string{"down"}})
	r.exit("suspect", exitAgentFailed)
	r.SessionReplaced(errSessionGone, r.at(10).now)

	for second := 10.0; second < 70; second++ {
		r.at(second).reconcile()
	}
	r.wantPhase("suspect", Lost)
	r.wantPhase("down", Lost)
	r.wantPhase("healthy", Running)
}
