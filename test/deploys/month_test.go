package deploys

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

const (
	jobsPerMonth = 12
	numSpares    = 2 // machines that join later
)

// TestRandomMonthsOfCI runs the guide's step through ordinary months. Between the jobs, machines crash,
// break, enter maintenance, join and return, and weeks pass without a deploy. Some jobs are cancelled, and
// some releases are bad. It reads the releases from the nodes, and checks that:
//
//   - while more nodes are healthy than the floor, the first attempt of a good job is green, unless it is
//     cancelled;
//   - after a green job, all nodes that are up have its release and serve, they reach the floor, and the job
//     has named the others;
//   - no release that breaks its node is green;
//   - a rollback leaves the release of the last green job in place of all later ones, unless it fails or
//     names a node that is away. It restarts no node that does not need it.
//
// Repeat a seed with -run 'MonthsOfCI/seeds/^7$'.
func TestRandomMonthsOfCI(t *testing.T) {
	t.Parallel()
	seen := &tally{counts: make(map[string]int)}

	numSeeds := testenv.Seeds(*numHistories)
	if testenv.HasRaceDetector() {
		numSeeds = min(numSeeds, sampleSize)
	}

	t.Run("seeds", func(t *testing.T) {
		for seed := range numSeeds {
			t.Run(fmt.Sprint(seed), func(t *testing.T) {
				t.Parallel()
				random := rand.New(rand.NewPCG(seed, 1))
				withFleet(t, pick(random, 4, 5, 6)+numSpares, func(_ *testing.T, f *fleet) {
					newMonth(f, random, seen).run()
				})
			})
		}
	})

	// The checks would also hold if no job met the situations that they are for.
	t.Run("each outcome occurs", func(t *testing.T) {
		wanted := wantedOfMonths
		if testenv.HasRaceDetector() {
			wanted = wanted[:1]
		} else {
			testenv.RequireLong(t)
		}
		seen.check(t, wanted)
	})
}

var wantedOfMonths = []string{
	"job: green", "job: green without a node", "job: green without a broken node", "job: green rerun",
	"job: cancelled", "job: at the floor",
	"rollback: status 0", "rollback: status 2", "rollback: status 3", "rollback: after quiet weeks",
}

// A condition is the state of a machine, apart from its release.
type condition string

const (
	running       condition = "running"
	crashed       condition = "crashed"
	inMaintenance condition = "in maintenance"
	notInCluster  condition = "not in the cluster"
)

// A month is a fleet, its operator and its CI system. Scripts run at the same time as the test's goroutine,
// so they use only the fleet.
type month struct {
	fleet  *fleet
	random *rand.Rand
	seen   *tally

	conditions map[string]condition
	broken     string // no release starts on this machine; empty if there is none

	// changed has the nodes that an unsuccessful call has started, until a successful one does.
	changed map[string]bool

	numPipelines   int
	lastGood       string            // what the step has stored
	afterLastGreen map[string]string // the release of each node at that time
	wasQuiet       bool              // weeks have passed since the last job
}

// A release is what a pipeline deploys.
type release struct {
	name   string
	breaks []string // the nodes on which the service then does not start
}

func newMonth(f *fleet, random *rand.Rand, seen *tally) *month {
	m := &month{
		fleet:      f,
		random:     random,
		seen:       seen,
		conditions: make(map[string]condition),
		changed:    make(map[string]bool),
	}
	m.storeRelease("v0")
	for _, name := range f.names {
		m.conditions[name] = running
	}
	for _, name := range f.names[:numSpares] {
		m.conditions[name] = notInCluster
		f.Leave(name)
	}
	return m
}

func (m *month) run() {
	for range jobsPerMonth {
		for range m.random.IntN(3) {
			pick(m.random, m.crash, m.startMaintenance, m.bringBack, m.bringBack, m.breakMachine, m.idle)()
		}
		m.runPipeline(m.newRelease())

		// Otherwise most jobs would halt at the floor.
		for len(m.nodesThatAre(running)) <= m.floor() {
			m.bringBack()
		}
	}
}

// What happens between two jobs.

func (m *month) crash() {
	if name := m.change(crashed, running); name != "" {
		m.fleet.KillControlGroup(name)
	}
}

func (m *month) startMaintenance() {
	if name := m.change(inMaintenance, running); name != "" {
		m.fleet.SetHealth(name, "", api.HealthMaint)
	}
}

