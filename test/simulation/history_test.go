package simulation

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// A history has all that has happened in a trial. Each list is in the order of time.
type history struct {
	trial

	executions []*execution // what the nodes have run
	problems   []*problem   // what was wrong with them
	calls      []*call      // what the callers have done, and were told
	statuses   []status     // after each Run with an ID, and at the end
	leftovers  []string     // the sessions and keys two minutes after the last call, except for records

	lines []string // all of it, for people
}

func (h *history) String() string { return strings.Join(h.lines, "\n") }

// An instant is the time since the trial began.
type instant = time.Duration

// never is later than the end of any trial.
const never = 1000 * time.Hour

func justBefore(t instant) instant { return t - time.Nanosecond }

// A period ends just before until.
type period struct{ from, until instant }

func between(from, until instant) period { return period{from: from, until: until} }

func (p period) contains(t instant) bool { return p.from <= t && t < p.until }

// touches reports whether two periods overlap or meet. What happens in one instant has no fixed order.
func (p period) touches(other period) bool { return p.from <= other.until && other.from <= p.until }

// An execution is one start of a command on a node.
type execution struct {
	period
	job

	node      string
	release   string // the command, and the ID if there is one
	output    string // all that it prints until its end
	exitCode  int
	wasKilled bool

	silence func() // makes the agent stop reporting it
}

// A job is what a call has written and sent, to start an execution.
type job struct {
	call      *call
	writtenAt instant // the first attempt, by which the call had decided to start the node
	sentAt    instant // its event
	isFirst   bool    // of its call
}

func (e *execution) String() string { return e.release + " on " + e.node }

// hasSucceededBy reports whether the command has exited with 0 by t. e may be nil.
func (e *execution) hasSucceededBy(t instant) bool {
	return e != nil && e.until <= t && e.exitCode == 0 && !e.wasKilled
}

// hasPrintedAroundGap reports whether got is a beginning of the command's output, followed by a later part.
func (e *execution) hasPrintedAroundGap(got string) bool {
	n := 0
	for n < min(len(got), len(e.output)) && got[n] == e.output[n] {
		n++
	}
	return strings.Contains(e.output[n:], got[n:])
}

// A problem is something that is wrong with a node.
type problem struct {
	period
	node          string
	kind          problemKind
	service       string // for deadService
	isFromRelease bool   // and not from a fault
}

// A problemKind is one bit, so that kinds can be combined. problemTexts says what each means.
type problemKind int

const (
	agentDown problemKind = 1 << iota
	left
	poweredOff
	wiped
	unreported
	inMaintenance
	serviceInMaintenance
	drained
	serviceMissing
	instanceMissing
	tagMissing
	critical
	warning
	serviceCrashed
	diskFull
	deadService

	unreachable     = agentDown | left | poweredOff
	rebooted        = poweredOff | wiped // its commands have died
	anyMaintenance  = inMaintenance | serviceInMaintenance
	ineligible      = unreachable | anyMaintenance | serviceMissing
	outOfService    = ineligible | critical
	unhealthy       = outOfService | warning
	serviceProblems = registrationProblems | critical | warning | serviceCrashed

	registrationProblems = serviceMissing | instanceMissing | tagMissing
	nodeOutOfService     = unreachable | inMaintenance | diskFull // whatever its services do
)

var problemTexts = map[problemKind]string{
	agentDown:            "loses its agent, but not its commands",
	left:                 "leaves the cluster",
	poweredOff:           "is powered off",
	wiped:                "reboots, and loses its temporary files",
	unreported:           "stops reporting its running command",
	inMaintenance:        "enters maintenance",
	serviceInMaintenance: "has its service put into maintenance",
	drained:              "has its service put into maintenance by the gate",
	serviceMissing:       "loses the service",
	instanceMissing:      "loses one of its two instances",
	tagMissing:           "loses its tags",
	critical:             "has critical checks",
	warning:              "has checks with a warning",
	serviceCrashed:       "stops serving, which its checks do not show yet",
	diskFull:             "has a critical check of its own",
	deadService:          "has a dead instance of ",
}

// A function is one of the library's functions that reach the nodes.
type function int

const (
	runFunction function = iota
	stopFunction
	outputFunction
)

