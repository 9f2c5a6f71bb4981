package simulation

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// This file has what the callers do, and with which options. The fields of a row say what it means for the
// promises.

type options = []consulexec.Option

// These are the commands of the calls, and also their IDs.
const (
	firstRelease = "v1"
	nextRelease  = "v2"
	rollback     = "undo"
)

// All trials give these values to the options of the same names.
const (
	recovery        = 45 * time.Second
	minHealthyTime  = 5 * time.Second
	healthyDeadline = 12 * time.Second
	heartbeat       = 4 * time.Second
	idTTL           = 2 * time.Hour
)

// A workload is a series of calls. It always begins with a Run of firstRelease. calls_test.go has the steps.
type workload struct {
	hasID         bool
	hasGroup      bool
	hasRecovery   bool
	killsOnCancel bool
	isSlow        bool // as trial.isSlow, so that there is something to kill

	interrupt step   // at trial.interruptAt, during the first call
	then      []step // one by one, once that call has ended
}

var workloads = map[string]workload{
	"plain":              {},
	"recovery":           {hasRecovery: true},
	"cancel":             {interrupt: cancel},
	"kill":               {killsOnCancel: true, isSlow: true, interrupt: cancel},
	"kill with recovery": {killsOnCancel: true, isSlow: true, hasRecovery: true, interrupt: cancel},
	"kill in a callback": {killsOnCancel: true, isSlow: true, interrupt: cancelInBlockedCallback},

	"repeat":       {hasID: true, then: []step{repeat, repeat, dropEachSafeguard}},
	"output":       {hasID: true, then: []step{fetchOutput, repeatAfterExpiry}},
	"two callers":  {hasID: true, interrupt: repeat, then: []step{repeat}},
	"resume":       {hasID: true, interrupt: crash, then: []step{repeat}},
	"resume later": {hasID: true, interrupt: cancel, then: []step{pause, repeat}},

	"stop":               {hasID: true, isSlow: true, interrupt: stop, then: []step{repeat, fetchOutput}},
	"stop that crashes":  {hasID: true, interrupt: stopAndCrash},
	"stop after a crash": {hasID: true, isSlow: true, interrupt: crash, then: []step{stop, stop}},

	"rollback":               {hasID: true, then: []step{rollBack}},
	"rollback after a crash": {hasID: true, interrupt: crash, then: []step{rollBack, repeat}},
	"rollback of two calls":  {hasID: true, then: []step{repeat, rollBack}},
	"rollback that crashes":  {hasID: true, then: []step{rollBackAndCrash, rollBack}},
	"next deploy":            {hasID: true, hasGroup: true, interrupt: cancel, then: []step{deploy, repeat}},
	"deploy after stop":      {hasID: true, hasGroup: true, interrupt: stop, then: []step{deploy}},
	"concurrent deploy":      {hasID: true, hasGroup: true, interrupt: deploy, then: []step{rollBack}},
}

// A selection has the selectors of a run. See cluster_test.go for the nodes.
type selection struct {
	options options
	nodes   []string   // those that match if the fleet has them, in the order of any names; nil means all
	tag     string     // WithTagRegexp, whose nodes depend on the fleet
	first   *selection // replaces these three fields and liftsFloors in the first call

	liftsFloors bool // as in limits
	listsNodes  bool // WithNodes(nodes...), which depends on the fleet

	byService   bool // WithService("web"), which a floor also implies
	byServiceID bool // options has WithServiceIDRegexp
	byName      bool // it has WithNodes
	noDiscovery bool
}

const mistypedName = "wbe-4"

var firstStage = []string{"web-1", "web-2"}

var heldNodes = selection{
	nodes:       firstStage,
	options:     options{consulexec.WithNodes(firstStage...)},
	liftsFloors: true,
}

