package scenarios

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// A deployment is like a sequence, but its command changes the health of the service web, and may run on a
// node again under another ID.
type deployment struct {
	name    string
	size    int     // of the fleet, whose nodes all begin with one passing instance
	options options // of all calls that have none of their own
	calls   []deployCall
}

// A deployCall is one call of a deployment. It has withID, unless its options have another ID. If all goes
// well, it also checks that Plan has foreseen its batches, or its halt at the floor.
type deployCall struct {
	given   changes        // made first
	before  func(*cluster) // called next; may be nil
	options options

	release changes   // what the command does; it repairs any other node
	failsOn string    // the nodes on which it then exits with 1, as in "n01 n02"
	later   timeline  // what happens during the call
	atGate  []changes // if not nil, a gate makes these before its first approvals

	wantBatches string        // such as "n01 | n02 n03"; the call must start just these nodes
	wantErr     string        // a part of the error's text; without this and wantErrIs, the call must succeed
	wantErrIs   []error       // all sentinels that errors.Is must find
	wantStates  string        // not checked if empty, like the rest
	wantSteps   string        // as healthLog spells them
	wantStatus  string        // of runID, as for checkStatus
	wantTook    time.Duration // or up to 5 s more
}

// The sentinels of a halt.
var (
	haltedByFailures = []error{consulexec.ErrHalted}
	haltedAtFloor    = []error{consulexec.ErrHalted, consulexec.ErrMinAvailable}
)

// webInBatches is checkedWeb with these batches, as in "1,100%".
func webInBatches(sizes string, more ...consulexec.Option) options {
	return append(checkedWeb(consulexec.WithBatches(strings.Split(sizes, ",")...)), more...)
}

// A change is something that happens to a node.
type change func(c *cluster, name string)

// changes has a change for some nodes. A key may have several names, as in "n01 n02".
type changes map[string]change

func (all changes) apply(c *cluster) {
	for names, do := range all {
		for name := range strings.FieldsSeq(names) {
			do(c, name)
		}
	}
}

// A timeline has changes by the time since the start of a call.
type timeline map[time.Duration]changes

// afterCanary is a time in the first wait for health.
const afterCanary = 3 * time.Second

// Common changes.
var (
	webPasses      = becomes("web", api.HealthPassing)
	webWarns       = becomes("web", api.HealthWarning)
	webBreaks      = becomes("web", api.HealthCritical)
	webDrains      = becomes("web", api.HealthMaint)
	webRegisters   = registers("web")
	webDeregisters = registers()
	nodeWarns      = becomes("", api.HealthWarning)
	nodeBreaks     = becomes("", api.HealthCritical)
	nodeDrains     = becomes("", api.HealthMaint)
	nodeLeaves     = (*cluster).Leave
	agentDies      = (*cluster).KillAgent
	agentStarts    = (*cluster).StartAgent
	nothingChanges = inTurn()
)

// becomes sets the health of an instance, or of the node if id is empty.
func becomes(id, status string) change {
	return func(c *cluster, name string) { c.SetHealth(name, id, status) }
}

// registers replaces the services of a node by passing instances of web.
func registers(ids ...string) change {
	var instances []exectest.NodeOption
	for _, id := range ids {
		instances = append(instances, exectest.WithServiceInstance(id, "web"))
	}
	return provides(instances...)
}

// provides replaces the services of a node.
func provides(services ...exectest.NodeOption) change {
	return func(c *cluster, name string) { c.SetServices(name, services...) }
}

func inTurn(steps ...change) change {
	return func(c *cluster, name string) {
		for _, do := range steps {
			do(c, name)
		}
	}
}

// repairNode makes a node and its instances pass. If it has none, it gets one.
func repairNode(c *cluster, name string) {
	instances, _, err := c.Client().Catalog().Service("web", "", nil)
	checkNoError(c.t, err)

	isOnNode := func(instance *api.CatalogService) bool { return instance.Node == name }
	if !slices.ContainsFunc(instances, isOnNode) {
		webRegisters(c, name)
	}
	c.SetHealth(name, "", api.HealthPassing)
	webPasses(c, name)
}

// runDeployments runs each deployment as a parallel subtest, on a cluster of its own.
func runDeployments(t *testing.T, deployments []deployment) {
	t.Helper()
	for _, d := range deployments {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			withWeb(t, d.size, func(t *testing.T, c *webCluster) {
				for i, call := range d.calls {
					if call.options == nil {
						call.options = d.options
					}
					c.deploy(call)
					if t.Failed() {
						t.Fatalf("that was call %d of %d", i+1, len(d.calls))
					}
				}
			})
		})
	}
}

// A webCluster is a fleet whose command does what the last deployCall says.
type webCluster struct {
	*cluster

	mu      sync.Mutex // guards the fields below
	call    deployCall
	started []string // since that call has begun
}

// withWeb is withCluster for a webCluster.
func withWeb(t *testing.T, size int, test func(*testing.T, *webCluster)) {
	t.Helper()
	web := new(webCluster)
	nodes := webFleet(size)
	for i := range size {
		nodes[i+1].command = web.command
	}

	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		web.cluster = c
		test(t, web)
	})
}