// A call is one call of a function.
type call struct {
	period
	number   int // from 1
	function function
	release  string // the command, and the ID if there is one

	// What the workload has planned for it.
	dropsSafeguard    int // the number of one of trial.safeguardsOf, from 1
	crashesAtRequest  int
	crashesAfterMark  bool
	blocksInCallback  bool
	cancelsInCallback bool

	// What has happened to it.
	ctx         context.Context
	cancel      func()
	numRequests int
	numJobs     int
	cancelledAt instant // or never
	markedAt    instant // when Stop had marked the ID as stopped, or never
	hasCrashed  bool
	lostSession bool
	lostKeys    bool
	hasBlocked  bool          // a callback, for blockedTime
	latency     time.Duration // of each request
	outages     []*outage
	approvedAt  map[string]instant // by node; only the call's own goroutine uses it

	// What it has reported. result is nil if it has crashed.
	events    []event
	result    *consulexec.Result
	err       error
	leftovers []string // as in history, when it returned
}

// An outage is a period in which some requests of a call fail.
type outage struct {
	period
	kind   requestKind
	action exectest.Action
	lasts  time.Duration
}

// does reports whether the outage has this action. It cannot tell apart closures of the same function.
func (o *outage) does(action exectest.Action) bool {
	return reflect.ValueOf(o.action).Pointer() == reflect.ValueOf(action).Pointer()
}

type event struct {
	consulexec.Event
	at instant
}

type status struct {
	*consulexec.RunStatus
	listed *consulexec.RunStatus // by ListRuns
	after  *call                 // which has just returned, or nil
	at     instant
}

func (c *call) String() string {
	names := map[function]string{runFunction: "Run", stopFunction: "Stop", outputFunction: "OutputOf"}
	return fmt.Sprintf("call %d (%s %s)", c.number, names[c.function], c.release)
}

// Questions about a call.

// failedWith reports whether the call's error matches any of these.
func (c *call) failedWith(targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(c.err, target) })
}

// outageTime returns for how long requests of these kinds have failed, in total. No kinds means any.
func (c *call) outageTime(kinds ...requestKind) time.Duration {
	var total time.Duration
	for _, o := range c.outages {
		if o.from != never && (kinds == nil || o.kind == allRequests || slices.Contains(kinds, o.kind)) {
			total += o.lasts
		}
	}
	return total
}

// hadConsulFault reports whether anything has gone wrong between the call and Consul.
func (c *call) hadConsulFault() bool {
	return c.outageTime() > 0 || c.latency > 0 || c.lostSession || c.lostKeys
}

// mayHaveFailedCleanUp reports whether requests may have failed or timed out that remove sessions and keys.
func (c *call) mayHaveFailedCleanUp() bool {
	return c.latency > 0 || c.outageTime(deletions, fences) > 0 || c.outageTime(requestsOfLock...) > 0
}

// requestsOfLock has the kinds of request that a call needs to take and release the lock of its ID.
var requestsOfLock = []requestKind{recordRequests, listings, sessionCreates, sessionDestroys}

// wasCutOffAtStart reports whether failing requests have ended the call before it could send a job.
func (c *call) wasCutOffAtStart() bool {
	return c.outageTime() > 0 && c.failedWith(consulexec.ErrUnavailable, consulexec.ErrPermissionDenied)
}

// wasDenied reports whether the call's token has lacked the permission for a kind of request.
func (c *call) wasDenied(kind requestKind) bool {
	isDenial := func(o *outage) bool { return o.kind == kind && o.does(exectest.Deny) }
	return slices.ContainsFunc(c.outages, isDenial)
}

func (c *call) hadHangingRequests() bool {
	return slices.ContainsFunc(c.outages, func(o *outage) bool { return o.does(exectest.Hang) })
}

// failingSince returns when requests of a kind have begun to fail permanently, or never.
func (c *call) failingSince(kind requestKind) instant {
	since := never
	for _, o := range c.outages {
		if o.kind == kind && o.lasts == permanently {
			since = min(since, o.from)
		}
	}
	return since
}

// hasReported reports whether the call has had an event of this type for a node by t.
func (c *call) hasReported(eventType consulexec.EventType, node string, t instant) bool {
	return slices.ContainsFunc(c.events, func(e event) bool {
		return e.Type == eventType && e.Node == node && e.at <= t
	})
}

// warningsOfLeavingOut returns the call's warnings that say that it leaves out a node. A warning about
// several nodes names them only in its text.
func (c *call) warningsOfLeavingOut(node string) []string {
	var texts []string
	for _, e := range c.events {
		if e.Type == consulexec.EventWarning {
			texts = append(texts, e.Err.Error())
		}
	}
	return where(texts, func(text string) bool {
		return strings.Contains(text, " leaves ") && strings.Contains(text, node)
	})
}

