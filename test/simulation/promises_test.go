package simulation

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// allPromises has what every trial must keep. Each states its rule in c.promises, and each of its
// exceptions in c.except. Such a statement begins with its source, which is a heading of the documentation
// or a public name, so an exception has to be told to the users first. Other conditions choose the calls
// and nodes that the rule is about.
var allPromises = []promise{
	// All runs.
	runsAtMostOnce,
	startsOnlySelectedNodes,
	notRunIsFinal,
	refusalStartsNothing,
	everyTargetHasAnOutcome,
	reportsRealExitCode,
	downNodeWasDown,
	downNodeIsNotStarted,
	outputIsCompleteOrFlagged,
	successHasNoFailure,
	successReachesEveryNode,
	successHasMinNodes,
	failureHasACause,
	recoveryKeepsResultsComplete,
	recoveryEnds,
	callEnds,
	cancelledCallReturns,
	callLeavesNothing,
	crashLeavesNothing,

	// Kills.
	commandOutlivesItsCall,
	timeoutEndsCommand,
	killedMeansGone,
	killReachesEveryCommand,
	killIsQuick,
	killReturnsInTime,
	killKeepsOutput,

	// Rollouts.
	keepsConcurrency,
	keepsMaxNodes,
	gateApprovesEachNode,
	batchesDoNotOverlap,
	onlySuccessesGrowBatches,
	haltsAtFailureLimit,
	haltHasItsError,
	waitNeedsChecks,
	batchWaitsForHealth,
	successWaitsForHealth,
	succeededNodeWasHealthy,
	unhealthyNodeWasUnhealthy,
	keepsFloor,
	poolKeepsItsFloor,
	floorHaltsOnlyAtHeldNodes,
	floorDelaysOnlyHeldNodes,
	intactServiceFillsItsBatches,
	withoutDownEndsAtFloor,
	brokenNodesGoFirst,
	batchSkipsMaintenance,
	batchSkipsMissingService,
	maxNodesSkipsMaintenance,

	// Rollouts without a service.
	failingServiceMakesNoCanary,
	oneLateDeathFailsNoNode,
	lateDeathsHaltTheRun,
	lastWaitFindsLateDeaths,
	healthWaitListsOnlyUnverifiedNodes,
	eachServiceKeepsItsFloor,
	loneSizeOfAllTakesIntactServices,
	onlyHeldNodesRemainAtFloor,
	heldNodesHaltWithTheirError,
	liftedFloorsObligeNoCall,
	droppedNamesNeedASelector,
	batchHoldsAQuarterOfEachService,
	keepsTheOrderGiven,

	// IDs.
	repeatReportsEarlierNodes,
	newResultsAreNotReplayed,
	oldResultsAreReplayed,
	nodesKeepOutput,
	repeatNeedsSafeguards,
	endedCallIsNotRetryable,
	expiredIDIsRefused,
	statusAgreesWithCall,
	statusCountsItsNodes,
	statusSucceedsWithItsNodes,
	statusFailsWithANode,
	statusIsInactiveWithoutCall,
	listAgreesWithStatus,
	stopPreventsStarts,
	stopFailsOtherCalls,
	stopSucceedsOnlyIfNothingRuns,

	// Deploy groups and rollbacks.
	runsTakeTurns,
	supersededRunStartsNothing,
	supersededCallFails,
	suspectsGoFirst,
	rollbackTakesOnlyChangedNodes,
	rollbackReachesEveryChangedNode,
	rollbackWarnsOfNodesThatItLeavesOut,
}

// The documentation gives times roughly, or not at all. These are the margins.
const (
	giveUpMargin       = 2 * time.Minute  // for the last retries, a kill and the clean-up
	stopMargin         = 15 * time.Second // for a call to notice that its ID is stopped
	requestsOfRecovery = 5                // that a slow Consul adds to an outage
	requestsBeforeJob  = 2                // between a call's look at the stop mark and its next job
)

// All runs.

func runsAtMostOnce(c *checker, h *history) {
	c.promises("At most once: The library never causes a node to run a command twice")

	for _, e := range h.starts() {
		gotCopy := h.agentOf(e.node).repeatsEvents
		lostFiles := h.wasEver(e.node, wiped, e.period)
		if c.except(gotCopy && !h.usesRunner(), "At most once: A node can then run a plain command twice") ||
			c.except(gotCopy && lostFiles,
				"At most once: A second copy goes unrecognised if the node loses those files") {
			continue
		}
		c.require(!h.hasRunTwice(e), "%v has run twice", e)
	}
}

func startsOnlySelectedNodes(c *checker, h *history) {
	c.promises("Run: runs command on every node that the options select")

	for _, e := range h.starts() {
		c.require(slices.Contains(h.selectedBy(e.call), e.node), "%v does not select %s", e.call, e.node)
	}
}

func notRunIsFinal(c *checker, h *history) {
	c.promises(`Every node has an outcome: In the result of a call, a "no" in the last column is ` +
		"final: the call will never start the command on a node in that state.")

	no := []consulexec.State{consulexec.StateDown, consulexec.StateNoResponse, consulexec.StateSkipped}
	for _, call := range h.returned(runFunction) {
		for _, n := range call.result.Nodes {
			if slices.Contains(no, n.State) {
				e := h.executionOf(call.release, n.Node)
				c.require(e == nil || e.call != call, "%v has started %v, and reports %q", call, e, n.State)
			}
		}
	}
}

func refusalStartsNothing(c *checker, h *history) {
	c.promises("Errors: that call did not start the command on any node and never will")

	for _, call := range h.returned(runFunction) {
		isRefused := call.failedWith(testutil.NotStartedErrors...) || call.failedWith(consulexec.ErrBusy)
		if isRefused || !call.result.Submitted {
			started := where(h.executions, func(e *execution) bool { return e.call == call })
			c.require(len(started) == 0, "%v has started %v", call, started)
		}
	}
}

func everyTargetHasAnOutcome(c *checker, h *history) {
	c.promises("EventTargets: The last event for a node in Nodes is an EventNodeResult, or an " +
		"EventWarning if the node later turns out to be down and WithoutDown leaves it out of the Result.")

	for _, call := range h.returned(runFunction) {
		for _, node := range call.targets().Nodes {
			_, hasResult := call.result.Node(node)
			e := h.executionOf(call.release, node)
			hasStarted := e != nil && e.call == call
			hasWarning := call.hasReported(consulexec.EventWarning, node, never)
			isLeftOut := h.withoutDown && !hasStarted && hasWarning
			c.require(hasResult || isLeftOut, "%v has no result for %s", call, node)
		}
	}
}

func reportsRealExitCode(c *checker, h *history) {
	c.promises("NodeResult.ExitCode: ExitCode is the exit status of the command, or -1 if " +
		"State.Exited reports false.")

	for _, report := range h.reports() {
		if !report.State.Exited() {
			continue
		}
		e := report.execution
		if c.except(report.TimedOut, "NodeResult.TimedOut: In that case ExitCode is 124.") {
			c.require(e != nil && e.wasKilled && report.ExitCode == 124, "%v, after a false timeout", report)
			continue
		}
		hasExited := e != nil && e.until <= report.at && !e.wasKilled
		c.require(hasExited && e.exitCode == report.ExitCode, "%v, with %d", report, report.ExitCode)
	}
}

func downNodeWasDown(c *checker, h *history) {
	c.promises("Every node has an outcome: The agent is down or has left the cluster, or the node " +
		"may still be running an earlier deploy. With some options, a node is also down if it is in " +
		"maintenance or lacks the selected service.")

	for _, report := range h.reports() {
		mayBeBusy := slices.ContainsFunc(h.executions, func(e *execution) bool {
			isEarlier := e.node == report.Node && e != report.execution && e.from <= report.at
			return isEarlier && (h.mayBeLostToSuccessor(e) || !h.isGoneAt(e, e.until))
		})
		if report.State != consulexec.StateDown ||
			c.except(report.Node == mistypedName,
				"Nodes that never come back: mistyped in WithNodes, which would otherwise still be "+
					"reported as down") ||
			c.except(mayBeBusy,
				"Every node has an outcome: or the node may still be running an earlier deploy") {
			continue
		}
		wasDown := h.wasEver(report.Node, ineligible|drained|wiped, between(0, report.at))
		c.require(wasDown, "%v, but it was up", report)
	}
}

func downNodeIsNotStarted(c *checker, h *history) {
	c.promises("Every node has an outcome: A node that is down when the call begins does not receive " +
		"the command, even if the node comes back.")

	for _, e := range h.starts() {
		if c.except(h.selection.noDiscovery,
			"WithoutDiscovery: runs the command without asking Consul's catalog") ||
			c.except(e.call.wasDenied(catalogReads),
				"WithNodes: If the token is not allowed to list the nodes, the run proceeds anyway") ||
			c.except(h.withoutDown && e.isFirst,
				"Every node has an outcome: if the node comes back just as the job is sent") {
			continue
		}
		beginning := between(e.call.from, e.call.targets().at)
		c.require(!h.wasAlways(e.node, agentDown|poweredOff, beginning), "%v has run all the same", e)
	}
}