var selections = map[string]selection{
	"service": {byService: true},
	"regexp":  {nodes: largeProduction, options: options{consulexec.WithNodeRegexp("^web")}},
	"filter":  {nodes: largeProduction, options: options{consulexec.WithFilter(`Meta.env == "prod"`)}},

	"tag":            {tag: "prod", byService: true},
	"tags in stages": {first: &selection{tag: "prod"}, tag: "test", byService: true},
	"service ID": {
		tag:         "prod",
		options:     options{consulexec.WithServiceIDRegexp("^web")},
		byServiceID: true,
	},

	"names": {nodes: production, options: options{consulexec.WithNodes(production...)}, byName: true},
	"names in stages": {
		first:   &selection{nodes: firstStage, options: options{consulexec.WithNodes(firstStage...)}},
		nodes:   production,
		options: options{consulexec.WithNodes(production...)},
		byName:  true,
	},
	"names out of order": {
		nodes:      []string{"web-6", "web-3", "web-5", "web-1", "web-2", "web-9", "web-8", "web-7", "web-4"},
		listsNodes: true,
		byName:     true,
	},
	"held nodes first":            {first: &heldNodes, options: options{consulexec.WithNodeRegexp(".")}},
	"held nodes without selector": {first: &heldNodes},
	"names with a typo": {
		nodes:   []string{"web-1", "web-2", "web-3", mistypedName},
		options: options{consulexec.WithNodes("web-1", "web-2", "web-3", mistypedName)},
		byName:  true,
	},
	"names without discovery": {
		nodes:       production,
		options:     options{consulexec.WithNodes(commonNodes...), consulexec.WithNodeRegexp("^web")},
		byName:      true,
		noDiscovery: true,
	},
	"no discovery": {
		nodes:       largeProduction,
		options:     options{consulexec.WithNodeRegexp("^web")},
		noDiscovery: true,
	},
}

// of returns the selection that has the options and the nodes of a call.
func (s selection) of(c *call) selection {
	if c.number == 1 && s.first != nil {
		return *s.first
	}
	return s
}

// isSameIn reports whether two calls of a run have the same selectors.
func (s selection) isSameIn(a, b *call) bool {
	return s.first == nil || (a.number == 1) == (b.number == 1)
}

// hasStagesByTag reports whether the first call selects by another tag than the later ones.
func (s selection) hasStagesByTag() bool { return s.first != nil && s.first.tag != "" }

// knowsNodes reports whether a run knows which nodes to expect.
func (s selection) knowsNodes() bool { return s.byName || !s.noDiscovery }

// An exclusion is a further option, which keeps the command from some of the selected nodes.
type exclusion struct {
	option   consulexec.Option
	nodes    []string
	service  string // its nodes in a mixed fleet are excluded too
	noReplay bool   // it only keeps them from sending their output again

	isSelector bool // it says which nodes to take, rather than which to leave out
}

var exclusions = map[string]exclusion{
	"servers": {nodes: []string{"web-4"}, service: servers, option: consulexec.WithoutServers()},
	"name":    {nodes: []string{"web-3"}, option: consulexec.WithoutNodes("web-3")},
	"regexp":  {nodes: []string{"web-3"}, option: consulexec.WithNodeRegexp("[^3]$"), isSelector: true},
	"filter":  {nodes: []string{"web-3"}, option: consulexec.WithFilter(`Node != "web-3"`), isSelector: true},
}

// laterOptions are added by the calls after the first.
var laterOptions = map[string]exclusion{
	"without web-2":  {nodes: []string{"web-2"}, option: consulexec.WithoutNodes("web-2")},
	"without replay": {option: consulexec.WithoutReplay(), noReplay: true},
}

// limits has the values of the options that hold nodes back. Zero means that an option is not given.
type limits struct {
	batches     []string
	concurrency int
	maxNodes    int
	maxFailures int
	floor       string // WithMinAvailable, which comes with WithService and WithMinHealthyTime
	allServices bool   // WithMinHealthyTime without WithService
	liftsFloors bool   // WithMinAvailable("0") without WithService
	gate        *gate
	extraNodes  int // further nodes like "stage"; polls for health work differently from 100 on
}