// hasGivenUp reports whether the call has given up on a node by t.
func (c *call) hasGivenUp(node string, t instant) bool {
	return c.hasReported(consulexec.EventGiveUp, node, t)
}

// nodesIn returns the nodes that have a state in the call's result.
func (c *call) nodesIn(state consulexec.State) []string {
	var nodes []string
	for _, n := range c.result.Nodes {
		if n.State == state {
			nodes = append(nodes, n.Node)
		}
	}
	return nodes
}

func (c *call) hasNodeIn(state consulexec.State) bool { return c.nodesIn(state) != nil }

func (c *call) hasLostNodeWithoutAck() bool {
	return slices.ContainsFunc(c.result.Nodes, func(n consulexec.NodeResult) bool {
		return n.State == consulexec.StateLost && n.Acked.IsZero()
	})
}

// hasHeardEnd reports whether the call has a node's exit status by t, or has given up on it.
func (c *call) hasHeardEnd(node string, t instant) bool {
	return c.hasReported(consulexec.EventExit, node, t) || c.hasGivenUp(node, t)
}

// gateAskedAt returns when the call has first asked its gate about a node, or never.
func (c *call) gateAskedAt(node string) instant {
	for _, e := range c.events {
		if e.Type == consulexec.EventApprovalWait && slices.Contains(e.Nodes, node) {
			return e.at
		}
	}
	return never
}

// targets returns the call's EventTargets, or an empty event.
func (c *call) targets() event {
	for _, e := range c.events {
		if e.Type == consulexec.EventTargets {
			return e
		}
	}
	return event{at: c.until}
}

// Questions about nodes.

// problemsAt returns what is wrong with a node at t.
func (h *history) problemsAt(node string, t instant) problemKind {
	var kinds problemKind
	for _, p := range h.problems {
		if p.node == node && p.contains(t) {
			kinds |= p.kind
		}
	}
	return kinds
}

// wasEver reports whether a node had a problem of these kinds at some time of a period.
func (h *history) wasEver(node string, kinds problemKind, during period) bool {
	return slices.ContainsFunc(h.problems, func(p *problem) bool {
		return p.node == node && p.kind&kinds != 0 && p.touches(during)
	})
}

// wasAlways reports whether a node had a problem of these kinds for all of a period.
func (h *history) wasAlways(node string, kinds problemKind, during period) bool {
	return slices.ContainsFunc(h.problems, func(p *problem) bool {
		return p.node == node && p.kind&kinds != 0 && p.from < during.from && during.until < p.until
	})
}

// downtimeOf returns for how long a node was unreachable, in total.
func (h *history) downtimeOf(node string) time.Duration {
	var total time.Duration
	for _, p := range h.problems {
		if p.node == node && p.kind&unreachable != 0 {
			total += p.until - p.from
		}
	}
	return total
}

// wasUnlisted reports whether the catalog may have lacked a node or its service when a run chose its nodes.
func (h *history) wasUnlisted(node string, reason problemKind, c *call) bool {
	hasSameSelectors := func(e *execution) bool { return h.selection.isSameIn(e.call, c) }
	if starts := where(h.startsOf(c.release, c.until), hasSameSelectors); len(starts) > 0 {
		c = starts[0].call // later calls expect the nodes of this one
	}
	return !h.hasNames(c) && h.wasEver(node, reason, between(c.from, c.targets().at))
}

// missesNodeOfFirstCall reports whether a call with other selectors than the first may not have found a node
// in the catalog that the first has selected, and that has not started.
func (h *history) missesNodeOfFirstCall(c *call) bool {
	first := h.calls[0]
	if c.release != first.release || h.selection.isSameIn(first, c) {
		return false
	}
	return slices.ContainsFunc(h.selectedBy(first), func(node string) bool {
		e := h.executionOf(c.release, node)
		return (e == nil || e.from > c.until) && h.wasUnlisted(node, left, c)
	})
}

// leavesFirstStageUnfinished reports whether a call selects by another tag than the first, which has not
// started all of its nodes.
func (h *history) leavesFirstStageUnfinished(c *call) bool {
	first := h.calls[0]
	isLeft := func(node string) bool { return h.executionOf(first.release, node) == nil }
	return h.selection.hasStagesByTag() && c != first && c.release == first.release &&
		slices.ContainsFunc(h.selectedBy(first), isLeft)
}

// excludesUnknownName reports whether a call was refused for excluding a node that had left the catalog.
func (h *history) excludesUnknownName(c *call) bool {
	hasLeft := func(node string) bool { return h.writesOff(c, node) && h.wasEver(node, left, c.period) }
	return slices.ContainsFunc(h.nodes(), hasLeft) && errors.As(c.err, new(*consulexec.OptionError))
}