func outputIsCompleteOrFlagged(c *checker, h *history) {
	c.promises("NodeResult.OutputMissing: OutputMissing is true if some output never reached this call")

	for _, report := range h.reports() {
		e := report.execution
		if e == nil || !report.hasOutput || c.except(h.hasRunTwice(e),
			"At most once: run a plain command twice") {
			continue
		}
		got := string(report.Output)
		wasPrinted := strings.HasPrefix(e.output, got)
		if c.except(e.call.lostKeys && report.OutputMissing,
			"NodeResult.OutputMissing: some output never reached this call") {
			wasPrinted = e.hasPrintedAroundGap(got)
		}
		c.require(wasPrinted, "%v, with output that it has not printed", report)

		hasEnded := report.State.Exited() || report.State == consulexec.StateKilled
		isAtLimit := h.extra.maxOutput > 0 && len(got) == h.extra.maxOutput && report.Truncated
		if c.except(!hasEnded,
			"NodeResult.Truncated: If the node is running or lost, the command may have printed more") ||
			c.except(isAtLimit,
				"NodeResult.OutputMissing: What WithMaxOutput or WithoutOutput leaves out does not count.") {
			continue
		}
		hasLostMore := h.agentOf(e.node).losesOutput && h.usesRunner()
		isComplete := got == e.output && !hasLostMore
		c.require(isComplete || report.OutputMissing, "%v, with only %.50q and no flag", report, got)
	}
}

func successHasNoFailure(c *checker, h *history) {
	c.promises("Result.Err: A nil error means that every node that was needed succeeded.")

	for _, call := range h.successes() {
		for _, e := range h.startsOf(call.release, call.until) {
			_, isReported := call.result.Node(e.node)
			isUnknown := !isReported && !h.selection.knowsNodes()
			if c.except(h.leavesOut(call, e),
				"Idempotent runs: unless WithNodes or WithoutNodes leaves the earlier nodes out") ||
				c.except(isUnknown,
					"WithoutDiscovery: Nodes that never answer are missing from the Result.") {
				continue
			}
			c.require(isReported && e.hasSucceededBy(call.until), "%v has succeeded, but not %v", call, e)
		}
	}
}

func successReachesEveryNode(c *checker, h *history) {
	c.promises("Every node has an outcome: A run asks Consul's catalog which nodes match, and ends " +
		"when every matching node has an outcome.")

	for _, call := range h.successes() {
		if call.release == rollback || // see rollbackReachesEveryChangedNode
			c.except(!h.selection.knowsNodes(),
				"WithoutDiscovery: Nodes that never answer are missing from the Result.") ||
			c.except(h.hasReachedMaxNodes(call),
				"WithMaxNodes: runs the command on n of the matching nodes") {
			continue
		}

		for _, node := range h.selectedBy(call) {
			wasDown := h.wasEver(node, ineligible|drained, between(0, call.until))
			lacksService := (h.hasService() || h.selection.byServiceID) &&
				h.wasUnlisted(node, serviceMissing, call)
			lacksTag := h.tagOf(call) != "" && h.wasUnlisted(node, tagMissing, call)
			if lacksTag || // the call does not select it
				c.except(h.withoutDown && wasDown, "WithoutDown: excludes nodes that are down") ||
				c.except(h.wasUnlisted(node, left, call),
					"Every node has an outcome: cannot report a node that is missing from the catalog") ||
				c.except(lacksService,
					"Maintenance and missing services: If Consul has deregistered a node's service, "+
						"a new run does not select the node") {
				continue
			}
			c.require(h.executionOf(call.release, node) != nil, "%v has succeeded without %s", call, node)
		}
	}
}

func successHasMinNodes(c *checker, h *history) {
	c.promises("WithMinNodes: makes the run fail unless the command exits on at least n nodes")

	for _, call := range h.successes() {
		if h.extra.minNodes == 0 || c.except(call.release == rollback,
			"WithRollbackOf: A rollback ignores WithMinNodes.") {
			continue
		}
		starts := h.startsOf(call.release, call.until)
		c.require(len(starts) >= h.extra.minNodes, "%v has succeeded with only %v", call, starts)
	}
}

// Without this promise, a library that starts nothing would keep most others. What has happened to earlier
// calls is no cause, so it also shows that a run can be resumed, replaced and rolled back.
func failureHasACause(c *checker, h *history) {
	c.promises("Run: runs command on every node that the options select, and waits for the run to end.")

	for _, call := range h.returned(runFunction) {
		isMistyped := slices.Contains(h.selectedBy(call), mistypedName)
		mayBeInDoubt := !h.workload.hasID && call.outageTime() > 0 && call.hasLostNodeWithoutAck()
		cannotRecover := !h.selection.knowsNodes() && call.hadConsulFault()
		lacksBusyNode := call.failedWith(consulexec.ErrMinAvailable) && h.writesOffNodeOf(firstRelease, call)
		hasWrittenOff := h.writesOffNodeOf(call.release, call)
		isHeld := h.limits.allServices && call.failedWith(consulexec.ErrMinAvailable)
		if c.except(h.wasInterrupted(call), "Result.Done: it was ended by the context") ||
			c.except(call.hadConsulFault() && !h.mustRecover(call), "Result.Done: by a Consul failure") ||
			c.except(cannotRecover, "Rare cases: A run that does not know its nodes cannot recover") ||
			c.except(mayBeInDoubt,
				"Faults: without an ID, a node may be lost if a Consul outage begins just as the job "+
					"is sent") ||
			c.except(call.failedWith(errNotApproved), "WithGate: If gate returns an error, the call ends") ||
			c.except(h.hadFailedCommand(call),
				"The failure limit: A node counts as a failure if it failed or is lost.") ||
			c.except(h.hadAbsentNode(call) || isMistyped,
				"The failure limit: A node that is down or silent does not count, although it still "+
					"causes the run to return an error.") ||
			c.except(h.limits.waitsForHealth() && h.hadUnhealthyNode(call),
				"Every node has an outcome: or the node is unhealthy") ||
			c.except(isHeld, // see onlyHeldNodesRemainAtFloor
				"Without a service: If only held nodes remain, the run halts with ErrMinAvailable") ||
			c.except(len(h.selectedBy(call)) < h.extra.minNodes, "WithMinNodes: makes the run fail") ||
			c.except(h.agent.losesOutput,
				"NodeResult.Err: a node that succeeded has one if output is missing") ||
			c.except(h.isWaitRefused(), "WithMinHealthyTime: A new run fails with an *OptionError") ||
			c.except(call.dropsSafeguard > 0, "Safeguards: A call that omits a safeguard runs nothing") ||
			c.except(h.dropsNamesWithoutSelector(call),
				"Safeguards: A later call may omit those names only if it has a selector") ||
			c.except(call.from > idTTL, "Expiry: An ID expires") ||
			c.except(hasWrittenOff,
				"Nodes that never come back: so a rollout needs a higher WithMaxFailures") ||
			c.except(lacksBusyNode,
				"Taking over from the previous run: the node is reported as down, and does not count "+
					"toward the floor") ||
			c.except(h.mayFindNoTag(call) && call.failedWith(consulexec.ErrNoTargets),
				"ErrNoTargets: no matching node is alive") ||
			c.except(h.hasNothingToUndo(call),
				"WithRollbackOf: ErrNoTargets if there is no node to roll back") {
			continue
		}
		c.require(call.err == nil, "%v has failed, although nothing was wrong", call)
	}
}

func recoveryKeepsResultsComplete(c *checker, h *history) {
	c.promises("Faults: Results are then complete despite leader elections, restarts of Consul's " +
		"agents and network partitions")

	for _, e := range h.starts() {
		call := e.call
		if !h.hasRecovery() || h.wasInterrupted(call) {
			continue
		}

		downtime := call.outageTime() + requestsOfRecovery*call.latency + h.downtimeOf(e.node)
		mayBeTooEarly := !h.selection.knowsNodes() && call.hadConsulFault()
		hasRebooted := h.wasEver(e.node, rebooted, call.period)
		if c.except(downtime > recovery,
			"Faults: provided that the fault ends within the time passed to WithRecovery") ||
			c.except(mayBeTooEarly, "Rare cases: A run that does not know its nodes cannot recover") ||
			c.except(h.agentOf(e.node).isSilent && h.hasConcurrentCall(call), // which took the output
				"Idempotent runs: the node keeps its recorded state") ||
			c.except(hasRebooted, "Faults: a node is lost if its machine restarts") ||
			c.except(h.agentOf(e.node).losesOutput, "Rare cases: a node can refuse a job, lose output") {
			continue
		}
		n, _ := call.result.Node(e.node)
		c.require(n.State.Exited() && !n.OutputMissing, "%v reports %v as %q: %v", call, e, n.State, n.Err)
	}
}

func recoveryEnds(c *checker, h *history) {
	c.promises("WithRecovery: lets the run continue while agents, or Consul itself, are unreachable " +
		"for up to d.")

	for _, call := range h.calls {
		since := min(call.failingSince(allRequests), call.failingSince(jobWrites))
		if since == never ||
			c.except(call.latency > 0, "How long a kill takes: Consul is slow: There is no fixed limit.") ||
			c.except(call.hasBlocked, "Timeouts and kills: provided that your callbacks return") ||
			c.except(h.hasConcurrentCall(call),
				"Timeouts and kills: It waits indefinitely if a command never exits, if Consul keeps "+
					`answering "too many requests", or if another call with the same ID does not finish.`) {
			continue
		}
		c.require(call.until-since <= recovery+giveUpMargin, "%v has tried for %v", call, call.until-since)
	}
}

func callEnds(c *checker, h *history) {
	c.promises("Every node has an outcome: A run asks Consul's catalog which nodes match, and ends " +
		"when every matching node has an outcome.")

	for _, call := range h.calls {
		c.require(call.until-call.from < callTimeout, "only its deadline has ended %v", call)
	}
}

func cancelledCallReturns(c *checker, h *history) {
	c.promises("Run: If ctx is cancelled, Run still needs up to about 5 s to clean up in Consul")

	for _, call := range h.returned(runFunction) {
		if call.cancelledAt == never ||
			c.except(h.workload.killsOnCancel, "Run: With WithKillOnCancel, it needs longer.") ||
			c.except(call.hasBlocked, "Timeouts and kills: provided that your callbacks return") {
			continue
		}
		took := call.until - call.cancelledAt
		c.require(took < 6*time.Second, "%v has taken %v", call, took)
	}
}

