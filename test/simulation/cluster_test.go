package simulation

import (
	"context"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
)

// The callers talk to the agent of db. All other nodes have two instances of the service web, and web-4 is
// the Consul server. A fleet adds services or tags, and the further nodes of largeProduction.
var (
	production  = []string{"web-1", "web-2", "web-3", "web-4"}
	webNodes    = append([]string{"stage"}, production...)
	commonNodes = append([]string{"db"}, webNodes...)

	largeProduction = slices.Concat(production, []string{"web-5", "web-6", "web-7", "web-8", "web-9"})
)

const (
	gossipTime = 100 * time.Millisecond // from an event to its node
	checkLag   = 4 * time.Second        // from a crash until the check fails
	slowTime   = 80 * time.Second       // of a slow command
)

// A cluster plays a trial, and records its history.
type cluster struct {
	t      *testing.T
	trial  trial
	server *exectest.Server
	began  time.Time

	// These are drawn before the first call, so that the order of goroutines does not change them.
	hooks         []hook
	commandTimes  map[string]time.Duration // by node
	randomRequest int                      // the number of a request within its call

	numFaultsToCome atomic.Int32

	mu         sync.Mutex // guards the fields below
	history    *history
	jobs       map[string]*job        // by key
	registered map[string]problemKind // the registrationProblems that each node's instances show
}

// A hook waits for a moment.
type hook struct {
	at moment
	do func()
}

// play plays the trial of an empty history.
func play(t *testing.T, h *history) {
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(uint64(crc32.ChecksumIEEE([]byte(h.name))), 0))
		c := newCluster(t, h, random)
		defer c.server.Close()

		c.trial.fleet.damage(c)
		if c.trial.condition != nil {
			c.trial.condition(c)
		}
		c.scheduleFault(random, c.trial.faultAt, c.trial.fault)
		c.scheduleFault(random, c.trial.secondFaultAt, c.trial.secondFault)
		c.playWorkload(random)

		// Late requests arrive, commands end, and the sessions of crashed callers expire.
		time.Sleep(2 * time.Minute)
		c.readStatus(firstRelease, nil)

		c.mu.Lock()
		defer c.mu.Unlock()
		h.leftovers = c.leftovers()
		if c.numFaultsToCome.Load() > 0 {
			c.log("the moment of a fault has not come")
			if c.trial.isCorner {
				t.Error("this corner no longer reaches its fault")
			}
		}
	})
}

func newCluster(t *testing.T, h *history, random *rand.Rand) *cluster {
	c := &cluster{
		t:             t,
		trial:         h.trial,
		began:         time.Now(),
		commandTimes:  make(map[string]time.Duration),
		randomRequest: 1 + random.IntN(60),
		history:       h,
		jobs:          make(map[string]*job),
		registered:    make(map[string]problemKind),
	}

	var nodes []exectest.Option
	for _, name := range c.trial.nodes() {
		nodes = append(nodes, c.newNode(name))
		c.commandTimes[name] = 3*time.Second + upTo(random, time.Second)
	}
	for i := range c.trial.limits.extraNodes {
		nodes = append(nodes, c.newNode(extraNode(i)))
	}
	if dc := c.trial.extra.datacenter; dc != "" {
		nodes = []exectest.Option{c.newNode("web-in-dc1"), exectest.Datacenter(dc, nodes...)}
	}

	c.server = exectest.NewServer(nodes...)
	c.server.Fault(exectest.Fault{Do: c.serve})
	if checks := c.trial.extra.checks; checks != nil {
		c.server.Fault(*checks)
	}
	return c
}

func extraNode(i int) string { return fmt.Sprint("stage-", i) }

func (c *cluster) newNode(name string) exectest.Option {
	opts := []exectest.NodeOption{
		exectest.Run(c.execute),
		exectest.AckAfter(gossipTime),
		exectest.WithMeta(map[string]string{"env": environmentOf(name)}),
	}
	opts = append(opts, c.instancesOf(name, 0)...)

	if name == c.trial.agent.nodeName() && c.trial.agent.option != nil {
		opts = append(opts, c.trial.agent.option)
	}
	if c.trial.provides(name, servers) {
		opts = append(opts, exectest.ConsulServer())
	}
	return exectest.Node(name, opts...)
}

func environmentOf(node string) string {
	if strings.HasPrefix(node, "web") {
		return "prod"
	}
	return "test"
}