// isGoneAt reports whether no process of an execution is left at t.
func (h *history) isGoneAt(e *execution, t instant) bool {
	hasSurvivors := h.agentOf(e.node).hasSurvivors && e.wasKilled
	return e.until <= t && (!hasSurvivors || h.wasEver(e.node, rebooted, between(e.from, t)))
}

// hadAgentFault reports whether the agent of a node may have failed to answer, or to kill a command.
func (h *history) hadAgentFault(node string) bool {
	agent := h.agentOf(node)
	wasOutOfTouch := h.wasEver(node, unreachable|wiped|unreported, between(0, never))
	return wasOutOfTouch || agent.isSilent || agent.hasSurvivors
}

func (h *history) agentOf(node string) agent {
	if node == h.agent.nodeName() {
		return h.agent
	}
	return agent{}
}

// Questions about runs.

func (h *history) latestCall() *call { return h.calls[len(h.calls)-1] }

// returned returns the calls of these functions whose callers have got a result.
func (h *history) returned(functions ...function) []*call {
	return where(h.calls, func(c *call) bool {
		return c.result != nil && slices.Contains(functions, c.function)
	})
}

// successes returns the calls of Run that have returned no error.
func (h *history) successes() []*call {
	return where(h.returned(runFunction), func(c *call) bool { return c.err == nil })
}

// hasConcurrentCall reports whether another call has been made during c.
func (h *history) hasConcurrentCall(c *call) bool {
	return slices.ContainsFunc(h.calls, func(other *call) bool {
		return other != c && other.touches(c.period)
	})
}

// wasInterrupted reports whether a caller has ended a call: its own, one of Stop, or that of another run.
func (h *history) wasInterrupted(c *call) bool {
	return c.hasCrashed || c.cancelledAt != never || h.stoppedAt(c.release) <= c.until || h.mayBeSuperseded(c)
}

// mayBeSuperseded reports whether another deploy or a rollback may have taken over from the run of a call, or
// from the one that it rolls back.
func (h *history) mayBeSuperseded(c *call) bool {
	id := c.release
	if id == rollback {
		id = h.lastDeploy()
	}
	first := where(h.calls, func(other *call) bool { return other.release == id })[0]

	return slices.ContainsFunc(h.calls, func(other *call) bool {
		isOtherRun := other.release != id && other.release != c.release
		return isOtherRun && other.touches(between(first.from, c.until))
	})
}

// wasSupersededBy reports whether another run has started a node after this one, by t.
func (h *history) wasSupersededBy(id string, t instant) bool {
	return slices.ContainsFunc(h.executions, func(e *execution) bool {
		return e.release != id && e.from <= t && len(h.startsOf(id, e.from)) > 0
	})
}

// mustRecover reports whether the only fault of the trial is a complete outage of Consul, after the call's
// first ack and within the time of WithRecovery.
func (h *history) mustRecover(c *call) bool {
	if !h.hasRecovery() || len(c.outages) != 1 || h.secondFault != nil {
		return false
	}

	o := c.outages[0]
	hasBegun := slices.ContainsFunc(h.executions, func(e *execution) bool {
		return e.call == c && c.hasReported(consulexec.EventAck, e.node, o.from)
	})
	return hasBegun && o.kind == allRequests && o.lasts < recovery
}

// hasNothingToUndo reports whether a call is a rollback that selects no node which its deploy has started.
func (h *history) hasNothingToUndo(c *call) bool {
	isSelected := func(e *execution) bool { return !h.writesOff(c, e.node) }
	return c.release == rollback && !slices.ContainsFunc(h.startsOf(h.lastDeploy(), c.from), isSelected)
}

// mayFindNoTag reports whether a call selects by a tag that only the nodes which it excludes may still have.
func (h *history) mayFindNoTag(c *call) bool {
	hasTag := func(node string) bool { return !h.wasEver(node, tagMissing, beginningOf(c)) }
	return h.tagOf(c) != "" && !slices.ContainsFunc(h.selectedBy(c), hasTag)
}

// hasReachedMaxNodes reports whether the call's run has started as many nodes as WithMaxNodes allows.
func (h *history) hasReachedMaxNodes(c *call) bool {
	return h.limits.maxNodes > 0 && len(h.startsOf(c.release, c.until)) >= h.limits.maxNodes
}