func callLeavesNothing(c *checker, h *history) {
	c.promises("What stays behind: In Consul, a run without an ID leaves nothing behind.")

	for _, call := range h.returned(runFunction) {
		if h.workload.hasID || c.except(call.mayHaveFailedCleanUp(),
			"What stays behind: is killed or its requests fail") {
			continue
		}
		c.require(len(call.leftovers) == 0, "%v has left %q", call, call.leftovers)
	}
}

func crashLeavesNothing(c *checker, h *history) {
	c.promises("What stays behind: Consul removes the run's session and keys within two minutes")

	isAbandoned := slices.ContainsFunc(h.calls, func(call *call) bool {
		// A later run may leave output of its predecessor, which its own repeat need not read.
		isCleanedUp := call.release == firstRelease && h.wasResumed(call)
		return (call.hasCrashed || call.mayHaveFailedCleanUp()) && !isCleanedUp
	})
	if c.except(h.workload.hasID && isAbandoned,
		"What an ID leaves behind: After a crash or a failed clean-up, the run also leaves any "+
			"unread output.") {
		return
	}
	c.require(len(h.leftovers) == 0, "the calls have left %q", h.leftovers)
}

// Kills.

func commandOutlivesItsCall(c *checker, h *history) {
	c.promises("Timeouts and kills: A command keeps running when its run ends or its caller crashes.")

	for _, e := range h.starts() {
		hasTimedOut := h.extra.timeout > 0 && e.until-e.from >= h.extra.timeout
		isCancelled := h.workload.killsOnCancel && e.call.cancelledAt <= e.until
		isMeant := hasTimedOut || isCancelled || h.stoppedAt(e.release) <= e.until
		if c.except(isMeant,
			"Timeouts and kills: WithCommandTimeout, WithKillOnCancel and Stop kill all processes") ||
			c.except(h.wasEver(e.node, rebooted, e.period), "Faults: killed together with the agent") ||
			c.except(h.mayBeLostToSuccessor(e),
				"Taking over from the previous run: the next call kills the earlier command") ||
			c.except(h.isSupersededCallAtWork(e, e.until),
				"Taking over from the previous run: it kills what is left of its own run's commands") {
			continue
		}
		c.require(!e.wasKilled, "%v was killed", e)
	}
}

func timeoutEndsCommand(c *checker, h *history) {
	c.promises("WithCommandTimeout: limits how long the command may run on each node.")

	for _, e := range h.executions {
		if h.extra.timeout > 0 {
			c.require(e.until-e.from <= h.extra.timeout, "%v has run for %v", e, e.until-e.from)
		}
	}
}

func killedMeansGone(c *checker, h *history) {
	c.promises("WithKillOnCancel: A node is reported as StateKilled once none of those processes remain.")

	for _, report := range h.reports() {
		if e := report.execution; e != nil && report.State == consulexec.StateKilled {
			c.require(h.isGoneAt(e, report.at), "%v, but it still runs", report)
		}
	}
}

func killReachesEveryCommand(c *checker, h *history) {
	c.promises("How long a kill takes: A run can kill its commands even if Consul takes up to 10 " +
		"seconds to answer each request.")

	for _, call := range h.returned(runFunction, stopFunction) {
		dueAt := h.killDueAt(call)
		isCutOff := call.outageTime(h.requestsOfKill()...) > 15*time.Second
		hasNotMarked := call.function == stopFunction && call.markedAt == never
		if dueAt == never ||
			c.except(isCutOff,
				"How long a kill takes: The kill can fail if the failures continue for more than 15 "+
					"seconds.") ||
			c.except(hasNotMarked && call.wasCutOffAtStart(),
				"WithRecovery: If Consul is unreachable at that point, the run fails") {
			continue
		}

		for _, e := range h.allStartsOf(call.release) {
			isDown := h.wasEver(e.node, unreachable, between(dueAt, call.until))
			hasAcked := call.hasReported(consulexec.EventAck, e.node, dueAt)
			isUnknown := !h.selection.knowsNodes() && !hasAcked && call.hadConsulFault()
			if c.except(isDown, "How long a kill takes: A node does not confirm the kill") ||
				c.except(isUnknown, "Rare cases: it can miss a node that it has not heard from") ||
				c.except(h.agentOf(e.node).isSilent,
					"How long a kill takes: A slow node can miss its kill.") ||
				c.except(h.writesOff(call, e.node),
					"WithoutNodes: on an excluded node, the current call neither waits for the node") {
				continue
			}
			c.require(e.until <= call.until, "%v has left %v running", call, e)
		}
	}
}

func killIsQuick(c *checker, h *history) {
	c.promises("How long a kill takes: Normally: A second or two.")

	for _, e := range h.starts() {
		dueAt := e.call.cancelledAt
		if !h.workload.killsOnCancel || !e.contains(dueAt) ||
			c.except(e.call.outageTime() > 0, "How long a kill takes: Consul fails only some requests") ||
			c.except(e.call.latency > 0, "How long a kill takes: Consul is slow: There is no fixed limit.") ||
			c.except(h.wasEver(e.node, unreachable, e.period),
				"How long a kill takes: A node does not confirm the kill") ||
			c.except(h.agentOf(e.node).isSilent, "How long a kill takes: A slow node can miss its kill.") {
			continue
		}
		if c.except(e.call.hasBlocked,
			"How long a kill takes: A callback that is in progress delays the kill by up to 5 seconds.") {
			dueAt += 5 * time.Second
		}
		c.require(e.until <= dueAt+2*time.Second, "%v was killed %v late", e, e.until-dueAt)
	}
}

func killReturnsInTime(c *checker, h *history) {
	c.promises("How long a kill takes: The call then waits for the nodes to confirm the kill")

	for _, call := range h.returned(runFunction) {
		if !h.workload.killsOnCancel || call.cancelledAt == never ||
			c.except(call.latency > 0, "How long a kill takes: Consul is slow: There is no fixed limit.") ||
			c.except(call.hasBlocked, "Timeouts and kills: provided that your callbacks return") {
			continue
		}

		limit := 3 * time.Second
		if c.except(!h.selection.knowsNodes(),
			"How long a kill takes: five if the run uses WithoutDiscovery without WithNodes") {
			limit += 5 * time.Second
		}
		mayLackConfirmation := slices.ContainsFunc(h.nodes(), h.hadAgentFault) || call.lostKeys
		if c.except(mayLackConfirmation,
			"How long a kill takes: A node does not confirm the kill: Up to about 35 seconds") {
			limit = 40 * time.Second
		}
		if c.except(call.outageTime() > 0,
			"How long a kill takes: Consul fails only some requests: Up to about a minute") {
			limit = 75 * time.Second
		}
		if c.except(call.hadHangingRequests(),
			"How long a kill takes: or two minutes if those requests hang") {
			limit = 2 * time.Minute
		}
		isDead := call.failingSince(allRequests) <= call.cancelledAt
		if c.except(isDead, "How long a kill takes: Consul is dead: Up to about 35 seconds.") {
			limit = 40 * time.Second
		}
		took := call.until - call.cancelledAt
		c.require(took <= limit, "%v has taken %v, want at most %v", call, took, limit)
	}
}

func killKeepsOutput(c *checker, h *history) {
	c.promises("Timeouts and kills: Everything that the command printed, unless the end is lost.")

	for _, e := range h.starts() {
		if !h.workload.killsOnCancel || !e.wasKilled || h.wasEver(e.node, rebooted, e.call.period) {
			continue // the call has not killed it
		}

		hasRestarted := h.wasEver(e.node, unreachable, e.call.period)
		isDown := h.wasEver(e.node, unreachable, between(e.until, e.call.until))
		hasConsulFailed := e.call.hadConsulFault() || h.wasEver(e.node, unreported, e.call.period)
		if c.except(hasConsulFailed,
			"The last output of a kill: Consul fails, or takes seconds to answer the agents.") ||
			c.except(hasRestarted && !h.hasRecovery(),
				"The last output of a kill: The node's agent restarted while the command was running") ||
			c.except(isDown, "The last output of a kill: The node's agent is down during the kill.") ||
			c.except(!h.selection.knowsNodes(),
				"The last output of a kill: The run does not know its nodes") ||
			c.except(h.agentOf(e.node).losesOutput, "Rare cases: a node can refuse a job, lose output") {
			continue
		}
		n, isReported := e.call.result.Node(e.node)
		c.require(isReported && !n.OutputMissing, "output of %v is missing", e)
	}
}

// Rollouts.

func keepsConcurrency(c *checker, h *history) {
	c.promises("WithConcurrency: runs the command on at most n nodes at a time.")
	if h.limits.concurrency == 0 {
		return
	}

	for _, e := range h.starts() {
		running := where(h.startsOf(e.release, e.from), func(other *execution) bool {
			isFailure := h.limits.failureLimit() > 0 && e.call.hasGivenUp(other.node, e.from)
			return other.contains(e.from) &&
				!c.except(isFailure,
					"WithConcurrency: a lost node counts toward that limit instead of occupying a slot") &&
				!c.except(h.writesOff(e.call, other.node),
					"Nodes that never come back: Those calls then neither wait for the node")
		})
		c.require(len(running) <= h.limits.concurrency, "%v have run at once", running)
	}
}

