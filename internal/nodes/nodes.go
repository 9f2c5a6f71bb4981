// Package nodes knows what has become of the nodes of a run, and decides what to do
// next. Its methods record facts. It answers with a Plan of what to do, and with
// Reports of what has happened. The package has no clock and does no I/O.
//
// Begin with phase.go, which has the phases of a node, and plan.go, which says when
// something has to be done about a silent node.
package nodes

import (
	"slices"
	"time"

	"github.com/consulexec/consulexec/internal/keys"
)

// Config is what the options of a run say of its nodes. A limit of 0 is no limit.
type Config struct {
	Mark     []byte        // how the runner's notes begin; nil for a plain job
	QueryFor time.Duration // how long a node that is out of reach is asked; 0 if it could not answer
	Keep     Keep          // how much output is kept
	Stderr   bool          // standard error comes apart

	Heartbeat   time.Duration
	AckTimeout  time.Duration
	LostTimeout time.Duration

	MinNodes, MaxNodes, Concurrency, MaxFailures int

	Batches []Size // a batch gets the job when all nodes of the one before have ended
	Gated   bool   // each batch also waits for Pass

	// Date returns the time of day, for Acked and Ended. All other times are those of
	// the run's clock, which stands still while Consul is slow.
	Date func() time.Time

	// CanName reports whether an event can offer the job to the node by its name, and
	// CanAsk whether an event can ask the node.
	CanName, CanQuery func(name string) bool
}

// A Set is the nodes of a run. One goroutine uses it.
type Set struct {
	Config
	nodes    []*Node // in the order in which they get the job
	byName   map[string]*Node
	aliases  map[string]string // names in the catalog, by the names that agents use
	known    bool              // whether the nodes are known
	begun    int               // how many batches may have the job
	count    [phases]int       // the nodes of each phase
	failed   int               // nodes that exited with another status than 0
	halted   bool              // whether nodes were skipped because others had failed
	over     bool              // whether the run was stopped
	killing  bool              // whether commands that run are ended, and no other begins
	lastNews time.Time         // when something last came or went out; zero before the first event
	open     []string          // dispatches whose job may still be taken
	asking   map[string]bool   // dispatches that have a question
	unknown  Phase             // of the nodes that are not known: Waiting, Offered, or Running once their event is out
	kept     int               // bytes of output, of all nodes
	overdue  int               // nodes that have not taken the job in the first part of their time
	looks    lookUp
	reports  []Report
}

// A Node is what is known of one node. The fields are read-only for others.
type Node struct {
	Name     string
	Phase    Phase
	Batch    int // from 0; -1 if the node was down from the start
	ExitCode int // -1 unless the command has ended
	TimedOut bool
	Reason   error     // what went wrong besides the exit code, or nil
	AckedAt  time.Time // when it was known that it had taken the job, or zero
	EndedAt  time.Time // when the command had ended or the node was given up, or zero
	Output

	expected        bool     // Expect has named it
	replayed        *Outcome // how it has ended, if an earlier call has reported that, or nil
	undecided       bool     // it was given up only because the run stopped, or does not confirm that it has ended the command
	endReported     bool     // its end was reported
	unfenceable     bool     // no fence can be made for it
	offer           offer
	query           query
	streams         []*stream
	suspicion       error     // why it has to be asked, or nil
	seen            time.Time // its last sign of life
	unreachable     error     // why gossip does not reach its agent, or nil
	wasUnreachable  bool      // gossip did not reach it at some time since the last sign of life
	started         bool      // the runner has started the command there
	notStarted      bool      // its agent reports that it could not start the job
	hasSurvivors    bool      // it keeps its past end, but says that processes of the command go on
	refetchedOutput bool      // its note counted more output than had come, so it was asked
}

// New returns an empty set.
func New(c Config) *Set {
	return &Set{Config: c, byName: make(map[string]*Node), aliases: make(map[string]string), asking: make(map[string]bool)}
}

// Expect sets the nodes that should answer, in the order in which they get the job.
// listed says that the catalog has them all.
func (s *Set) Expect(names []string, listed bool) {
	s.known, s.looks.listed = true, listed
	for i, batch := range split(s.Batches, len(names)) {
		n := s.add(names[i])
		n.expected, n.Batch = true, batch
	}
	for _, name := range names {
		key := keys.NodeName(name)
		s.byName[name].unfenceable = key == "" || key != name && s.byName[key] != nil
	}
}