// mayHaveSucceeded reports whether a command has exited with 0 on each node that the call has expected,
// unless an option may have left some out.
func (h *history) mayHaveSucceeded(c *call) bool {
	hasReachedAll := len(h.allStartsOf(c.release)) >= len(c.targets().Nodes)
	return !h.hadFailedCommand(c) && (hasReachedAll || h.withoutDown || h.hasReachedMaxNodes(c))
}

// hadFailedCommand reports whether a command of the call's run has not exited with 0.
func (h *history) hadFailedCommand(c *call) bool {
	hasFailed := func(e *execution) bool { return !e.hasSucceededBy(never) }
	return slices.ContainsFunc(h.startsOf(c.release, c.until), hasFailed)
}

// hadAbsentNode reports whether any node may have been down, silent or lost. A rollback needs no service on
// the nodes from which its deploy has removed it.
func (h *history) hadAbsentNode(c *call) bool {
	isAbsence := func(p *problem) bool {
		isToRepair := p.kind == serviceMissing && p.isFromRelease && c.release == rollback
		return p.kind&(ineligible|wiped|unreported) != 0 && p.from <= c.until && !isToRepair
	}
	return h.agent.isSilent || h.agent.hasSurvivors || slices.ContainsFunc(h.problems, isAbsence)
}

// hadUnhealthyNode reports whether any node was unhealthy, unless the call is there to repair it.
func (h *history) hadUnhealthyNode(c *call) bool {
	return slices.ContainsFunc(h.problems, func(p *problem) bool {
		if p.kind == drained {
			return h.hasConcurrentCall(c) // whose gate may drain a node that has finished
		}
		if p.kind&(deadService|tagMissing|diskFull) != 0 {
			return false // the first two are not watched, and the command repairs the last
		}
		repair := h.executionOf(c.release, p.node)
		followsRepair := repair != nil && repair.until <= p.from
		isToRepair := p.isFromRelease && c.release != firstRelease && p.from < c.from && !followsRepair
		return p.from <= c.until && (!isToRepair || !slices.Contains(h.matchedBy(c), p.node))
	})
}

// leavesOut reports whether another call has started e, on a node that c does not select.
func (h *history) leavesOut(c *call, e *execution) bool {
	if h.selection.hasStagesByTag() {
		return e.call != c && h.writesOff(c, e.node) // another tag leaves no earlier node out
	}
	return e.call != c && !slices.Contains(h.selectedBy(c), e.node)
}

// writesOffNodeOf reports whether a call excludes a node on which other calls have started a release.
func (h *history) writesOffNodeOf(release string, c *call) bool {
	isWrittenOff := func(e *execution) bool { return h.writesOff(c, e.node) }
	return slices.ContainsFunc(h.startsOf(release, c.until), isWrittenOff)
}

// wasResumed reports whether a later call has taken the run of c to its end.
func (h *history) wasResumed(c *call) bool {
	return slices.ContainsFunc(h.returned(runFunction), func(later *call) bool {
		return later.release == c.release && later.from > c.until && later.result.Done
	})
}

// mayHaveLeftSessionAt reports whether a call may have ended without cleaning up in the 30 s before t.
func (h *history) mayHaveLeftSessionAt(t instant) bool {
	return slices.ContainsFunc(h.calls, func(c *call) bool {
		return (c.hasCrashed || c.hadConsulFault()) && c.touches(between(t-30*time.Second, t))
	})
}

// mayBeLostToSuccessor reports whether another run may have got no answer when it asked how e has ended.
func (h *history) mayBeLostToSuccessor(e *execution) bool {
	return slices.ContainsFunc(h.calls, func(c *call) bool {
		if c.release == e.release || c.until <= e.from {
			return false
		}
		isUnreachable := h.wasEver(e.node, unreachable|wiped|unreported, c.period)
		isSilent := h.agentOf(e.node).isSilent || c.outageTime(events) > recovery
		return isUnreachable || isSilent
	})
}

// isSupersededCallAtWork reports whether a call of e's run was still at work at t, although another run had
// begun. It then kills its commands, as after Stop.
func (h *history) isSupersededCallAtWork(e *execution, t instant) bool {
	return slices.ContainsFunc(h.calls, func(c *call) bool {
		return c.release == e.release && c.touches(between(t, t)) && h.mayBeSuperseded(c)
	})
}

// wasTargetOf reports whether the call that has first started a release has expected a node, or has left it
// out only because it was down.
func (h *history) wasTargetOf(release, node string) bool {
	starts := h.allStartsOf(release)
	if len(starts) == 0 {
		return false
	}

	c := starts[0].call
	isLeftOut := h.withoutDown && c.hasReported(consulexec.EventWarning, node, never)
	return isLeftOut || slices.Contains(c.targets().Nodes, node)
}