// A gate takes some seconds to approve a batch.
type gate struct {
	refuses string // the batch with this node
	drains  bool   // it puts the services on the nodes into maintenance, which their command ends
}

var limitRows = map[string]limits{
	"one at a time":       {concurrency: 1},
	"two until a failure": {concurrency: 2, maxFailures: 1},
	"two nodes":           {maxNodes: 2},
	"three nodes in turn": {maxNodes: 3, concurrency: 1},
	"gate":                {gate: &gate{}},
	"batches":             {batches: []string{"1"}},
	"growing batches":     {batches: []string{"25%", "50%"}, maxFailures: 2},
	"gate that refuses":   {batches: []string{"1", "2"}, concurrency: 1, gate: &gate{refuses: "web-4"}},

	"health":              {batches: []string{"1"}, floor: "1"},
	"health and gate":     {batches: []string{"1", "2"}, floor: "0", gate: &gate{}},
	"floor":               {batches: []string{"1", "100%"}, floor: "3", maxFailures: 2},
	"tight floor":         {batches: []string{"1"}, floor: "4"},
	"floor in percent":    {batches: []string{"100%"}, floor: "70%", maxFailures: 3},
	"floor and draining":  {batches: []string{"2"}, floor: "4", maxFailures: 3, gate: &gate{drains: true}},
	"floor of many nodes": {batches: []string{"2"}, floor: "104", extraNodes: 100},

	"all services": {batches: []string{"1", "100%"}, allServices: true},
	"all services and draining": {
		batches: []string{"2"}, allServices: true, maxFailures: 2, gate: &gate{drains: true},
	},
	"all services in turn":        {batches: []string{"1"}, allServices: true},
	"all services of many nodes":  {batches: []string{"1", "100%"}, allServices: true, extraNodes: 100},
	"all services by three":       {batches: []string{"3"}, allServices: true, maxFailures: 3},
	"all services by most":        {batches: []string{"80%"}, allServices: true},
	"all services at once":        {batches: []string{"100%"}, allServices: true},
	"all services without floors": {batches: []string{"1", "60%"}, allServices: true, liftsFloors: true},
}

// floors has values that replace the floor of a row of limitRows.
var floors = map[string]string{"0": "0", "1": "1", "2": "2", "25%": "25%", "50%": "50%", "60%": "60%"}

func (l limits) waitsForService() bool { return l.floor != "" }
func (l limits) waitsForHealth() bool  { return l.waitsForService() || l.allServices }

// takesAllAtOnce reports whether 100% is the only size of the batches.
func (l limits) takesAllAtOnce() bool { return len(l.batches) == 1 && l.batches[0] == "100%" }

// failureLimit returns the limit that applies, or 0 if there is none.
func (l limits) failureLimit() int {
	if l.batches != nil {
		return cmp.Or(l.maxFailures, 1)
	}
	return l.maxFailures
}

// An extra is any other option. If it changes no promise, its row needs only the first two fields.
type extra struct {
	option     consulexec.Option
	usesRunner bool // the package comment of consulexec lists the option as one that needs the runner

	minNodes   int
	maxOutput  int
	timeout    time.Duration
	datacenter string
	prefix     string

	// These describe the checks of the service, which otherwise have no interval.
	checks      *exectest.Fault
	healthyTime time.Duration // that they need to show a failure
	refusesWait bool          // they cannot protect a new run
}

var extras = map[string]extra{
	"stderr":      {option: consulexec.WithStderr(), usesRunner: true},
	"live output": {option: consulexec.WithLiveOutput(), usesRunner: true},
	"max output":  {option: consulexec.WithMaxOutput(20), usesRunner: true, maxOutput: 20},

	"timeout": {option: consulexec.WithCommandTimeout(time.Minute), usesRunner: true, timeout: time.Minute},

	"short deadline": {option: consulexec.WithHealthyDeadline(time.Second)},
	"ack timeout":    {option: consulexec.WithAckTimeout(3 * time.Second)},
	"min nodes":      {option: consulexec.WithMinNodes(3), minNodes: 3},
	"datacenter":     {datacenter: "dc2"},
	"prefix":         {prefix: "ops/exec"},

	"slow checks":      {checks: &slowChecks, healthyTime: 12 * time.Second},
	"very slow checks": {checks: &verySlowChecks, refusesWait: true},
	"no checks":        {checks: &noChecks, refusesWait: true},
}