func keepsMaxNodes(c *checker, h *history) {
	c.promises("Several calls: WithMaxNodes limits the total across all calls, whichever nodes they select.")
	if h.limits.maxNodes == 0 {
		return
	}

	for _, e := range h.starts() {
		starts := h.startsOf(e.release, e.from)
		c.require(len(starts) <= h.limits.maxNodes, "%v have run", starts)
	}
}

func gateApprovesEachNode(c *checker, h *history) {
	c.promises("WithGate: sets a function that must approve each batch (see WithBatches) before the " +
		"batch starts, for example by asking a person. If the run has no batches, gate is called once.")
	if h.limits.gate == nil {
		return
	}

	for _, e := range h.starts() {
		approvedAt, isApproved := e.call.approvedAt[e.node]
		c.require(isApproved && approvedAt <= e.sentAt, "%v was sent before the gate's approval", e)
	}
}

func batchesDoNotOverlap(c *checker, h *history) {
	c.promises("Rollouts: A batch begins when no node is running the command.")

	for _, b := range h.batches() {
		for _, e := range b.earlier {
			if c.except(b.call.hasGivenUp(e.node, b.at), "Rollouts: It does not wait for a lost node.") ||
				c.except(h.writesOff(b.call, e.node),
					"Nodes that never come back: Those calls then neither wait for the node") {
				continue
			}
			c.require(e.until <= b.at, "%v has begun during %v", b, e)
		}
	}
}

func onlySuccessesGrowBatches(c *checker, h *history) {
	c.promises("Rollouts: A size of n stays in effect until n more nodes have succeeded. The run " +
		"then moves to the next size, and keeps the last size until the end.")

	for _, b := range h.batches() {
		limit := h.sizeOf(b)
		c.require(len(b.starts) <= limit, "%v has more than %d nodes", b, limit)
	}
}

func haltsAtFailureLimit(c *checker, h *history) {
	c.promises("WithMaxFailures: halts the run once n nodes have failed or been lost, so that no " +
		"further node receives the job.")
	if h.limits.failureLimit() == 0 {
		return
	}

	for _, e := range h.starts() {
		failed := where(h.startsOf(e.release, e.writtenAt), func(other *execution) bool {
			isInFlight := other.call == e.call && !e.call.hasHeardEnd(other.node, justBefore(e.writtenAt))
			return !other.hasSucceededBy(e.writtenAt) &&
				!c.except(isInFlight,
					"WithMaxFailures: Commands that already started keep running and may also fail")
		})
		c.require(len(failed) < h.limits.failureLimit(), "%v has started after %v", e, failed)
	}
}

func haltHasItsError(c *checker, h *history) {
	c.promises("The failure limit: A run halts when it reaches its failure limit: if any nodes " +
		"remain, the run skips them and fails with ErrHalted.")

	for _, call := range h.returned(runFunction) {
		mayBeAtLimit := h.limits.maxNodes > 0 && call.hasLostNodeWithoutAck() || h.hasReachedMaxNodes(call)
		if !call.result.Done || !call.hasNodeIn(consulexec.StateSkipped) ||
			c.except(mayBeAtLimit, "WithMaxNodes: runs the command on n of the matching nodes") ||
			c.except(call.failedWith(consulexec.ErrMinAvailable),
				"The floor: the run halts with ErrMinAvailable") {
			continue
		}
		c.require(call.failedWith(consulexec.ErrHalted), "%v has skipped nodes without that error", call)
	}
}

func waitNeedsChecks(c *checker, h *history) {
	c.promises("WithMinHealthyTime: A new run fails with an *OptionError, before it starts or supersedes " +
		"anything, if a selected node has the service but no check for it, or only checks that would " +
		"add more than five minutes.")
	if h.isWaitRefused() {
		c.require(len(h.executions) == 0, "%v have started", h.executions)
	}
}

func batchWaitsForHealth(c *checker, h *history) {
	c.promises("WithMinHealthyTime: makes the run wait after each batch, including the last, until " +
		"every node on which the command succeeded has been continuously healthy for d.")
	if !h.limits.waitsForHealth() {
		return
	}

	for _, b := range h.batches() {
		wait := between(lastSuccess(b.call, b.earlier, b.at), b.at)
		failed := where(b.earlier, func(e *execution) bool {
			return !h.hasPassedWait(e, wait) && !c.except(h.writesOff(b.call, e.node),
				"Nodes that never come back: nor judge its health")
		})
		c.require(len(failed) < h.limits.failureLimit(), "%v has begun before %v were healthy", b, failed)
	}
}

func successWaitsForHealth(c *checker, h *history) {
	c.promises("WithMinHealthyTime: makes the run wait after each batch, including the last, until " +
		"every node on which the command succeeded has been continuously healthy for d.")
	if !h.limits.waitsForHealth() {
		return
	}

	for _, call := range h.successes() {
		starts := h.startsOf(call.release, call.until)
		wait := between(lastSuccess(call, starts, call.until), call.until)
		for _, e := range starts {
			if !c.except(h.writesOff(call, e.node), "Nodes that never come back: nor judge its health") {
				c.require(h.hasPassedWait(e, wait), "%v has succeeded before %v was healthy", call, e)
			}
		}
	}
}

func succeededNodeWasHealthy(c *checker, h *history) {
	c.promises("Every node has an outcome: The command exited with status 0 and, if the run waits " +
		"for health, the node is healthy.")

	for _, report := range h.reports() {
		if report.State != consulexec.StateSucceeded {
			continue
		}
		c.require(report.execution.hasSucceededBy(report.at), "%v, but it has not exited with 0", report)
		if h.limits.waitsForHealth() {
			wasHealthy := h.hasPassedWait(report.execution, between(0, report.at))
			c.require(wasHealthy, "%v before it was healthy", report)
		}
	}
}

func unhealthyNodeWasUnhealthy(c *checker, h *history) {
	c.promises("Waiting for health: A Consul outage does not cause a node to fail.")

	for _, report := range h.reports() {
		if e := report.execution; e != nil && errors.As(report.Err, new(*consulexec.UnhealthyError)) {
			wasUnhealthy := h.wasEver(e.node, unhealthy|instanceMissing|drained, between(e.until, report.at))
			c.require(wasUnhealthy, "%v, but it was healthy", report)
		}
	}
}

func keepsFloor(c *checker, h *history) {
	c.promises("The floor: A batch includes a healthy node only if enough other healthy nodes remain " +
		"untouched, that is, outside the batch. The required number is the floor. In a rollback, a " +
		"percentage also refers to the nodes that are about to start, even if they have lost the service.")
	if !h.limits.waitsForService() {
		return
	}

	for _, b := range h.batches() {
		for _, e := range b.starts {
			if c.except(h.mayHaveBeenOut(b, e),
				"The floor: A batch can always include a node that is out of service.") {
				continue
			}
			poll := h.pollFor(b, e)
			untouched := h.numUntouched(b, h.providersOf("web"), unhealthy, poll)
			if c.except(h.wasEver(e.node, warning, poll),
				"The floor: serving nodes, healthy or not, remain untouched") {
				untouched = h.numUntouched(b, h.providersOf("web"), outOfService, poll)
			}
			c.require(untouched >= h.floorOf(b), "%v has left %d nodes, want %d", b, untouched, h.floorOf(b))
		}
	}
}

func poolKeepsItsFloor(c *checker, h *history) {
	c.promises("The floor: A batch leaves the same percentage of the pool, or one node if the floor is a " +
		"number, but never needs all of it. A rollback has the pool of each tag by which its nodes were " +
		"started, even if it gives no tag. The undone deploy's other former members only keep a " +
		"survivor from being a pool of one.")
	if !h.limits.waitsForService() {
		return
	}

	for _, b := range h.batches() {
		for _, tag := range h.certainPoolsOf(b.call) {
			floor := h.smallestPoolFloor(b.call, tag)
			members := h.possiblyInPool(b.call, tag)
			taken := where(b.starts, func(e *execution) bool {
				return h.isCertainlyInPool(b.call, tag, e.node)
			})
			if c.except(len(taken) == 1,
				"The floor: A batch with a pool's out-of-service node takes a serving one only if the pool "+
					"keeps its floor. A pool that is still short goes one node at a time") {
				floor = min(floor, 1)
			}

			for _, e := range taken {
				if c.except(h.mayHaveBeenOut(b, e),
					"The floor: A batch can always include a node that is out of service.") {
					continue
				}
				poll := h.pollFor(b, e)
				untouched := h.numUntouched(b, members, unhealthy, poll)
				if c.except(h.wasEver(e.node, warning, poll),
					"The floor: serving nodes, healthy or not, remain untouched") {
					untouched = h.numUntouched(b, members, outOfService, poll)
				}
				c.require(untouched >= floor, "%v has left %d nodes of %s, want %d", b, untouched, tag, floor)
			}
		}
	}
}

// Without this promise and the next two, a library that starts too little would keep every floor.
func floorHaltsOnlyAtHeldNodes(c *checker, h *history) {
	c.promises("The floor: If the floor allows no node to start, the run halts with ErrMinAvailable. " +
		"A pool halts only at its last healthy node, and a pool of one has no floor.")

	for _, call := range h.returned(runFunction) {
		if !h.limits.waitsForService() || !call.failedWith(consulexec.ErrMinAvailable) {
			continue
		}

		decision := lastDecisionOf(call)
		decision.from = max(decision.from, h.beginningOfWait(call, call.until))
		free := where(call.nodesIn(consulexec.StateSkipped), func(node string) bool {
			return !h.mayBeHeld(call, node, decision) &&
				!c.except(h.wasEver(node, unreachable|anyMaintenance|serviceMissing, call.period),
					"Maintenance and missing services: Some options, however, make a node ineligible.")
		})
		c.require(len(free) == 0, "%v has skipped %s, which no floor holds", call, free)
	}
}