// predecessorsOf returns the starts of other runs before e.
func (h *history) predecessorsOf(e *execution) []*execution {
	return where(h.starts(), func(other *execution) bool {
		return other.release != e.release && other.from <= e.from
	})
}

// previousOnNode returns what the node of e has run last before it, or nil.
func (h *history) previousOnNode(e *execution) *execution {
	for _, other := range slices.Backward(h.predecessorsOf(e)) {
		if other.node == e.node {
			return other
		}
	}
	return nil
}

// executionOf returns the first execution of a release on a node, or nil.
func (h *history) executionOf(release, node string) *execution {
	for _, e := range h.executions {
		if e.release == release && e.node == node {
			return e
		}
	}
	return nil
}

// hasRunDeploy reports whether a node has started the command of any deploy.
func (h *history) hasRunDeploy(node string) bool {
	return h.executionOf(firstRelease, node) != nil || h.executionOf(nextRelease, node) != nil
}

// starts returns the executions without the second copies, which only runsAtMostOnce judges.
func (h *history) starts() []*execution {
	return where(h.executions, func(e *execution) bool { return e == h.executionOf(e.release, e.node) })
}

// startsOf returns the starts of a release until t, inclusive.
func (h *history) startsOf(release string, t instant) []*execution {
	return where(h.starts(), func(e *execution) bool { return e.release == release && e.from <= t })
}

func (h *history) allStartsOf(release string) []*execution { return h.startsOf(release, never) }

// hasRunTwice reports whether a node has run a second copy of e, which overwrites what the first reports.
func (h *history) hasRunTwice(e *execution) bool {
	return slices.ContainsFunc(h.executions, func(other *execution) bool {
		return other != e && other.release == e.release && other.node == e.node
	})
}

// finalStatuses returns those that were read when all calls and their sessions had ended.
func (h *history) finalStatuses() []status {
	return where(h.statuses, func(s status) bool { return s.after == nil })
}

// stoppedAt returns when Stop has marked an ID as stopped, or never.
func (h *history) stoppedAt(id string) instant {
	at := never
	for _, c := range h.calls {
		if c.release == id {
			at = min(at, c.markedAt)
		}
	}
	return at
}

// hasFailedStop reports whether a call of Stop has crashed, or has had trouble with Consul.
func (h *history) hasFailedStop() bool {
	return slices.ContainsFunc(h.calls, func(c *call) bool {
		return c.function == stopFunction && (c.hasCrashed || c.hadConsulFault())
	})
}

// missesCrashedStop reports whether nobody ends the session of a stopped call, which is what interrupts it:
// Stop has crashed after its mark, and the call cannot read that mark, or cannot destroy the session itself.
func (h *history) missesCrashedStop(c *call) bool {
	hasCrashedDuringCall := func(stop *call) bool {
		return stop.function == stopFunction && stop.hasCrashed && c.contains(stop.markedAt)
	}
	preventsYielding := func(o *outage) bool {
		hidesMark := o.kind == recordRequests && !o.does(failsWrites)
		isPermanent := o.from != never && o.lasts == permanently
		return isPermanent && (hidesMark || o.kind == sessionDestroys)
	}
	return slices.ContainsFunc(h.calls, hasCrashedDuringCall) &&
		slices.ContainsFunc(c.outages, preventsYielding)
}

// killDueAt returns from when a call has to kill the commands of its run, or never.
func (h *history) killDueAt(c *call) instant {
	switch {
	case h.workload.killsOnCancel && !c.result.Done:
		return c.cancelledAt
	case c.function == stopFunction:
		return c.from
	case c.failedWith(consulexec.ErrStopped):
		return max(c.from, h.stoppedAt(c.release))
	default:
		return never
	}
}

// requestsOfKill returns the kinds of request without which a call cannot kill its commands. It may
// first have to withdraw its job, or to replace its session.
func (h *history) requestsOfKill() []requestKind {
	kinds := []requestKind{jobWrites, events, listings, deletions, sessionCreates, sessionDestroys}
	if h.workload.hasID {
		kinds = append(kinds, recordRequests)
	}
	return kinds
}

// A report is what a result or a status has said about a node.
type report struct {
	consulexec.NodeResult
	by        string
	at        instant
	hasOutput bool
	execution *execution // or nil
}

func (r report) String() string { return fmt.Sprintf("%s reports %s as %s", r.by, r.Node, r.State) }