// bringBack repairs a machine, or adds a new one.
func (m *month) bringBack() {
	name := m.change(running, crashed, inMaintenance, notInCluster)
	if name == "" {
		return
	}

	if name == m.broken {
		m.broken = ""
	}
	m.fleet.StartAgent(name)
	m.fleet.SetHealth(name, "", api.HealthPassing)
}

// breakMachine lets a job fail on a machine, which the operator then takes out.
func (m *month) breakMachine() {
	up := m.nodesThatAre(running)
	if m.broken != "" || up == nil {
		return
	}

	m.broken = pick(m.random, up...)
	m.fleet.t.Logf("%s breaks, and enters maintenance after the next job", m.broken)
	m.fleet.SetHealth(m.broken, service, api.HealthCritical)
	m.runJob(m.newRelease(), 1, 0)

	m.conditions[m.broken] = inMaintenance
	m.fleet.SetHealth(m.broken, "", api.HealthMaint)
}

func (m *month) idle() {
	duration := pick(m.random, 9*day, 45*day)
	m.fleet.t.Logf("%v pass", duration)
	m.fleet.idle(duration)
	m.wasQuiet = true
}

// change gives a new condition to a machine that has one of the old ones. It returns "" if there is none.
func (m *month) change(to condition, from ...condition) string {
	names := m.nodesThatAre(from...)
	if names == nil {
		return ""
	}

	name := pick(m.random, names...)
	m.conditions[name] = to
	m.fleet.t.Logf("%s is %s", name, to)
	return name
}

func (m *month) nodesThatAre(conditions ...condition) []string {
	var names []string
	for _, name := range m.fleet.names {
		if slices.Contains(conditions, m.conditions[name]) {
			names = append(names, name)
		}
	}
	return names
}

// The jobs.

func (m *month) newRelease() release {
	m.numPipelines++
	r := release{name: fmt.Sprint("v", m.numPipelines)}
	if m.random.IntN(3) == 0 {
		names := m.fleet.names
		r.breaks = pick(m.random, names, names, []string{pick(m.random, names...)})
	}
	return r
}

// runPipeline runs a job, which may be cancelled, and then run again.
func (m *month) runPipeline(r release) {
	if m.random.IntN(4) > 0 {
		m.runJob(r, 1, 0)
		return
	}

	cancelAfter := time.Duration(1+m.random.IntN(15000)) * time.Millisecond
	isGreen := m.runJob(r, 1, cancelAfter)
	if !isGreen && m.random.IntN(2) == 0 {
		m.runJob(r, 2, 0)
	}
}

// runJob is examples/deploy/step.sh. It is cancelled after a time, unless that is 0.
func (m *month) runJob(r release, attempt int, cancelAfter time.Duration) (isGreen bool) {
	defer func() {
		m.wasQuiet = false
		time.Sleep(time.Minute) // the scripts of a cancelled job end
	}()

	c := m.fleet.newCaller()
	if cancelAfter > 0 {
		time.AfterFunc(cancelAfter, c.cancel)
	}
	isGood := r.breaks == nil && m.conditions[m.broken] != running
	mustBeGreen := isGood && attempt == 1 && len(m.healthyNodes()) > m.floor()

	deploy, _ := m.call(c, "deploy-"+r.name, r, withoutDown)
	status := exitStatus(deploy.wait())

	switch {
	case status == 0:
		m.checkGreenJob(deploy, r, attempt)
		m.storeRelease(r.name)
	case c.ctx.Err() != nil:
		m.seen.add("job", []string{"cancelled"})
	case mustBeGreen:
		m.fleet.t.Errorf("the good release %s has a red job", r.name)
	case status == 2:
		m.rollBack(c, r, attempt)
	default:
		m.seen.add("job", outcomesOf(deploy))
	}
	return status == 0
}

func (m *month) storeRelease(name string) {
	m.lastGood = name
	m.afterLastGreen = make(map[string]string)
	for _, node := range m.fleet.names {
		m.afterLastGreen[node] = m.fleet.releaseOf(node)
	}
}