func floorDelaysOnlyHeldNodes(c *checker, h *history) {
	c.promises("EventHealthWait: After the first batch of a call, the run also waits if too few nodes are " +
		"healthy for the next batch to begin")
	if !h.limits.waitsForService() {
		return
	}

	batches := h.batches()
	for i := 1; i < len(batches); i++ {
		b := batches[i]
		if batches[i-1].call != b.call || !h.wasUndisturbed(b.call) {
			continue
		}

		wait := between(h.beginningOfWait(b.call, b.at), b.at)
		mayDelay := func(e *execution) bool { return h.wasEver(e.node, unhealthy|instanceMissing, wait) }
		isFree := func(e *execution) bool { return !h.mayBeHeld(b.call, e.node, wait) }
		if !slices.ContainsFunc(b.starts, isFree) ||
			c.except(slices.ContainsFunc(b.earlier, mayDelay),
				"WithMinHealthyTime: until every node on which the command succeeded has been continuously "+
					"healthy for d") {
			continue
		}

		limit := h.healthyTimeOf(b.call.release) + 2*pollTime
		if c.except(h.limits.gate != nil, "WithGate: must approve each batch") {
			limit += 2 * gateTime // it is asked again if the batch changes
		}
		took := wait.until - wait.from
		c.require(took <= limit, "%v has waited for %v, although no floor held it", b, took)
	}
}

func intactServiceFillsItsBatches(c *checker, h *history) {
	c.promises("The floor: With five healthy nodes and a floor of 3, a batch contains at most two of them. " +
		"A floor that is a number keeps one node of a pool, and 0 lifts both floors.")
	if !h.limits.waitsForService() {
		return
	}

	for _, b := range h.batches() {
		hasProblem := func(p *problem) bool { return p.kind != drained && p.from <= b.at }
		isIntact := !slices.ContainsFunc(h.problems, hasProblem) && !h.writesOffNodeOf(firstRelease, b.call)

		// The successes of another stage need not make the batches of this one grow.
		own := *b
		own.earlier = where(b.earlier, func(e *execution) bool {
			return slices.Contains(h.selectedBy(b.call), e.node)
		})
		hasRoom := len(b.starts) < h.sizeOf(&own) && len(h.providersOf("web"))-len(b.starts) > h.floorOf(b)
		if !isIntact || !hasRoom || !h.wasUndisturbed(b.call) {
			continue
		}

		free := where(b.call.targets().Nodes, func(node string) bool {
			return node != mistypedName && !h.hasHadItsTurn(b, node) && !h.mayFillPoolOf(b, node)
		})
		c.require(len(free) == 0, "%v has room for one of %s", b, free)
	}
}

func withoutDownEndsAtFloor(c *checker, h *history) {
	c.promises("The floor: Once fewer nodes are up than the floor requires, the run reports the down " +
		"nodes instead of leaving them out")
	if !h.withoutDown || !h.limits.waitsForService() {
		return
	}

	for _, b := range h.batches() {
		if !slices.Contains(h.successes(), b.call) ||
			c.except(b.call.release == rollback, "The floor: except in a rollback") {
			continue
		}
		leftOut := where(h.selectedBy(b.call), func(node string) bool {
			staysDown := h.problemsAt(node, b.call.until)&ineligible != 0
			return staysDown && h.executionOf(b.call.release, node) == nil
		})
		numUp := len(h.providersOf("web")) - len(leftOut)
		c.require(numUp >= h.floorOf(b), "%v has succeeded without %s", b.call, leftOut)
	}
}

func brokenNodesGoFirst(c *checker, h *history) {
	c.promises("Rollouts: If the run uses WithMinHealthyTime, nodes that are out of service go first")
	if !h.limits.waitsForService() {
		return
	}

	for _, b := range h.batches() {
		for _, e := range b.starts {
			soFar := between(e.call.from, b.at)
			isIneligible := h.wasEver(e.node, unreachable|anyMaintenance, soFar)
			if !h.wasAlways(e.node, critical|serviceMissing, soFar) ||
				c.except(isIneligible,
					"Maintenance and missing services: a node that is in maintenance at the start of "+
						"the call goes last") {
				continue
			}

			serving := where(b.earlier, func(first *execution) bool {
				return first.call == e.call && !h.wasEver(first.node, outOfService, soFar)
			})
			c.require(len(serving) == 0, "%v have come before %v", serving, e)
		}
	}
}

// This promise and the next two quote the table of the nodes that are down with ErrIneligible.
func batchSkipsMaintenance(c *checker, h *history) {
	c.promises("Maintenance and missing services: WithMinHealthyTime: is in maintenance just before " +
		"its batch")
	if !h.limits.waitsForHealth() {
		return
	}

	for _, b := range h.batches() {
		for _, e := range b.starts {
			poll := b.lastPoll()
			// A call cannot tell who has begun a maintenance while its gate was asked.
			if c.except(h.limits.gate != nil,
				"Maintenance and missing services: unless the gate just put it into maintenance") {
				poll = b.sinceGate(e.node)
			}

			kinds := anyMaintenance
			mayBeSuspect := h.previousOnNode(e) != nil
			if c.except(mayBeSuspect, "Suspects: goes first, even if its service is in maintenance") ||
				h.limits.allServices ||
				h.wasEver(e.node, serviceMissing, poll) { // its maintenance is gone with it
				kinds = inMaintenance
			}
			c.require(!h.wasAlways(e.node, kinds, poll), "%v has run in maintenance", e)
		}
	}
}

func batchSkipsMissingService(c *checker, h *history) {
	c.promises("Maintenance and missing services: was serving at the start of the call, but lacks " +
		"the service just before its batch")
	if !h.limits.waitsForService() {
		return
	}

	for _, b := range h.batches() {
		for _, e := range b.starts {
			wasServing := !h.wasEver(e.node, outOfService, between(e.call.from, e.call.targets().at))
			mayBeSuspect := h.previousOnNode(e) != nil
			if wasServing && !c.except(mayBeSuspect,
				"Maintenance and missing services: Suspects and rollbacks have their own rules.") {
				c.require(!h.wasAlways(e.node, serviceMissing, b.lastPoll()), "%v has run all the same", e)
			}
		}
	}
}

func maxNodesSkipsMaintenance(c *checker, h *history) {
	c.promises("Maintenance and missing services: WithMaxNodes: is in maintenance at the start of the call")
	if h.limits.maxNodes == 0 {
		return
	}

	for _, e := range h.starts() {
		cannotList := h.selection.byName && e.call.wasDenied(catalogReads)
		if c.except(h.selection.noDiscovery,
			"WithoutDiscovery: runs the command without asking Consul's catalog") ||
			c.except(cannotList,
				"WithNodes: If the token is not allowed to list the nodes, the run proceeds anyway") {
			continue
		}
		wasInMaintenance := h.wasAlways(e.node, inMaintenance, between(e.call.from, e.from))
		c.require(!wasInMaintenance, "%v has run in maintenance", e)
	}
}

// Rollouts without a service.

func failingServiceMakesNoCanary(c *checker, h *history) {
	c.promises("Without a service: A node on which some service has no passing instance is no canary " +
		"for nodes without such a service.")
	if !h.limits.allServices || h.limits.batches[0] != "1" || !h.hasServiceChecks() {
		return
	}

	for _, b := range h.batches() {
		if c.except(b.call.release == rollback, "Without a service: A rollback keeps the baseline") {
			continue
		}
		healthy := where(b.starts, func(e *execution) bool {
			return h.hadPassingService(e) && !h.wasEver(e.node, deadService|diskFull, between(0, e.from))
		})
		canaries := where(b.earlier, func(e *execution) bool {
			beforeBatch := between(leadTime, e.from)
			isUnlisted := h.wasEver(e.node, serviceMissing, beforeBatch)
			return isUnlisted || !h.wasAlways(e.node, critical|warning|deadService, beforeBatch)
		})
		c.require(len(healthy) <= 1 || len(canaries) > 0, "%v has had no canary", b)
	}
}

func oneLateDeathFailsNoNode(c *checker, h *history) {
	c.promises("Without a service: Until a wait first finds a node healthy, each service there needs")
	if !h.limits.allServices {
		return
	}

	for _, call := range h.returned(runFunction) {
		for _, n := range call.result.Nodes {
			e := h.executionOf(call.release, n.Node)
			if e == nil || e.call != call || !errors.As(n.Err, new(*consulexec.UnhealthyError)) {
				continue
			}
			hasDied := h.deathsOf(e.node).touch(between(e.until, call.until))
			if c.except(hasDied && h.mayHaveDiedTwice(call, call.until),
				"Without a service: While the service has died on two of them, every finished node on "+
					"which it has died is unhealthy") {
				continue
			}

			// A later batch of the call shows that a wait has judged the node.
			for _, b := range h.batches() {
				if b.call == call && slices.Contains(b.earlier, e) && h.limits.failureLimit() == 1 &&
					call.hasReported(consulexec.EventExit, e.node, b.at) {
					wasDown := h.wasEver(e.node, unreachable|inMaintenance, between(e.until, call.until))
					c.require(wasDown, "%v has failed %s for a service after %v", call, e.node, b)
				}
			}
		}
	}
}