func (h *history) reports() []report {
	var reports []report
	add := func(release string, nodes []consulexec.NodeResult, c report) {
		for _, n := range nodes {
			c.NodeResult = n
			c.execution = h.executionOf(release, n.Node)
			reports = append(reports, c)
		}
	}

	for _, c := range h.returned(runFunction, stopFunction, outputFunction) {
		hasOutput := c.function != stopFunction
		add(c.release, c.result.Nodes, report{by: c.String(), at: c.until, hasOutput: hasOutput})
	}
	for _, s := range h.statuses {
		add(s.ID, s.Nodes, report{by: "the status of " + s.ID, at: s.at})
	}
	return reports
}

// Questions about rollouts.

// A batch has the starts that have followed one EventBatch.
type batch struct {
	call        *call
	announcedAt instant      // by that event
	at          instant      // when the first of its starts was sent
	starts      []*execution // never empty
	earlier     []*execution // the starts of the same run before it, in any call
}

func (b batch) String() string { return fmt.Sprint("the batch ", b.starts) }

// batches returns the batches of all calls. Starts that no event has announced count as one batch.
func (h *history) batches() []*batch {
	if h.limits.batches == nil {
		return nil
	}

	var batches []*batch
	for _, e := range h.starts() {
		var announcedAt instant
		for _, event := range e.call.events {
			if event.Type == consulexec.EventBatch && event.at <= e.from {
				announcedAt = event.at
			}
		}

		i := slices.IndexFunc(batches, func(b *batch) bool {
			return b.call == e.call && b.announcedAt == announcedAt
		})
		if i < 0 {
			i = len(batches)
			batches = append(batches, &batch{
				call:        e.call,
				announcedAt: announcedAt,
				at:          e.sentAt,
				earlier:     h.startsOf(e.release, justBefore(e.from)),
			})
		}
		batches[i].starts = append(batches[i].starts, e)
	}
	return batches
}

// sizeOf returns the largest size that the successes before a batch allow.
func (h *history) sizeOf(b *batch) int {
	successes := len(where(b.earlier, func(e *execution) bool { return e.hasSucceededBy(b.at) }))

	var limit int
	for _, size := range h.sizesOf(b.call) {
		limit = numNodes(size, len(h.selectedBy(b.call)))
		if successes < limit {
			break
		}
		successes -= limit
	}
	return limit
}

// pollTime is how old an answer about health may be while a call still acts on it.
const pollTime = 2500 * time.Millisecond

// maxEventDelay is for how long a call retries the first event of a batch without looking at health again.
const maxEventDelay = 5 * time.Second

// lastPoll returns the period in which the call has last looked at health before the batch. The floor "does
// not protect against a node that fails during the batch", which begins with its announcement.
func (b batch) lastPoll() period {
	from := min(b.at-pollTime, max(b.announcedAt, b.at-maxEventDelay))
	return between(from-3*b.call.latency, b.at)
}

// sinceGate returns the period from the poll before the gate was asked about a node, until the batch.
func (b batch) sinceGate(node string) period {
	return between(b.call.gateAskedAt(node)-pollTime-3*b.call.latency, b.at)
}

// hasPassedWait reports whether a command has succeeded, and its node has then been healthy for
// the healthy time without interruption within a period.
func (h *history) hasPassedWait(e *execution, within period) bool {
	if !e.hasSucceededBy(within.until) {
		return false
	}

	healthyTime := h.healthyTimeOf(e.release)
	if !h.limits.allServices {
		// "A node needs as many instances as were passing before its batch."
		obstacles := unhealthy
		if !h.wasEver(e.node, unhealthy, e.beforeBatch()) {
			obstacles |= instanceMissing
		}
		return h.wasFreeOf(obstacles, e, healthyTime, within)
	}

	obstacles := unhealthy
	if !h.hasServiceChecks() {
		obstacles = ineligible // "an instance without checks is passing"
	}

	// The service counts only for the node's first wait, and only if it was passing.
	if e.release != rollback && h.hadPassingService(e) &&
		!h.wasFreeOf(obstacles, e, healthyTime, between(0, within.until)) {
		return false
	}
	return h.wasFreeOf(unreachable|inMaintenance, e, minHealthyTime, within)
}

// beforeBatch returns the period in which the call has read the baseline of the node.
func (e *execution) beforeBatch() period {
	chosenAt := min(e.announcedAt(), e.writtenAt, e.call.gateAskedAt(e.node))
	return between(chosenAt-pollTime-3*e.call.latency, e.from)
}

