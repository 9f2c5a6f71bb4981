package rollout

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/runner"
)

func init() { nodes.Strict = true }

var (
	errSessionGone = errors.New("the session is gone")
	errNoLeader    = errors.New("no cluster leader")
)

// options has those fields of Config and nodes.Config that tests set.
type options struct {
	Batches         []Size
	Gated           bool
	MinHealthyTime  time.Duration
	HealthyDeadline time.Duration
	MinAvailable    Size

	Concurrency int
	MaxNodes    int
	MaxFailures int
	QueryFor    time.Duration
	NoReplay    bool
}

// A fakeRun drives a Rollout as a run does. The test plays the clock and the agents.
type fakeRun struct {
	*Rollout
	t       *testing.T
	options options
	start   time.Time
	now     time.Time
	offers  map[string]string // the dispatch of each node's last offer
}

// newRun returns a run that expects the named nodes, if there are any. The heartbeat interval is 2 s, the ack
// timeout 5 s, and the lost timeout 15 s.
func newRun(t *testing.T, o options, names ...string) *fakeRun {
	now := time.Now()
	r := &fakeRun{t: t, options: o, start: now, now: now, offers: make(map[string]string)}
	date := func() time.Time { return r.now }

	c := nodes.Config{
		Concurrency: o.Concurrency,
		MaxNodes:    o.MaxNodes,
		MaxFailures: o.MaxFailures,
		QueryFor:    o.QueryFor,
		NoReplay:    o.NoReplay,
		Heartbeat:   2 * time.Second,
		AckTimeout:  ackTimeout,
		LostTimeout: 15 * time.Second,
		CanName:     func(string) bool { return true },
		CanQuery:    func(string) bool { return true },
		Date:        date,
	}
	if o.QueryFor > 0 {
		c.Mark = runner.Mark("id")
	}
	r.Rollout = New(Config{
		Batches:         o.Batches,
		Gated:           o.Gated,
		MinHealthyTime:  o.MinHealthyTime,
		HealthyDeadline: o.HealthyDeadline,
		MinAvailable:    o.MinAvailable,
		Date:            date,
	}, c)

	if names != nil {
		r.Expect(Selection{Alive: names, AreListed: true})
	}
	return r
}

const ackTimeout = 5 * time.Second

// at sets the clock to a number of seconds after the start.
func (r *fakeRun) at(seconds float64) *fakeRun {
	r.now = r.start.Add(time.Duration(seconds * float64(time.Second)))
	return r
}

// advance advances the set and returns its work. It records the lookup and the closing.
func (r *fakeRun) advance(listedAt time.Time) nodes.Work {
	r.Advance(listedAt)

	work := r.Work(listedAt)
	r.set.Closed(work.Close)
	if work.LookUp {
		r.set.LookingUp(listedAt)
	}
	return work
}

// reconcile advances the rollout, and returns the nodes that it offers the job. All fences succeed and all
// events go out.
func (r *fakeRun) reconcile() []string {
	work := r.advance(r.now)
	if len(work.Fence) > 0 {
		for _, names := range work.Fence {
			r.set.Fenced(names, nil, r.now)
		}
		work = r.advance(r.now)
	}

	if len(work.Offer) > 0 {
		dispatch := fmt.Sprint("offer-", r.now.Sub(r.start))
		r.set.Offer(dispatch, work.Offer)
		r.set.Fired(work.Offer, r.now, nil, time.Time{})
		for _, name := range work.Offer {
			r.offers[name] = dispatch
		}
	}
	return work.Offer
}

func (r *fakeRun) ack(name string) {
	r.set.Ack(name, r.offers[name], r.now)
}

func (r *fakeRun) exit(name string, code int) {
	r.set.Exit(name, r.offers[name], code, nil, r.now)
}

// An agentWrite is something that a node's agent writes.
type agentWrite func(r *fakeRun, name string)

func succeeds(r *fakeRun, name string) { r.exit(name, 0) }
func fails(r *fakeRun, name string)    { r.exit(name, 1) }

func exitsUnreadably(r *fakeRun, name string) {
	r.set.Exit(name, r.offers[name], 0, errors.New("not a number"), r.now)
}

// namesOf returns the names of the nodes that match.
func (r *fakeRun) namesOf(matches func(*member) bool) []string {
	var names []string
	for m := range r.members.all {
		if matches(m) {
			names = append(names, m.Name)
		}
	}
	return names
}

func (r *fakeRun) wantPhase(name string, want nodes.Phase) {
	r.t.Helper()
	wantEqual(r.t, "the phase of "+name, phaseNames[r.set.Node(name).Phase], phaseNames[want])
}

var phaseNames = [...]string{
	nodes.Waiting: "Waiting", nodes.Offered: "Offered", nodes.InDoubt: "InDoubt", nodes.Running: "Running",
	nodes.Exited: "Exited", nodes.Lost: "Lost", nodes.NoResponse: "NoResponse", nodes.Skipped: "Skipped",
	nodes.Down: "Down", nodes.Killed: "Killed",
}

// namesIn returns the names of a query's nodes.
func namesIn(q nodes.Query) []string {
	var names []string
	for _, n := range q.Nodes {
		names = append(names, n.Name)
	}
	return names
}

// wantEqual checks a value. what names it in the failure message.
func wantEqual[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s = %v, want %v", what, got, want)
	}
}

// wantNames checks a list of nodes against names that are separated by spaces.
func wantNames(t *testing.T, what string, got []string, want string) {
	t.Helper()
	if !slices.Equal(got, strings.Fields(want)) {
		t.Errorf("%s = %v, want [%s]", what, got, want)
	}
}