func (c *webCluster) command(_ context.Context, j *exectest.Job) int {
	c.mu.Lock()
	call := c.call
	c.started = append(c.started, j.Node)
	c.mu.Unlock()

	effect := repairNode
	for names, do := range call.release {
		if strings.Contains(names, j.Node) {
			effect = do
		}
	}
	effect(c.cluster, j.Node)

	if strings.Contains(call.failsOn, j.Node) {
		return 1
	}
	return 0
}

// prepare sets the stage for a call.
func (c *webCluster) prepare(call deployCall) {
	call.given.apply(c.cluster)
	if call.before != nil {
		call.before(c.cluster)
	}
	for delay, all := range call.later {
		time.AfterFunc(delay, func() { all.apply(c.cluster) })
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.call = call
	c.started = nil
}

// deploy makes a call, and checks it.
func (c *webCluster) deploy(call deployCall) *consulexec.Result {
	c.t.Helper()
	c.prepare(call)

	var log healthLog
	var batches [][]string
	onBatch := testutil.OnBatch(func(_ int, nodes []string) { batches = append(batches, nodes) })
	opts := slices.Concat(withRunToken(withID, log.onEvent(), onBatch), call.options)
	if call.atGate != nil {
		opts = append(opts, c.changingGate(&log, call.atGate))
	}

	plan, planErr := c.plan(opts...)
	result, _ := c.newRecorder().Loop(c.t.Context(), "x", nil, opts...)

	checkText(c.t, "the list of batches", spellBatches(batches), call.wantBatches)
	c.checkNewStarts(slices.Concat(batches...))
	c.checkDeployResult(call, result)
	if call.wantSteps != "" {
		log.check(c.t, call.wantSteps)
	}

	hasSurprises := call.release != nil || call.failsOn != "" || call.later != nil || call.atGate != nil
	if hasSurprises || unhealthyIn(result.Err()) != nil {
		return result
	}
	checkAtFloor(c.t, "Plan", planErr, errors.Is(result.Err(), consulexec.ErrMinAvailable))
	if result.Err() == nil {
		checkNoError(c.t, planErr)
	}
	if planErr == nil {
		checkText(c.t, "Plan.Batches", spellBatches(plan.Batches), call.wantBatches)
	}
	return result
}

// changingGate returns a gate that approves. Each time, it first makes the next changes.
func (c *webCluster) changingGate(log *healthLog, remaining []changes) consulexec.Option {
	return gateThat(func(next []string) {
		*log = append(*log, "gate "+strings.Join(next, " "))
		if len(remaining) > 0 {
			remaining[0].apply(c.cluster)
			remaining = remaining[1:]
		}
	})
}

// checkNewStarts checks that the last call has started the command once on each of these nodes, and on no
// other.
func (c *webCluster) checkNewStarts(want []string) {
	c.t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()

	slices.Sort(c.started)
	slices.Sort(want)
	checkText(c.t, "the list of started nodes", fmt.Sprint(c.started), fmt.Sprint(want))
}

func (c *webCluster) checkDeployResult(call deployCall, result *consulexec.Result) {
	c.t.Helper()
	checkErrorIs(c.t, result.Err(), call.wantErrIs...)
	if call.wantErrIs == nil || call.wantErr != "" {
		checkErrorText(c.t, result.Err(), call.wantErr)
	}

	isAtFloor := slices.Contains(call.wantErrIs, consulexec.ErrMinAvailable)
	checkAtFloor(c.t, "the run", result.Err(), isAtFloor)
	if isAtFloor {
		checkFlag(c.t, "Done", result.Done, true)
		checkFlag(c.t, "Retryable", result.Retryable, true)
	}

	if call.wantStates != "" {
		checkStates(c.t, result, call.wantStates)
	}
	if call.wantStatus != "" {
		c.checkStatus(call.wantStatus)
	}
	if call.wantTook > 0 {
		checkTookAbout(c.t, result, call.wantTook)
	}
}

// checkTookAbout checks that a call has taken want, or up to 5 s more.
func checkTookAbout(t *testing.T, result *consulexec.Result, want time.Duration) {
	t.Helper()
	if took := result.Ended.Sub(result.Started); took < want || took > want+5*time.Second {
		t.Errorf("the call has taken %v, want %v or a little more", took, want)
	}
}

// checkAtFloor checks whether err matches ErrMinAvailable.
func checkAtFloor(t *testing.T, what string, err error, want bool) {
	t.Helper()
	if got := errors.Is(err, consulexec.ErrMinAvailable); got != want {
		t.Errorf("%s has ErrMinAvailable: %v, want %v; its error is: %v", what, got, want, err)
	}
}

// spellBatches returns a text like "n01 | n02 n03".
func spellBatches(batches [][]string) string {
	var texts []string
	for _, batch := range batches {
		texts = append(texts, strings.Join(batch, " "))
	}
	return strings.Join(texts, " | ")
}