// announcedAt returns when the call has reported the batch of e, or never. A node that misses its event may
// get another job much later.
func (e *execution) announcedAt() instant {
	for _, event := range slices.Backward(e.call.events) {
		if event.Type == consulexec.EventBatch && event.at <= e.from && slices.Contains(event.Nodes, e.node) {
			return event.at
		}
	}
	return never
}

// hadPassingService reports whether the service was certainly passing on the node before its batch.
func (h *history) hadPassingService(e *execution) bool {
	beforeGate := between(0, justBefore(min(e.from, e.call.gateAskedAt(e.node))))
	return slices.Contains(webNodes, e.node) && !h.wasEver(e.node, unhealthy, e.beforeBatch()) &&
		!h.wasEver(e.node, drained, beforeGate)
}

// wasFreeOf reports whether a node has had none of these problems for some time without interruption,
// after a command and within a period.
func (h *history) wasFreeOf(obstacles problemKind, e *execution, d time.Duration, within period) bool {
	freeSince := max(e.until, within.from)
	for _, p := range h.problems {
		if p.node == e.node && p.kind&obstacles != 0 && p.from < freeSince+d {
			freeSince = max(freeSince, p.until)
		}
	}
	return freeSince+d <= within.until
}

// lastSuccess returns when the last of these commands has succeeded that the call has heard of by t.
func lastSuccess(c *call, starts []*execution, t instant) instant {
	var last instant
	for _, e := range starts {
		if e.hasSucceededBy(t) && c.hasReported(consulexec.EventExit, e.node, t) {
			last = max(last, e.until)
		}
	}
	return last
}

// floorOf returns the floor of a batch in nodes. A percentage is of those that its call must know of, because
// "A floor that is a percentage can shrink between calls with the same ID" if nodes have deregistered.
func (h *history) floorOf(b *batch) int {
	known := where(h.providersOf("web"), func(node string) bool {
		hasStarted := slices.ContainsFunc(b.earlier, func(e *execution) bool { return e.node == node })
		isListed := !h.wasEver(node, left|serviceMissing, between(b.call.from, b.at))
		return isListed || h.isToRollBack(b.call, node) || hasStarted && !h.writesOff(b.call, node)
	})
	return numNodes(h.limits.floor, len(known))
}

// isToRollBack reports whether a call is a rollback that was certainly about to start a node when it began.
// Its percentage refers to that node, even if the node has lost the service.
func (h *history) isToRollBack(c *call, node string) bool {
	return c.release == rollback && h.isToStart(c, node) &&
		!h.wasEver(node, unreachable|anyMaintenance, beginningOf(c))
}

// numUntouched returns how many of some nodes a batch leaves alone that serve, and in which a poll may have
// found none of these problems.
func (h *history) numUntouched(b *batch, nodes []string, problems problemKind, poll period) int {
	untouched := where(nodes, func(node string) bool {
		e := h.executionOf(b.call.release, node)
		isInBatch := slices.Contains(b.starts, e)
		hasFailed := slices.Contains(b.earlier, e) && !e.hasSucceededBy(b.at)
		hasCrashed := h.problemsAt(node, b.at)&serviceCrashed != 0
		return !isInBatch && !hasFailed && !hasCrashed && !h.wasAlways(node, problems, poll)
	})
	return len(untouched)
}

// pollFor returns the period in which the call has last judged whether a floor can spare a node of its batch.
// A node that was drained for this batch counts as serving, so it is judged from before the gate.
func (h *history) pollFor(b *batch, e *execution) period {
	if h.wasEver(e.node, drained, b.lastPoll()) {
		return b.call.clip(b.sinceGate(e.node))
	}
	return b.call.clip(b.lastPoll())
}

// mayHaveBeenOut reports whether a node may have been out of service when its batch took it. That includes
// a node that was drained for an earlier batch.
func (h *history) mayHaveBeenOut(b *batch, e *execution) bool {
	wasDrainedBefore := h.problemsAt(e.node, b.lastPoll().from)&drained != 0
	return wasDrainedBefore || h.wasEver(e.node, outOfService|serviceCrashed, h.pollFor(b, e))
}

// numNodes returns how many of total nodes a size such as "2" or "25%" is.
func numNodes(size string, total int) int {
	number, isPercentage := strings.CutSuffix(size, "%")
	n, _ := strconv.Atoi(number) // New has accepted it
	if isPercentage {
		return (n*total + 99) / 100
	}
	return n
}

// where returns the items that match.
func where[T any](items []T, matches func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(items), func(item T) bool { return !matches(item) })
}