// MarkDown records that a node can't answer. The node is new to the set, or has not taken
// the job.
func (s *Set) MarkDown(name string, reason error) {
	n := s.byName[name]
	if n == nil {
		n = s.add(name)
		n.Batch = -1
	}
	if s.move(n, Down) {
		n.Reason = reason
		s.report(Ended, n, nil)
	}
}

// Remove forgets a node that turns out to be none of the run's.
func (s *Set) Remove(n *Node) {
	isNode := func(other *Node) bool { return other == n }
	s.nodes = slices.DeleteFunc(s.nodes, isNode)
	s.reports = slices.DeleteFunc(s.reports, func(r Report) bool { return isNode(r.Node) })
	s.count[n.Phase]--
	delete(s.byName, n.Name)
}

func (s *Set) add(name string) *Node {
	n := &Node{Name: name, ExitCode: -1}
	s.byName[name] = n
	s.nodes = append(s.nodes, n)
	s.count[Waiting]++
	return n
}

// All returns the nodes, in the order in which they became known.
func (s *Set) All() []*Node { return s.nodes }

// Node returns the node with this name, or nil.
func (s *Set) Node(name string) *Node { return s.byName[name] }

// Known reports whether it is known which nodes should answer.
func (s *Set) Known() bool { return s.known }

// DownNames returns the names of the nodes that were down before they could take the job.
func (s *Set) DownNames() (names []string) {
	for _, n := range s.nodes {
		if n.Phase == Down {
			names = append(names, n.Name)
		}
	}
	return names
}

// Unexpected returns the nodes that took the job although others were expected.
func (s *Set) Unexpected() (names []string) {
	for _, n := range s.nodes {
		if s.known && !n.expected && !n.AckedAt.IsZero() {
			names = append(names, n.Name)
		}
	}
	return names
}

// Count returns how many nodes are in a phase.
func (s *Set) Count(p Phase) int { return s.count[p] }

// Submitted reports whether an event went out, or may have. With an ID, that of an earlier call
// counts if one of these nodes has taken it.
func (s *Set) Submitted() bool { return !s.lastNews.IsZero() }

// Halted reports whether nodes did not get the job because others had failed.
func (s *Set) Halted() bool { return s.halted && !s.ReachedMaxNodes() }

// A Report is something that happened to a node.
type Report struct {
	Kind   ReportKind
	Node   *Node
	Output []byte // of Printed
}

// ReportKind happened to a node.
type ReportKind int

const (
	Acked     ReportKind = iota // it has taken the job
	Heartbeat                   // the command goes on and prints nothing
	Printed                     // output has come
	Ended                       // it has ended, or was given up
)

func (s *Set) report(what ReportKind, n *Node, output []byte) {
	if what == Ended && n.endReported {
		return
	}
	n.endReported = n.endReported || what == Ended
	s.reports = append(s.reports, Report{what, n, output})
}

// Reports yields what has happened since the last call, in order.
func (s *Set) Reports(yield func(Report) bool) {
	for more := true; more && len(s.reports) > 0; {
		next := s.reports[0]
		s.reports = s.reports[1:]
		more = yield(next)
	}
}

// take records that a node has taken the job. It returns false if that is no news, or
// comes too late.
func (s *Set) take(n *Node, now time.Time) bool {
	if !s.move(n, Running) {
		return false
	}
	if n.Reason = nil; n.AckedAt.IsZero() { // or it was lost, and its command is ended
		n.AckedAt = s.Date()
		s.report(Acked, n, nil)
	}
	s.markAlive(n, now)
	return true
}

// Ack records that a node has taken a job from a dispatch.
func (s *Set) Ack(name, dispatch string, now time.Time) (news bool) {
	name = s.name(name)
	if n, from := s.find(name, dispatch); from != nil {
		return from.asks && s.takeQuestion(n, dispatch, now)
	} else if s.asking[dispatch] {
		return false // it was not asked, but the event was for all
	}
	n := s.byName[name]
	if n == nil {
		n = s.add(name)
	}
	if s.killing { // the answer says whether it runs the command
		s.move(n, InDoubt)
		n.seen, n.query.open, n.query.answered = now, false, now
	} else if !s.take(n, now) {
		return false
	} else {
		s.countReply(n.offer.herd, now)
	}
	n.streams = []*stream{s.newStream(dispatch, 0, s.killing)}
	return true
}