func lateDeathsHaltTheRun(c *checker, h *history) {
	c.promises("Without a service: Each wait also looks at the first three verified nodes of each " +
		"service of its batch. While the service has died on two of them, every finished node on which " +
		"it has died is unhealthy")
	if !h.limits.allServices || h.limits.failureLimit() > 1 {
		return // the first three are then hard to tell, because they leave out the failed nodes
	}

	batches := h.batches()
	for i := 1; i < len(batches); i++ {
		last, next := batches[i-1], batches[i]
		hasWaitedForWeb := last.call == next.call && slices.ContainsFunc(last.starts, h.hadPassingService)
		if !hasWaitedForWeb ||
			c.except(next.call.release == rollback, "Without a service: A rollback keeps the baseline") {
			continue
		}

		verified := where(last.earlier, func(e *execution) bool {
			return h.provides(e.node, "web") && !h.leavesOut(next.call, e)
		})
		wait := between(lastSuccess(next.call, next.earlier, next.at), next.at)
		dead := where(certainlyFirst(3, verified), func(e *execution) bool {
			return h.hasDied(e, wait) && !c.except(h.newlyServes(e),
				"Without a service: or if a role has moved: the node newly serves a service")
		})
		c.require(len(dead) < 2, "%v has begun, although the service had died after %v", next, dead)
	}
}

func lastWaitFindsLateDeaths(c *checker, h *history) {
	c.promises("Without a service: The last wait looks at all finished nodes. If a service has died on " +
		"at least two of them, and on at least a quarter of those on which it was watched, those are " +
		"unhealthy.")
	if !h.limits.allServices {
		return
	}

	for _, call := range h.returned(runFunction) {
		starts := where(h.startsOf(call.release, call.until), func(e *execution) bool {
			return !h.leavesOut(call, e)
		})
		hasStarted := slices.ContainsFunc(starts, func(e *execution) bool { return e.call == call })
		hasFailure := call.hasNodeIn(consulexec.StateFailed) || call.hasNodeIn(consulexec.StateLost)
		if !call.result.Done || hasFailure || h.wasInterrupted(call) || h.hasConcurrentCall(call) ||
			c.except(!hasStarted,
				"Without a service: A run that has succeeded stays so, unless a call has new nodes") ||
			c.except(call.release == rollback,
				"Without a service: A rollback judges here by the baselines of the run that it undoes.") {
			continue
		}

		watched := where(starts, func(e *execution) bool { return h.provides(e.node, "web") })
		wait := between(lastSuccess(call, starts, call.until), call.until)
		dead := where(watched, func(e *execution) bool {
			return h.hasDied(e, wait) && !c.except(h.newlyServes(e),
				"Without a service: or if a role has moved: the node newly serves a service")
		})
		areFew := len(dead) < 2 || 4*len(dead) < len(watched)
		c.require(areFew, "%v has no failed node, although the service has died after %v", call, dead)
	}
}

func healthWaitListsOnlyUnverifiedNodes(c *checker, h *history) {
	c.promises("EventHealthWait: In a run without a service, Nodes lists only the unverified nodes, " +
		"and may be empty.")
	if !h.limits.allServices {
		return
	}

	// A batch shows that a wait has judged the nodes that had exited before it.
	for _, b := range h.batches() {
		for _, event := range b.call.events {
			if event.Type != consulexec.EventHealthWait || event.at <= b.at ||
				c.except(event.Err != nil,
					"EventHealthWait: If any nodes are not passing their checks, Nodes lists those nodes") {
				continue
			}
			verified := where(b.earlier, func(e *execution) bool {
				return slices.Contains(event.Nodes, e.node) && e.call == b.call &&
					b.call.hasReported(consulexec.EventExit, e.node, b.announcedAt) &&
					!c.except(h.wasEver(e.node, unhealthy|drained, between(e.until, event.at)),
						"Without a service: Such a node loses its verification")
			})
			c.require(len(verified) == 0, "%v waits for %v again after %v", b.call, verified, b)
		}
	}
}

func eachServiceKeepsItsFloor(c *checker, h *history) {
	c.promises("Without a service: A batch leaves half of each service's nodes serving, rounded up, or " +
		"four if that is less. A service of one node has no floor. If 100% is the only size, neither " +
		"has a service that is out nowhere. An even number of Consul's servers counts as one more. In a " +
		"rollback, a node that the undone run left unverified, and that has left the catalog, is out.")
	if !h.limits.allServices {
		return
	}

	for _, b := range h.batches() {
		if c.except(h.liftsFloors(b.call), `Without a service: WithMinAvailable("0") lifts these floors.`) {
			continue
		}
		for _, service := range h.servicesIn(b) {
			taken := h.takenFrom(b, service)
			holdable := where(taken, func(e *execution) bool {
				return !c.except(h.mayUndoAdditionOf(e, service),
					"Without a service: A service that the undone run added holds nothing.")
			})
			if c.except(len(holdable) == 0,
				"Without a service: A floor holds a node only for a service that serves there.") {
				continue
			}
			serving := h.mostServing(b, service) - len(holdable)
			floor := h.leastFloor(b, service)
			c.require(serving >= floor, "%v has left %d nodes of %s, want %d", b, serving, service, floor)
		}
	}
}

func loneSizeOfAllTakesIntactServices(c *checker, h *history) {
	c.promises("Without a service: If 100% is the only size, a service that is out nowhere has no floor.")
	if !h.limits.allServices || !h.limits.takesAllAtOnce() || len(h.problems) > 0 ||
		c.except(len(h.providersOf(servers))%2 == 0,
			"Without a service: An even number of Consul's servers counts as one more.") {
		return
	}

	for _, b := range h.batches() {
		if b.call.number != 1 {
			continue
		}
		waiting := where(h.selectedBy(b.call), func(node string) bool {
			return node != mistypedName && !h.hasHadItsTurn(b, node)
		})
		c.require(len(waiting) == 0, "%v has left out %s", b, waiting)
	}
}

// Without this promise, a library that halts at any damage would keep eachServiceKeepsItsFloor.
func onlyHeldNodesRemainAtFloor(c *checker, h *history) {
	c.promises("Without a service: Held nodes wait while others go. If only they remain, the run waits " +
		"and halts with ErrMinAvailable.")

	for _, call := range h.returned(runFunction) {
		if !h.limits.allServices || !call.failedWith(consulexec.ErrMinAvailable) {
			continue
		}

		skipped := call.nodesIn(consulexec.StateSkipped)
		held := where(skipped, func(node string) bool {
			return len(h.servicesThatMayHold(call, node, lastDecisionOf(call))) > 0
		})
		c.require(len(held) > 0, "%v has halted, but no floor holds any of %s", call, skipped)

		free := where(skipped, func(node string) bool {
			isAhead := func(other string) bool { return h.mayComeBefore(call, other, node) }
			return !slices.Contains(held, node) && !h.wasEver(node, unreachable|inMaintenance, call.period) &&
				!c.except(h.hasNames(call) && slices.ContainsFunc(held, isAhead),
					"Without a service: With WithNodes, no node overtakes one that a floor holds.")
		})
		c.require(len(free) == 0, "%v has skipped %s, which no floor holds", call, free)
	}
}

func heldNodesHaltWithTheirError(c *checker, h *history) {
	c.promises("Without a service: If only held nodes remain, the run waits and halts with ErrMinAvailable.")

	for _, call := range h.returned(runFunction) {
		if !h.limits.allServices || !call.result.Done || !call.hasNodeIn(consulexec.StateSkipped) {
			continue
		}
		failed := where(h.nodes(), func(node string) bool { return h.mayHaveFailed(call, node, call.until) })
		if c.except(len(failed) >= h.limits.failureLimit(),
			"The failure limit: A run halts when it reaches its failure limit") ||
			c.except(h.writesOffNodeOf(call.release, call),
				"Nodes that never come back: so a rollout needs a higher WithMaxFailures") {
			continue
		}
		c.require(call.failedWith(consulexec.ErrMinAvailable), "%v has no such error", call)
	}
}

func liftedFloorsObligeNoCall(c *checker, h *history) {
	c.promises(`Without a service: A call with WithMinAvailable("0") and WithNodes obliges a later call ` +
		"that has floors to repeat neither.")
	if !h.liftsFloors(h.calls[0]) {
		return
	}

	for _, call := range h.returned(runFunction) {
		if !h.hasFloors(call) || call.dropsSafeguard > 0 ||
			c.except(h.dropsNamesWithoutSelector(call),
				"Safeguards: A later call may omit those names only if it has a selector") {
			continue
		}
		c.require(!errors.As(call.err, new(*consulexec.SafeguardError)), "%v was refused", call)
	}
}

func droppedNamesNeedASelector(c *checker, h *history) {
	c.promises("Safeguards: A later call may omit those names only if it has a selector other than " +
		"WithoutServers.")

	for _, call := range h.returned(runFunction) {
		earlier := h.startsOf(call.release, call.from)
		if !h.dropsNamesWithoutSelector(call) || len(earlier) == 0 || earlier[0].call.number != 1 {
			continue
		}

		// The error may be another than a *SafeguardError, such as that of a stopped ID.
		started := where(h.executions, func(e *execution) bool { return e.call == call })
		c.require(call.err != nil && len(started) == 0, "%v was not refused, and started %v", call, started)
	}
}

func batchHoldsAQuarterOfEachService(c *checker, h *history) {
	c.promises("Without a service: A batch holds at most a quarter of the selected nodes that run a " +
		"service, rounded up, whatever a node's own checks say. If the batch's size is a larger share of " +
		"the selected nodes that are up and have not failed, it may hold that share, rounded down.")
	if !h.limits.allServices {
		return
	}

	for _, b := range h.batches() {
		for _, service := range h.servicesIn(b) {
			if running := h.runningIn(b, service); len(running) > 1 {
				limit := h.mostOfService(b, service)
				c.require(len(running) <= limit, "%v has more than %d nodes of %s", b, limit, service)
			}
		}
	}
}