func (m *month) rollBack(c *caller, r release, attempt int) {
	f := m.fleet
	wasChanged := maps.Clone(m.changed)

	id := fmt.Sprint("undo-", r.name, "-", attempt)
	old := release{name: m.lastGood}
	rollback, restarted := m.call(c, id, old, consulexec.WithRollbackOf("deploy-"+r.name), allAtOnce)
	status := exitStatus(rollback.wait())
	m.seen.add("rollback", outcomesOf(rollback))
	if m.wasQuiet {
		m.seen.add("rollback", []string{"after quiet weeks"})
	}

	for _, name := range restarted {
		if !wasChanged[name] && attempt == 1 { // a rerun repeats the rollback
			f.t.Errorf("%s has restarted %s, which no unsuccessful call had changed", id, name)
		}
	}
	if status != 0 {
		return
	}
	for _, name := range f.names {
		got := f.releaseOf(name)
		isAwayAndNamed := m.conditions[name] != running && rollback.warnsOf(name)
		isUntouched := got == m.afterLastGreen[name] && !wasChanged[name]
		if got != m.lastGood && !isUntouched && !isAwayAndNamed {
			f.t.Errorf("%s has succeeded, and %s has %s, want %s", id, name, got, m.lastGood)
		}
	}
}

// call makes one call of the step, and waits for its end. It also returns the nodes that it has restarted.
func (m *month) call(c *caller, id string, r release, more ...consulexec.Option) (*call, []string) {
	f := m.fleet
	f.on(r.name, restarts(api.HealthPassing, 0))
	for _, name := range f.names {
		if name == m.broken || slices.Contains(r.breaks, name) {
			f.on(r.name, restarts(api.HealthCritical, m.random.IntN(2)), name)
		}
	}

	before := make(map[string]int)
	for _, name := range f.names {
		before[name] = f.Executions(name)
	}
	made := c.start(id, r.name, with(with(rollout, keepsHalf), more...)...)
	err := made.wait().Err()
	time.Sleep(ackTime) // a node may start just after a cancellation

	var restarted []string
	for _, name := range f.names {
		if f.Executions(name) > before[name] {
			restarted = append(restarted, name)
			m.changed[name] = true
		}
		if err == nil && f.releaseOf(name) == r.name && m.conditions[name] == running {
			delete(m.changed, name)
		}
	}
	f.t.Logf("%s has restarted %v, and leaves %s: %v %q", id, restarted, f.releases(), err, made.warnings)
	return made, restarted
}

// restarts returns a script that drains the service, leaves it with this health, and exits with a status.
func restarts(health string, status int) script {
	return func(ctx context.Context, f *fleet, node string) int {
		f.SetHealth(node, service, api.HealthMaint)
		sleep(ctx, installTime)
		f.register(node, service) // ends the maintenance
		f.SetHealth(node, service, health)
		return status
	}
}

func (m *month) checkGreenJob(deploy *call, r release, attempt int) {
	f := m.fleet
	up := m.nodesThatAre(running)
	away := m.nodesThatAre(crashed, inMaintenance)

	if len(up) < m.floor() {
		f.t.Errorf("%s is green with only %v up, want %d nodes", r.name, up, m.floor())
	}
	if healthy := m.healthyNodes(); !slices.Equal(healthy, up) {
		f.t.Errorf("%s is green, and %v are healthy, want %v", r.name, healthy, up)
	}
	for _, name := range up {
		if got := f.releaseOf(name); got != r.name || slices.Contains(r.breaks, name) {
			f.t.Errorf("%s, which breaks %v, is green, and %s has %s", r.name, r.breaks, name, got)
		}
	}

	for _, name := range away {
		if !deploy.warnsOf(name) {
			f.t.Errorf("%s is green without a word about %s: %q", r.name, name, deploy.warnings)
		}
	}

	outcomes := []string{"green"}
	if away != nil {
		outcomes = append(outcomes, "green without a node")
	}
	if m.broken != "" {
		outcomes = append(outcomes, "green without a broken node")
	}
	if attempt > 1 {
		outcomes = append(outcomes, "green rerun")
	}
	m.seen.add("job", outcomes)
}

// warnsOf reports whether a warning of the call has the name of a node.
func (c *call) warnsOf(node string) bool {
	return slices.ContainsFunc(c.warnings, regexp.MustCompile(`\b`+node+`\b`).MatchString)
}

// floor returns half of the machines in the cluster, rounded up.
func (m *month) floor() int {
	return (len(m.nodesThatAre(running, crashed, inMaintenance)) + 1) / 2
}

// healthyNodes returns the sorted nodes whose checks are all passing.
func (m *month) healthyNodes() []string {
	entries, _, err := m.fleet.Client().Health().Service(service, "", true, nil)
	must(m.fleet.t, err)

	var names []string
	for _, entry := range entries {
		names = append(names, entry.Node.Node)
	}
	slices.Sort(names)
	return names
}