// instancesOf returns the instances of a node that has these problems. Their IDs are in mixed case.
func (c *cluster) instancesOf(node string, problems problemKind) []exectest.NodeOption {
	var tags []string
	if problems&tagMissing == 0 {
		tags = c.trial.tagsOf(node)
	}

	var instances []exectest.NodeOption
	for _, service := range c.registeredOn(node, problems) {
		instances = append(instances, exectest.WithServiceInstance(service+"-A", service, tags...))
		if service == "web" && problems&instanceMissing == 0 {
			instances = append(instances, exectest.WithServiceInstance("web-B", service, tags...))
		}
	}
	return instances
}

// registeredOn returns the services that the agent of a node with these problems has.
func (c *cluster) registeredOn(node string, problems problemKind) []string {
	return where(c.trial.servicesOf(node), func(service string) bool {
		isMissing := service == "web" && problems&serviceMissing != 0
		return service != servers && !isMissing
	})
}

func upTo(random *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(random.Float64() * float64(limit))
}

func (c *cluster) now() instant { return time.Since(c.began) }

// log adds a line to the history. The caller holds c.mu.
func (c *cluster) log(format string, args ...any) {
	line := fmt.Sprintf("%8.2fs  %s", c.now().Seconds(), fmt.Sprintf(format, args...))
	c.history.lines = append(c.history.lines, line)
}

// schedule has do called once, at a moment.
func (c *cluster) schedule(random *rand.Rand, at moment, do func()) {
	delay := upTo(random, at.within)
	c.hooks = append(c.hooks, hook{at: at, do: sync.OnceFunc(func() { after(delay, do) })})
}

// scheduleFault is schedule for a fault. That is nil for the zero moment.
func (c *cluster) scheduleFault(random *rand.Rand, at moment, f fault) {
	if f != nil {
		c.numFaultsToCome.Add(1)
	}
	c.schedule(random, at, func() {
		c.numFaultsToCome.Add(-1)
		f(c)
	})
}

// after calls do at once if there is no delay, and otherwise in the background.
func after(delay time.Duration, do func()) {
	if delay == 0 {
		do()
		return
	}
	time.AfterFunc(delay, do)
}

// reach says that a trigger occurs, for these nodes if it has any.
func (c *cluster) reach(trigger trigger, nodes ...string) {
	for _, h := range c.hooks {
		if h.at.trigger == trigger && (h.at.node == "" || slices.Contains(nodes, h.at.node)) {
			h.do()
		}
	}
}

// leftovers returns all sessions and keys, except for the records of IDs.
func (c *cluster) leftovers() []string {
	keys := slices.DeleteFunc(c.server.Keys(""), func(key string) bool {
		return c.trial.workload.hasID && strings.HasPrefix(key, c.trial.prefix()+"/ids/")
	})
	return append(keys, c.server.Sessions()...)
}

// execute is the command of all nodes. It prints a line at its start, and one at its end or after SIGTERM.
func (c *cluster) execute(ctx context.Context, j *exectest.Job) int {
	var effect effect
	takes := c.commandTimes[j.Node]
	if j.Command == firstRelease && c.trial.effect.hits(j.Node) {
		effect = c.trial.effect
	}
	if j.Command == firstRelease && j.Node == "web-2" && (c.trial.isSlow || c.trial.workload.isSlow) {
		takes += slowTime
	}
	firstLine := fmt.Sprintln(j.Node, "installs", j.Command, strings.Repeat("x", effect.padding))
	lastLine := fmt.Sprintln(j.Node, "is done", strings.Repeat("y", effect.padding))

	e := c.recordStart(j, firstLine+lastLine)
	c.reach(commandStarts, j.Node)
	io.WriteString(j.Output, firstLine)
	wasKilled := !consul.Sleep(ctx, takes)
	io.WriteString(j.Output, lastLine)
	c.recordEnd(e, effect.exitCode, wasKilled)

	c.endProblems(j.Node, drained)
	if !wasKilled {
		c.endProblems(j.Node, diskFull)
	}
	if !wasKilled && c.trial.fleet.isRepaired {
		c.endProblems(j.Node, deadService)
	}
	if !wasKilled && j.Command != firstRelease {
		c.endProblems(j.Node, serviceProblems)
	}
	if !wasKilled && effect.causes != 0 {
		after(effect.after, func() { c.breakNode(j.Node, effect.causes) })
	}
	c.reach(commandEnds, j.Node)
	return effect.exitCode
}

func (c *cluster) recordStart(j *exectest.Job, output string) *execution {
	c.mu.Lock()
	defer c.mu.Unlock()

	sent := c.jobs[jobKey(j.Prefix, j.Session)]
	if sent == nil {
		c.t.Errorf("%s starts a job that no call has written", j.Node)
		sent = &job{call: c.history.latestCall()}
	}

	e := &execution{
		period:  period{from: c.now(), until: never},
		job:     *sent,
		node:    j.Node,
		release: j.Command,
		output:  output,
		silence: j.Silence,
	}
	c.history.executions = append(c.history.executions, e)
	c.log("%s starts %s for call %d", e.node, e.release, e.call.number)
	return e
}