func keepsTheOrderGiven(c *checker, h *history) {
	c.promises("Without a service: With WithNodes, the first node that does not fit ends the batch, even " +
		"if a floor holds that node.")

	for _, b := range h.batches() {
		if !h.limits.allServices || !h.hasNames(b.call) {
			continue
		}
		soFar := between(b.call.from, b.at)

		for _, e := range b.starts {
			if c.except(h.wasEver(e.node, nodeOutOfService, soFar),
				"Rollouts: nodes that are out of service go first") ||
				c.except(h.previousOnNode(e) != nil, "Suspects: The suspect goes first") {
				continue
			}

			overtaken := where(h.waitingBefore(b, e), func(node string) bool {
				mayBeDown := node == mistypedName || h.wasEver(node, unreachable, between(0, b.at)) ||
					h.mayHaveFailed(b.call, node, b.at)
				return !h.hasHadItsTurn(b, node) &&
					!c.except(mayBeDown, "Every node has an outcome: A node that is down") &&
					!c.except(h.wasEver(node, inMaintenance, soFar),
						"Rollouts: nodes that are in maintenance go last")
			})
			c.require(len(overtaken) == 0, "%v has overtaken %s", e, overtaken)
		}
	}
}

// IDs.

func repeatReportsEarlierNodes(c *checker, h *history) {
	c.promises("Idempotent runs: The result of a later call includes the nodes of earlier calls")

	for _, call := range h.returned(runFunction) {
		for _, e := range h.startsOf(call.release, call.from) {
			if !call.result.Done ||
				c.except(h.writesOff(call, e.node),
					"Idempotent runs: WithoutNodes leaves the earlier nodes out") {
				continue
			}
			n, _ := call.result.Node(e.node)
			c.require(!n.Acked.IsZero(), "%v does not report that %v has started", call, e)
		}
	}
}

func newResultsAreNotReplayed(c *checker, h *history) {
	c.promises("Idempotent runs: When several identical calls are made, normally exactly one reports " +
		"the results as new")

	for _, e := range h.starts() {
		calls := where(h.calls, func(call *call) bool { return call.release == e.release })
		hadFault := func(call *call) bool { return call.hasCrashed || call.hadConsulFault() }
		if c.except(slices.ContainsFunc(calls, hadFault),
			"Idempotent runs: after a crash or an outage, two calls may report the results as new, "+
				"or none may") {
			continue
		}
		hasReported := func(call *call) bool {
			return call.function == runFunction && call.until >= e.sentAt && !call.result.Replayed
		}
		c.require(slices.ContainsFunc(calls, hasReported), "no call has reported %v as new", e)
	}
}

func oldResultsAreReplayed(c *checker, h *history) {
	c.promises("Idempotent runs: Result.Replayed is true if earlier calls already reported every result")

	for _, first := range h.successes() {
		for _, later := range h.successes() {
			isRepeat := later.release == first.release && later.from > first.until
			hasNewNodes := len(h.allStartsOf(first.release)) > len(h.startsOf(first.release, first.until))
			if !isRepeat || hasNewNodes ||
				c.except(first.hadConsulFault(),
					"Idempotent runs: after a crash or an outage, two calls may report the results "+
						"as new, or none may") {
				continue
			}
			c.require(later.result.Replayed, "%v reports the results of %v as new", later, first)
		}
	}
}

func nodesKeepOutput(c *checker, h *history) {
	c.promises("What an ID leaves behind: A node keeps the command's output for the TTL plus one day")

	for _, call := range h.returned(runFunction, outputFunction) {
		if !call.result.Done ||
			c.except(h.later.noReplay,
				"WithoutReplay: stops a call from asking a node for its output again") {
			continue
		}
		for _, n := range call.result.Nodes {
			cannotSend := h.hadAgentFault(n.Node) || h.agentOf(n.Node).losesOutput || call.hadConsulFault()
			if n.Replayed &&
				!c.except(cannotSend, "OutputOf: If the command exited but the node cannot send its output") {
				c.require(!n.OutputMissing, "%v lacks the output of %s", call, n.Node)
			}
		}
	}
}

func repeatNeedsSafeguards(c *checker, h *history) {
	c.promises("Safeguards: A call that omits a safeguard runs nothing, and fails with a " +
		"*SafeguardError that names the missing option.")

	for _, call := range h.returned(runFunction) {
		// WithoutDown, WithService or the tag may leave the excluded node out anyway.
		mayNotSelectIt := slices.ContainsFunc(h.exclusion.nodes, func(node string) bool {
			lacksTag := h.tagOf(call) != "" && h.wasEver(node, tagMissing, call.period)
			return h.wasEver(node, ineligible, call.period) || lacksTag ||
				!slices.Contains(h.matchedBy(call), node)
		})
		if call.dropsSafeguard == 0 ||
			c.except(call.wasCutOffAtStart(),
				"WithRecovery: If Consul is unreachable at that point, the run fails") ||
			c.except(h.excludesUnknownName(call),
				"WithoutNodes: If a name is neither in Consul's catalog nor in WithNodes, the run fails") ||
			c.except(mayNotSelectIt,
				"Excluding and naming nodes: A later call is refused if it selects an excluded node") {
			continue
		}
		c.require(errors.As(call.err, new(*consulexec.SafeguardError)), "%v has no such error", call)
	}
}

func endedCallIsNotRetryable(c *checker, h *history) {
	c.promises("Result.Retryable: Retryable is false if a person needs to act, for example because a " +
		"permission is missing. It is also false if the call was ended by Stop, by its context or by " +
		"a gate's error.")

	needPerson := []error{
		context.Canceled, errNotApproved,
		consulexec.ErrStopped, consulexec.ErrPermissionDenied, consulexec.ErrIDExpired,
	}
	for _, call := range h.returned(runFunction) {
		if call.failedWith(needPerson...) {
			c.require(!call.result.Retryable, "%v is Retryable", call)
		}
	}
}

func expiredIDIsRefused(c *checker, h *history) {
	c.promises("Expiry: later calls cannot extend it. Calls with an expired ID fail with ErrIDExpired.")

	for _, call := range h.returned(runFunction) {
		hasExpired := len(h.startsOf(call.release, call.from-idTTL)) > 0
		if !hasExpired ||
			c.except(call.wasCutOffAtStart(),
				"WithRecovery: If Consul is unreachable at that point, the run fails") {
			continue
		}
		c.require(call.failedWith(consulexec.ErrIDExpired), "%v has no such error", call)
	}
}

func statusAgreesWithCall(c *checker, h *history) {
	c.promises("RunStatus: A RunStatus describes an idempotent run, across all of its calls, " +
		"according to the run's record.")

	for _, s := range h.statuses {
		call := s.after
		if call == nil || call.result == nil || !call.result.Done || h.hasConcurrentCall(call) ||
			c.except(call.mayHaveFailedCleanUp(),
				"Stopping and resuming: If the last writes of a call fail") {
			continue
		}

		lacksVerdicts := false
		for _, n := range s.Nodes {
			reported, _ := call.result.Node(n.Node)
			lacksVerdict := n.State == consulexec.StateUnverified && reported.State.Exited()
			if c.except(lacksVerdict && call.cancelledAt != never,
				"Stopping and resuming: A call that is cancelled just after its last wait") {
				lacksVerdicts = true
			} else if reported.State.Exited() {
				c.require(n.State == reported.State, "%s is %s after %v", n.Node, n.State, call)
			}
		}

		hasOtherSelectors := h.withoutDown && h.selection.first != nil && call.release == firstRelease
		hasWrittenOff := h.writesOffNodeOf(call.release, call)
		if call.err != nil || lacksVerdicts ||
			c.except(hasOtherSelectors,
				"Nodes that never come back: WithoutDown drops the node if the call uses the same "+
					"selectors") ||
			c.except(h.leavesFirstStageUnfinished(call), "RunStatus: across all of its calls") ||
			c.except(h.missesNodeOfFirstCall(call),
				"Every node has an outcome: cannot report a node that is missing from the catalog") ||
			c.except(h.mayHaveLeftSessionAt(s.at),
				"Status: the status normally shows the crash within 30 seconds") ||
			c.except(hasWrittenOff,
				"Nodes that never come back: Status does not report the run as succeeded, even if "+
					"the call that wrote off the node succeeds.") {
			continue
		}
		c.require(s.State == consulexec.RunSucceeded, "the run is %s after %v", s.State, call)
	}
}

func statusCountsItsNodes(c *checker, h *history) {
	c.promises("RunStatus.Counts: Counts maps each state to the number of nodes in that state, and " +
		"omits states with no nodes.")

	for _, s := range h.statuses {
		if s.Nodes == nil && s.at > idTTL {
			continue // the record no longer lists them
		}

		counts := make(map[consulexec.State]int)
		for _, n := range s.Nodes {
			counts[n.State]++
		}
		agrees := s.Total == len(s.Nodes) && maps.Equal(s.Counts, counts)
		c.require(agrees, "%s counts %v of %d, but its nodes are %v", s.ID, s.Counts, s.Total, counts)
	}
}

func statusSucceedsWithItsNodes(c *checker, h *history) {
	c.promises("RunSucceeded: means that the run has at least one node, and that all its nodes succeeded.")

	for _, s := range h.statuses {
		if s.State == consulexec.RunSucceeded || s.Err() == nil {
			allHaveSucceeded := s.Total > 0 && s.Counts[consulexec.StateSucceeded] == s.Total
			c.require(allHaveSucceeded, "%s has succeeded with %v", s.ID, s.Counts)
		}
	}
}

func statusFailsWithANode(c *checker, h *history) {
	c.promises("RunFailed: means that nothing is left to do, and at least one node is StateFailed.")

	for _, s := range h.statuses {
		if s.State == consulexec.RunFailed || s.State == consulexec.RunIncomplete {
			hasFailure := s.Counts[consulexec.StateFailed] > 0
			hasFailed := s.State == consulexec.RunFailed
			c.require(hasFailed == hasFailure, "%s is %s: %v", s.ID, s.State, s.Counts)
		}
	}
}