var (
	slowChecks     = testutil.ChecksEvery(time.Second) // and with a timeout of 10 s
	verySlowChecks = testutil.ChecksEvery(time.Hour)
	noChecks       = testutil.WithoutChecks()
)

// healthyTimeOf returns how long a node must stay healthy after the command of a release.
func (tr trial) healthyTimeOf(release string) time.Duration {
	if release == rollback {
		return minHealthyTime
	}
	return max(minHealthyTime, tr.extra.healthyTime)
}

func (tr trial) hasServiceChecks() bool { return tr.extra.checks != &noChecks }
func (tr trial) isWaitRefused() bool    { return tr.limits.waitsForService() && tr.extra.refusesWait }

// coversWholeService reports whether the deploys wait for health, and select by the service alone.
func (tr trial) coversWholeService() bool {
	hasOtherSelector := tr.selection.nodes != nil || tr.selection.tag != "" || tr.exclusion.option != nil
	return tr.limits.waitsForService() && !hasOtherSelector
}

func (tr trial) hasRecovery() bool { return tr.workload.hasRecovery || tr.workload.hasID }
func (tr trial) hasService() bool  { return tr.selection.byService || tr.limits.waitsForService() }
func (tr trial) prefix() string    { return cmp.Or(tr.extra.prefix, "_rexec") }

func (tr trial) usesRunner() bool {
	return tr.hasRecovery() || tr.workload.killsOnCancel || tr.extra.usesRunner
}

// lastDeploy returns the ID that a rollback names.
func (tr trial) lastDeploy() string {
	if tr.workload.hasGroup {
		return nextRelease
	}
	return firstRelease
}

// sizesOf returns the sizes of a call's batches.
func (tr trial) sizesOf(c *call) []string {
	if c.release == rollback && tr.rollsBackAtOnce {
		return []string{"100%"}
	}
	return tr.limits.batches
}

// liftsFloors reports whether a call has WithMinAvailable("0") without a service.
func (tr trial) liftsFloors(c *call) bool {
	return tr.limits.liftsFloors || tr.selection.of(c).liftsFloors
}

// hasFloors reports whether each service has a floor in a call.
func (tr trial) hasFloors(c *call) bool { return tr.limits.allServices && !tr.liftsFloors(c) }

// hasNames reports whether a call has WithNodes. Each such list is short enough to be an order.
func (tr trial) hasNames(c *call) bool {
	namesFirstNodes := c.number == 1 && tr.selection.first != nil && tr.selection.first.nodes != nil
	return c.release != rollback && (tr.selection.byName || namesFirstNodes)
}

// dropsNamesWithoutSelector reports whether a call omits the names with which the first call has lifted the
// floors, and has no selector in their place.
func (tr trial) dropsNamesWithoutSelector(c *call) bool {
	followsHeldNodes := tr.selection.first == &heldNodes && c.release == firstRelease && c.number > 1
	return followsHeldNodes && tr.selection.options == nil && !tr.exclusion.isSelector
}

// matchedBy returns the nodes that a call's selection matches, whatever other options exclude.
func (tr trial) matchedBy(c *call) []string {
	if c.release == rollback && tr.selection.hasStagesByTag() {
		return tr.taggedWith(tr.selection.first.tag, tr.selection.tag)
	}
	if tag := tr.selection.of(c).tag; tag != "" {
		return tr.taggedWith(tag)
	}

	existing := tr.nodes()
	nodes := tr.selection.of(c).nodes
	if nodes == nil {
		return existing
	}
	return where(nodes, func(node string) bool {
		return node == mistypedName || slices.Contains(existing, node)
	})
}

