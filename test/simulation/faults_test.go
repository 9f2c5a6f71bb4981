package simulation

import (
	"cmp"
	"slices"
	"time"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// This file has what goes wrong, and when. Most of it happens to web-2, which has nodes before and after it.

// How long a fault lasts.
const (
	instantly   = 0
	briefly     = 12 * time.Second // as long as an election, which a session survives
	forLong     = 35 * time.Second // no session survives this, but a run with recovery does
	permanently = never
)

// A fault begins at a moment. It notes in the history what it does, so the promises need not know it.
type fault func(*cluster)

var faults = map[string]fault{
	"agent crashes":         onNodes(agentDown, permanently, "web-2"),
	"agent restarts":        onNodes(agentDown, briefly, "web-2"),
	"agent stops reporting": onNodes(unreported, instantly, "web-2"),
	"two agents crash":      onNodes(agentDown, permanently, "web-2", "web-3"),
	"node leaves":           onNodes(left, permanently, "web-2"),
	"node rejoins":          onNodes(left, briefly, "web-2"),
	"node reboots":          onNodes(poweredOff, forLong, "web-2"),
	"node reboots quickly":  onNodes(poweredOff, time.Second, "web-2"),
	"node loses its files":  onNodes(wiped, instantly, "web-2"),
	"maintenance":           onNodes(inMaintenance, permanently, "web-2"),
	"service maintenance":   onNodes(serviceInMaintenance, permanently, "web-2"),
	"service deregisters":   onNodes(serviceMissing, permanently, "web-2"),
	"check fails":           onNodes(critical, permanently, "web-2"),
	"check fails briefly":   onNodes(critical, 3*time.Second, "web-2"),
	"check warns briefly":   onNodes(warning, 3*time.Second, "web-2"),
	"checks warn":           onNodes(warning, permanently, "web-2", "web-3"),
	"other checks fail":     onNodes(critical, permanently, "web-4", "stage"),

	"sessions end":     destroySessions,
	"keys are deleted": deleteKeys,
	"callback blocks":  blockCallback,
	"index goes back":  func(c *cluster) { c.server.RewindIndex() },

	"election":              onRequests(allRequests, noLeader, briefly),
	"outage":                onRequests(allRequests, exectest.RefuseConnection, forLong),
	"partition":             onRequests(allRequests, exectest.Hang, forLong),
	"Consul is dead":        onRequests(allRequests, exectest.RefuseConnection, permanently),
	"Consul is slow":        slowRequests(3 * time.Second),
	"rate limit":            onRequests(allRequests, tooManyRequests, briefly),
	"answers are lost":      onRequests(allRequests, exectest.DropResponse, 3*time.Second),
	"writes land late":      onRequests(allRequests, testutil.ExecuteLate(7*time.Second), 3*time.Second),
	"events fail briefly":   onRequests(events, noLeader, briefly),
	"events fail":           onRequests(events, noLeader, permanently),
	"events hang":           onRequests(events, exectest.Hang, permanently),
	"events are lost":       onRequests(events, lostInGossip, 3*time.Second),
	"events land late":      onRequests(events, testutil.ExecuteLate(2*time.Second), briefly),
	"jobs fail":             onRequests(jobWrites, noLeader, permanently),
	"jobs hang":             onRequests(jobWrites, exectest.Hang, briefly),
	"listings fail":         onRequests(listings, noLeader, permanently),
	"fences fail":           onRequests(fences, noLeader, permanently),
	"deletions fail":        onRequests(deletions, noLeader, permanently),
	"record fails":          onRequests(recordRequests, noLeader, permanently),
	"record hangs":          onRequests(recordRequests, exectest.Hang, briefly),
	"record is read-only":   onRequests(recordRequests, failsWrites, permanently),
	"record is denied":      onRequests(recordRequests, exectest.Deny, permanently),
	"no session is created": onRequests(sessionCreates, noLeader, permanently),
	"no session ends":       onRequests(sessionDestroys, noLeader, permanently),
	"catalog fails":         onRequests(catalogReads, noLeader, permanently),
	"health fails":          onRequests(catalogReads, onlyIf(readsServiceHealth, noLeader), permanently),
	"catalog is denied":     onRequests(catalogReads, exectest.Deny, permanently),
}

// conditions has what is wrong with the nodes before the first call, besides any fault.
var conditions = map[string]fault{
	"web-1 is down":           onNodes(agentDown, permanently, "web-1"),
	"web-2 comes back":        onNodes(agentDown, 6*time.Second, "web-2"),
	"web-2 ends maintenance":  onNodes(serviceInMaintenance, 6*time.Second, "web-2"),
	"web-3 is in maintenance": onNodes(inMaintenance, permanently, "web-3"),
	"web-3 lacks the service": onNodes(serviceMissing, permanently, "web-3"),
	"two nodes are critical":  onNodes(critical, permanently, "web-2", "web-3"),
	"two nodes recover":       onNodes(critical, 6*time.Second, "web-1", "web-2"),
	"two nodes warn":          onNodes(warning, permanently, "web-1", "web-2"),
}

// A moment is a random time within a span after a trigger first occurs. Without a span, the fault precedes
// what has triggered it.
type moment struct {
	trigger trigger
	node    string // for the triggers that have one
	within  time.Duration
}

// A trigger is something that the cluster or a caller is about to do.
type trigger int

const (
	firstCallBegins trigger = iota + 1
	gateIsAsked
	eventIsSent
	commandStarts
	commandEnds
	randomRequest
	interruption
	secondCallBegins
)

var moments = map[string]moment{
	"first call":       {trigger: firstCallBegins},
	"event of web-1":   {trigger: eventIsSent, node: "web-1"},
	"command of web-1": {trigger: commandStarts, node: "web-1", within: 6 * time.Second},
	"gate of web-2":    {trigger: gateIsAsked, node: "web-2", within: gateTime},
	"event of web-2":   {trigger: eventIsSent, node: "web-2"},
	"command of web-2": {trigger: commandStarts, node: "web-2", within: 3 * time.Second},
	"exit of web-2":    {trigger: commandEnds, node: "web-2", within: minHealthyTime},
	"command of web-4": {trigger: commandStarts, node: "web-4", within: 3 * time.Second},
	"random request":   {trigger: randomRequest},
	"interruption":     {trigger: interruption},
	"second call":      {trigger: secondCallBegins},
}

func (m moment) followsInterruption() bool {
	return m.trigger == interruption || m.trigger == secondCallBegins
}

// canReach reports whether a moment can come in a trial. The zero moment never does.
func (tr trial) canReach(m moment) bool {
	switch m.trigger {
	case gateIsAsked:
		return tr.limits.gate != nil
	case interruption:
		return tr.workload.interrupt != nil
	case secondCallBegins:
		return tr.workload.hasID
	default:
		return m != moment{}
	}
}

// An effect is what firstRelease does on web-2. Later commands succeed, and repair the service.
type effect struct {
	exitCode int
	padding  int           // the bytes that it adds to each line of output
	causes   problemKind   // permanently
	after    time.Duration // from the end of the command

	hitsAll bool // of webNodes, and not only web-2
}

func (e effect) hits(node string) bool {
	return node == "web-2" || e.hitsAll && slices.Contains(webNodes, node)
}

var effects = map[string]effect{
	"prints much":            {padding: 10_000},
	"fails":                  {exitCode: 1},
	"fails and crashes":      {exitCode: 1, causes: serviceCrashed},
	"never gets healthy":     {causes: critical},
	"gets unhealthy":         {causes: critical, after: minHealthyTime - 1500*time.Millisecond},
	"gets unhealthy later":   {causes: critical, after: minHealthyTime + 2500*time.Millisecond},
	"causes a warning":       {causes: warning},
	"loses an instance":      {causes: instanceMissing},
	"removes the service":    {causes: serviceMissing},
	"drops its tags":         {causes: tagMissing},
	"shuts down its machine": {causes: poweredOff, after: minHealthyTime + 2500*time.Millisecond},

	"dies later everywhere":   {causes: critical, after: 3 * minHealthyTime / 2, hitsAll: true},
	"leaves later everywhere": {causes: serviceMissing, after: 3 * minHealthyTime, hitsAll: true},
	"drops tags everywhere":   {causes: tagMissing, hitsAll: true},
}

// An agent says how that of one node behaves during the whole trial.
type agent struct {
	node   string // by default web-2
	option exectest.NodeOption

	isSilent      bool // it acknowledges no job in time
	repeatsEvents bool
	losesOutput   bool
	hasSurvivors  bool // of each kill
}

func (a agent) nodeName() string { return cmp.Or(a.node, "web-2") }

var agents = map[string]agent{
	"misses an event": {option: exectest.MissEvents(1)},
	"is slow":         {option: exectest.AckAfter(900 * time.Millisecond)},
	"is too slow":     {option: exectest.AckAfter(7 * time.Second), isSilent: true},
	"ignores jobs":    {option: exectest.ExecDisabled(), isSilent: true},
	"repeats events":  {option: exectest.RepeatEvents(2), repeatsEvents: true},
	"loses output":    {option: exectest.LoseOutput(), losesOutput: true},
	"cannot kill":     {option: exectest.Unkillable(), hasSurvivors: true},

	"of web-1 ignores jobs": {node: "web-1", option: exectest.ExecDisabled(), isSilent: true},
}