func (c *cluster) recordEnd(e *execution, exitCode int, wasKilled bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	e.until = c.now()
	e.exitCode = exitCode
	e.wasKilled = wasKilled
	if wasKilled {
		c.log("%v is killed", e)
	} else {
		c.log("%v exits with %d", e, exitCode)
	}
}

// onNodes returns the fault that gives nodes a problem for some time.
func onNodes(kind problemKind, lasts time.Duration, nodes ...string) fault {
	return func(c *cluster) {
		for _, node := range nodes {
			c.beginProblem(problem{node: node, kind: kind}, lasts)
		}
	}
}

// breakNode gives a node the problem of a bad release.
func (c *cluster) breakNode(node string, kind problemKind) {
	c.beginProblem(problem{node: node, kind: kind, isFromRelease: true}, permanently)
}

func (c *cluster) beginProblem(p problem, lasts time.Duration) {
	node, kind := p.node, p.kind
	p.period = between(c.now(), c.now()+lasts)

	c.mu.Lock()
	c.history.problems = append(c.history.problems, &p)
	c.log("%s %s%s%s", node, problemTexts[kind], p.service, describeLength(lasts))
	executions := slices.Clone(c.history.executions)
	c.mu.Unlock()

	// These happen once. publish has the problems that last.
	switch kind {
	case poweredOff:
		c.server.KillControlGroup(node)
	case wiped:
		c.server.RebootWithoutState(node)
	case unreported:
		for _, e := range executions {
			if e.node == node {
				e.silence()
			}
		}
	case serviceCrashed:
		time.AfterFunc(checkLag, func() { c.noticeCrash(node) })
	}

	c.publish(node)
	time.AfterFunc(lasts, func() { c.publish(node) })
}

// noticeCrash lets the check of a crashed service fail, unless that has been repaired.
func (c *cluster) noticeCrash(node string) {
	c.mu.Lock()
	isCrashed := c.history.problemsAt(node, c.now())&serviceCrashed != 0
	c.mu.Unlock()

	if isCrashed {
		c.breakNode(node, critical)
	}
}

func describeLength(lasts time.Duration) string {
	if lasts == instantly || lasts == permanently {
		return ""
	}
	return fmt.Sprint(" for ", lasts)
}

// endProblems ends those of a node's problems that are of these kinds.
func (c *cluster) endProblems(node string, kinds problemKind) {
	hasChanged := false
	c.mu.Lock()
	for _, p := range c.history.problems {
		if p.node == node && p.kind&kinds != 0 && p.contains(c.now()) {
			p.until = c.now()
			hasChanged = true
		}
	}
	c.mu.Unlock()

	if hasChanged {
		c.publish(node)
	}
}

// publish makes the agent, the services and the checks of a node agree with its current problems.
func (c *cluster) publish(node string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	problems := c.history.problemsAt(node, c.now())
	has := func(kinds problemKind) bool { return problems&kinds != 0 }

	switch {
	case has(left):
		c.server.Leave(node)
	case has(unreachable):
		if c.history.problemsAt(node, justBefore(c.now()))&left != 0 {
			c.server.StartAgent(node) // to get back into the catalog
		}
		c.server.KillAgent(node)
	default:
		c.server.StartAgent(node)
	}

	if has(diskFull) {
		c.server.SetHealth(node, "", api.HealthCritical)
	} else if !has(inMaintenance) {
		c.server.SetHealth(node, "", api.HealthPassing)
	}
	if has(inMaintenance) {
		c.server.SetHealth(node, "", api.HealthMaint)
	}

	if shown := problems & registrationProblems; shown != c.registered[node] {
		c.registered[node] = shown
		c.server.SetServices(node, c.instancesOf(node, problems)...)
	}

	for _, service := range c.registeredOn(node, problems) {
		isWeb := service == "web"
		isDead := has(deadService) && slices.Contains(c.trial.fleet.dead[node], service)
		switch {
		case isDead, isWeb && has(critical):
			c.server.SetHealth(node, service, api.HealthCritical)
		case isWeb && has(warning):
			c.server.SetHealth(node, service, api.HealthWarning)
		default:
			c.server.SetHealth(node, service, api.HealthPassing)
		}
		if has(drained) || isWeb && has(serviceInMaintenance) {
			c.server.SetHealth(node, service, api.HealthMaint)
		}
	}
}