// selectedBy returns the nodes that a call's options match if nothing is wrong with them.
func (tr trial) selectedBy(c *call) []string {
	return slices.DeleteFunc(tr.matchedBy(c), func(node string) bool {
		lacksService := node == "db" && tr.hasService()
		isExcluded := slices.Contains(tr.exclusion.nodes, node) || tr.provides(node, tr.exclusion.service)
		return lacksService || isExcluded || tr.writesOff(c, node)
	})
}

// writesOff reports whether a call excludes a node that earlier calls have selected.
func (tr trial) writesOff(c *call, node string) bool {
	return c.function == runFunction && c.number > 1 && slices.Contains(tr.later.nodes, node)
}

type gateFunc = func(ctx context.Context, next []string, soFar *consulexec.Result) error

func approveAll(context.Context, []string, *consulexec.Result) error { return nil }

// An optionList collects the options that apply.
type optionList options

func (l *optionList) addIf(applies bool, opts ...consulexec.Option) {
	if applies {
		*l = append(*l, opts...)
	}
}

// safeguardsOf returns those options of a Run that later calls with its ID must not leave out.
func (tr trial) safeguardsOf(c *call, gate gateFunc) options {
	l := tr.limits
	tag := tr.selection.of(c).tag

	var list optionList
	list.addIf(c.release != rollback, tr.selection.of(c).options...)
	list.addIf(c.release != rollback && tag != "", consulexec.WithTagRegexp("^"+tag+"$"))
	list.addIf(c.release != rollback && tr.selection.listsNodes, consulexec.WithNodes(tr.matchedBy(c)...))
	list.addIf(tr.hasService(), consulexec.WithService("web"))
	list.addIf(tr.exclusion.option != nil, tr.exclusion.option)
	list.addIf(l.batches != nil, consulexec.WithBatches(tr.sizesOf(c)...))
	list.addIf(l.concurrency > 0, consulexec.WithConcurrency(l.concurrency))
	list.addIf(l.maxNodes > 0, consulexec.WithMaxNodes(l.maxNodes))
	list.addIf(l.waitsForService(), consulexec.WithMinAvailable(l.floor))
	list.addIf(l.gate != nil, consulexec.WithGate(gate))
	return list
}

// optionsOf returns the options of a Run, except for those of its connection.
func (tr trial) optionsOf(c *call, gate gateFunc) options {
	list := optionList(tr.safeguardsOf(c, gate))
	if c.dropsSafeguard > 0 {
		list = slices.Delete(list, c.dropsSafeguard-1, c.dropsSafeguard)
	}

	list.addIf(tr.workload.hasID, consulexec.WithID(c.release, idTTL))
	list.addIf(tr.workload.hasGroup, consulexec.WithDeployGroup("deploys"))
	list.addIf(tr.workload.killsOnCancel, consulexec.WithKillOnCancel())
	list.addIf(tr.hasRecovery(), consulexec.WithRecovery(recovery))
	list.addIf(c.release == rollback, consulexec.WithRollbackOf(tr.lastDeploy()))
	list.addIf(c.release != rollback && tr.selection.noDiscovery, consulexec.WithoutDiscovery())
	list.addIf(c.number > 1 && tr.later.option != nil, tr.later.option)
	list.addIf(tr.limits.maxFailures > 0, consulexec.WithMaxFailures(tr.limits.maxFailures))
	list.addIf(tr.limits.waitsForHealth(), consulexec.WithMinHealthyTime(minHealthyTime))
	list.addIf(tr.limits.waitsForHealth(), consulexec.WithHealthyDeadline(healthyDeadline))
	list.addIf(tr.liftsFloors(c), consulexec.WithMinAvailable("0"))
	list.addIf(tr.withoutDown, consulexec.WithoutDown())
	list.addIf(tr.extra.option != nil, tr.extra.option)
	return append(list, consulexec.WithHeartbeat(heartbeat))
}