func statusIsInactiveWithoutCall(c *checker, h *history) {
	c.promises("Status: the status normally shows the crash within 30 seconds")

	for _, s := range h.finalStatuses() {
		c.require(!s.State.Active(), "%s is %s without a call", s.ID, s.State)
	}
}

func listAgreesWithStatus(c *checker, h *history) {
	c.promises("ListRuns: Each status contains the fields that Status returns, except for Nodes.")

	for _, s := range h.finalStatuses() {
		agrees := s.listed != nil && s.listed.State == s.State && maps.Equal(s.listed.Counts, s.Counts)
		c.require(agrees, "ListRuns has %+v for %s", s.listed, s.ID)
	}
}

func stopPreventsStarts(c *checker, h *history) {
	c.promises("Stop: Current and later calls with the ID start no more nodes")

	for _, e := range h.starts() {
		stoppedAt := h.stoppedAt(e.release)
		isAboutToBegin := e.call.from <= stoppedAt && e.isFirst
		if stoppedAt == never ||
			c.except(isAboutToBegin && h.hasFailedStop(),
				"Stopping and resuming: may still start its first nodes") {
			continue
		}
		sendingSince := e.writtenAt - requestsBeforeJob*e.call.latency
		isOnItsWay := between(sendingSince, e.from).contains(stoppedAt)
		if c.except(isOnItsWay,
			"Stopping and resuming: A job that a call is already sending may still start after Stop") {
			continue
		}
		c.require(e.from <= stoppedAt, "%v has got its job after the stop", e)
	}
}

func stopFailsOtherCalls(c *checker, h *history) {
	c.promises("Stop: Current and later calls with the ID start no more nodes, and fail with ErrStopped")

	for _, call := range h.returned(runFunction) {
		stoppedAt := h.stoppedAt(call.release)
		isCurrent := slices.ContainsFunc(h.startsOf(call.release, stoppedAt), func(e *execution) bool {
			noticedAt := stoppedAt + stopMargin
			return e.contains(noticedAt) && e.until <= call.until && !call.hasGivenUp(e.node, never)
		})
		hasKilled := h.workload.hasID && call.hasNodeIn(consulexec.StateKilled)
		isCutOff := call.err != nil && call.outageTime(requestsOfLock...) > 0
		hasOutrunStop := call.err == nil && h.missesCrashedStop(call)
		if c.except(isCutOff, "Stopping and resuming: A stopped call that cannot lock or read its record") ||
			c.except(hasOutrunStop,
				"Stopping and resuming: A call that finishes before Stop can interrupt it") ||
			c.except(call.wasCutOffAtStart(),
				"WithRecovery: If Consul is unreachable at that point, the run fails") ||
			c.except(h.excludesUnknownName(call),
				"WithoutNodes: If a name is neither in Consul's catalog nor in WithNodes, the run fails") {
			continue
		}
		if stoppedAt < call.from || isCurrent || hasKilled {
			c.require(call.failedWith(consulexec.ErrStopped), "%v has no such error", call)
		}
	}
}

func stopSucceedsOnlyIfNothingRuns(c *checker, h *history) {
	c.promises("Stop: returns a nil error if the ID is stopped and no command is still running.")

	for _, call := range h.returned(stopFunction) {
		if call.err != nil {
			continue
		}
		c.require(h.stoppedAt(call.release) <= call.until, "%v has not marked the ID", call)
		for _, e := range h.allStartsOf(call.release) {
			c.require(h.isGoneAt(e, call.until), "%v has outlived %v", e, call)
		}
	}
}

// Deploy groups and rollbacks.

func runsTakeTurns(c *checker, h *history) {
	c.promises("Taking over from the previous run: A call first waits for the commands of the " +
		"group's earlier runs.")

	for _, e := range h.starts() {
		for _, earlier := range h.predecessorsOf(e) {
			if earlier.node == e.node {
				c.require(h.isGoneAt(earlier, e.from), "%v overlaps %v", e, earlier)
				continue
			}

			isLost := h.mayBeLostToSuccessor(earlier)
			if c.except(isLost,
				"Taking over from the previous run: That command could still overwrite the new "+
					"release, so the node is reported as down") ||
				c.except(h.writesOff(e.call, earlier.node),
					"Taking over from the previous run: unless the node is excluded from the new run") {
				continue
			}
			c.require(!earlier.contains(e.from), "%v has not waited for %v", e, earlier)
		}
	}
}

func supersededRunStartsNothing(c *checker, h *history) {
	c.promises("Taking over from the previous run: the call supersedes the previous run. This stops " +
		"the previous run permanently.")

	for _, e := range h.starts() {
		for _, other := range h.predecessorsOf(e) {
			hadBegun := len(h.startsOf(e.release, other.from)) > 0
			c.require(!hadBegun, "%v has started after %v had taken over", e, other)
		}
	}
}

func supersededCallFails(c *checker, h *history) {
	c.promises("Taking over from the previous run: A call with a superseded ID fails with an error " +
		"that matches both ErrStopped and ErrSuperseded.")

	for _, call := range h.returned(runFunction) {
		isCutOff := call.outageTime(requestsOfLock...) > 0
		if !h.wasSupersededBy(call.release, call.from) ||
			c.except(isCutOff, "Stopping and resuming: A stopped call that cannot lock or read its record") ||
			c.except(call.wasCutOffAtStart(),
				"WithRecovery: If Consul is unreachable at that point, the run fails") {
			continue
		}
		hasBoth := call.failedWith(consulexec.ErrStopped) && call.failedWith(consulexec.ErrSuperseded)
		c.require(hasBoth, "%v has no such error", call)
	}
}

func suspectsGoFirst(c *checker, h *history) {
	c.promises("Suspects: Later runs for the same service try to repair a suspect before they put a " +
		"working node at risk: - The suspect goes first")
	if !h.limits.waitsForService() {
		return
	}

	for _, b := range h.batches() {
		for _, e := range b.starts {
			soFar := between(e.call.from, b.at)
			isProtected := h.wasEver(e.node, inMaintenance, soFar)
			previous := h.previousOnNode(e)
			if previous == nil || previous.hasSucceededBy(never) ||
				c.except(isProtected,
					"Suspects: If the whole node is in maintenance, the suspect is treated like any "+
						"other node in maintenance") {
				continue
			}

			untouched := where(b.earlier, func(first *execution) bool {
				isOut := h.wasEver(first.node, outOfService, soFar)
				// The floor can hold back a healthy suspect, and still allow a node with a warning.
				hasWarning := h.wasEver(first.node, warning, soFar)
				return first.call == e.call && h.previousOnNode(first) == nil &&
					!c.except(hasWarning, "Suspects: The floor still applies") &&
					!c.except(isOut, "Rollouts: nodes that are out of service go first")
			})
			c.require(len(untouched) == 0, "%v have come before %v", untouched, e)
		}
	}
}

func rollbackTakesOnlyChangedNodes(c *checker, h *history) {
	c.promises("Rollbacks: WithRollbackOf selects the nodes that the named deploy started, whether " +
		"or not the deploy succeeded. So that one rollback can undo several failed deploys to the " +
		"same nodes, it also selects a node that an earlier run left changed")

	for _, e := range h.allStartsOf(rollback) {
		c.require(h.hasRunDeploy(e.node), "%v has run, although no deploy has", e)
	}
}

func rollbackReachesEveryChangedNode(c *checker, h *history) {
	c.promises("WithRollbackOf: selects the nodes on which the run with the given ID started its command")

	// A rollback uses the same WithMaxNodes as its deploy, so only the extra nodes can lack room.
	mayLackRoom := h.limits.maxNodes > 0 && len(where(h.nodes(), h.hasRunDeploy)) > h.limits.maxNodes

	for _, call := range h.successes() {
		if call.release != rollback {
			continue
		}

		for _, e := range h.starts() {
			isOlder := e.release != h.lastDeploy()
			isSelected := h.wasTargetOf(h.lastDeploy(), e.node) || h.coversWholeService()
			isLeftOut := h.withoutDown && h.wasEver(e.node, unreachable, call.period)
			if e.release == rollback ||
				c.except(isOlder && h.mayHaveSucceeded(e.call),
					"Deploy groups: When a run succeeds, the nodes that it started or excluded no "+
						"longer count as changed.") ||
				c.except(isOlder && !isSelected,
					"Rollbacks: deploy selected the node but never started it") ||
				c.except(isOlder && mayLackRoom,
					"Rollbacks: selects only as many extra nodes as fit into the rest") ||
				c.except(isLeftOut,
					"Rollbacks: WithoutDown leaves out only nodes whose agent is down or gone") ||
				c.except(h.writesOff(call, e.node), "Rollbacks: Selectors narrow a rollback.") {
				continue
			}
			c.require(h.executionOf(rollback, e.node) != nil, "%v has succeeded, and left %v", call, e)
		}
	}
}

func rollbackWarnsOfNodesThatItLeavesOut(c *checker, h *history) {
	c.promises("Rollbacks: A rollback warns about every node that its deploy started and that it leaves out")

	for _, call := range h.successes() {
		if call.release != rollback {
			continue
		}

		for _, e := range h.allStartsOf(h.lastDeploy()) {
			if h.executionOf(rollback, e.node) == nil {
				warnings := call.warningsOfLeavingOut(e.node)
				c.require(len(warnings) == 1, "%v has left %v with the warnings %q", call, e, warnings)
			}
		}
	}
}
