//go:build long

package integration

import (
	"context"
	"crypto/rand"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// countedNodes are the nodes of each countedService.
var countedNodes = []string{"web-1", "web-2", "web-3", "web-4"}

// Scripts for the nodes of a countedService. A restart takes long enough for the catalog to show it.
const (
	drainScript      = `"$consul" maint -enable -service="$service"; `
	undrainScript    = `"$consul" maint -disable -service="$service"; `
	registerScript   = `"$consul" services register "$definition"; `
	deregisterScript = `"$consul" services deregister -id="$service"; `
	restartScript    = registerScript + drainScript + "sleep 1; " + undrainScript
)

// The scripts really take their service away, and the test counts its healthy nodes at each change of the
// catalog. Each subtest has a service of its own.
func TestRolloutsKeepTheirFloorAndCanBeRolledBack(t *testing.T) {
	needsConsul(t)

	nodes := []devcluster.Node{{Name: "ops-1", Server: true, ExecDisabled: true}}
	for _, name := range countedNodes {
		env := []string{"NODE=" + name}
		nodes = append(nodes, devcluster.Node{Name: name, Env: env, AgentPolicy: agentRules})
	}
	cluster := startCluster(t, devcluster.Config{Nodes: nodes})

	// These wait most of the time. They do so all at once, whatever -parallel is.
	var subtests sync.WaitGroup
	start := func(name string, test func(*testing.T, *countedService)) {
		subtests.Go(func() {
			t.Run(name, func(t *testing.T) { test(t, newCountedService(t, cluster)) })
		})
	}
	start("the floor splits a batch", testFloorSplitsBatch)
	start("a node is in maintenance", testFloorWithMaintenance)
	start("the release deregisters one node", testRollbackOfBrokenNode)
	start("the release deregisters all nodes", func(t *testing.T, s *countedService) {
		testRollbackOfEmptyService(t, s)
	})
	start("the release deregisters all matching instances", func(t *testing.T, s *countedService) {
		// This selection has to read every service.
		s.operator = throughAgent(t, cluster, "ops-1", operatorRules("ops-1"))
		testRollbackOfEmptyService(t, s, consulexec.WithServiceIDRegexp(s.name))
	})
	subtests.Wait()
}

func testFloorSplitsBatch(t *testing.T, s *countedService) {
	release := s.newRelease(t, restartScript, consulexec.WithMinAvailable("50%"))

	result := release.call(t, "[[web-1 web-2] [web-3 web-4]]")

	checkErrorText(t, result.Err(), "")
	release.starts.checkStartedOnceOn(t, countedNodes...)
	s.checkKeptFloor(t, 2)
}

func testFloorWithMaintenance(t *testing.T, s *countedService) {
	s.runByHand(t, "web-1", drainScript)
	s.waitForCount(t, 3)
	release := s.newRelease(t, restartScript, consulexec.WithMinAvailable("2"))

	result := release.call(t, "[]", consulexec.WithMinAvailable("3"))
	checkErrorIs(t, result.Err(), consulexec.ErrMinAvailable)
	release.starts.checkStartedOnceOn(t)

	result = release.call(t, "[[web-2] [web-3] [web-4]]")
	checkStates(t, result, "web-1: down, web-2: exit 0, web-3: exit 0, web-4: exit 0")
	drained, _ := result.Node("web-1")
	checkErrorIs(t, drained.Err, consulexec.ErrIneligible)

	s.runByHand(t, "web-1", undrainScript)
	s.waitForCount(t, 4)
	checkErrorText(t, release.call(t, "[[web-1]]").Err(), "")
	release.starts.checkStartedOnceOn(t, countedNodes...)
	s.checkKeptFloor(t, 2)
}

func testRollbackOfBrokenNode(t *testing.T, s *countedService) {
	floor := consulexec.WithMinAvailable("3")
	script := `if [ "$NODE" = web-3 ]; then ` + deregisterScript + "fi"
	release := s.newRelease(t, script, floor, failsAtOnce)
	attempt := s.newRelease(t, `[ "$NODE" = web-3 ] || `+deregisterScript, floor, failsAtOnce)
	rollback := s.newRelease(t, restartScript, floor, consulexec.WithRollbackOf(attempt.id))

	result := release.call(t, "[[web-1] [web-2] [web-3]]")
	checkStates(t, result, "web-1: exit 0, web-2: exit 0, web-3: unhealthy, web-4: skipped")

	// Another attempt begins with web-3, although that has lost the service, and breaks no second node.
	result = attempt.call(t, "[[web-3]]")
	checkStates(t, result, "web-1: skipped, web-2: skipped, web-3: unhealthy, web-4: skipped")

	late := s.newRelease(t, restartScript, floor, consulexec.WithRollbackOf(release.id))
	checkErrorIs(t, late.call(t, "[]").Err(), consulexec.ErrSuperseded)

	// The rollback of the attempt also takes the nodes that only the first release has changed.
	checkErrorText(t, rollback.call(t, "[[web-3] [web-1] [web-2]]").Err(), "")
	checkErrorText(t, rollback.call(t, "[]").Err(), "")

	release.starts.checkStartedOnceOn(t, "web-1", "web-2", "web-3")
	rollback.starts.checkStartedOnceOn(t, "web-1", "web-2", "web-3")
	s.checkKeptFloor(t, 3)
}

// A service without nodes looks like one that the token cannot see, and no agent passes a filter for it.
func testRollbackOfEmptyService(t *testing.T, s *countedService, selection ...consulexec.Option) {
	const allAtOnce = "[[web-1 web-2 web-3 web-4]]"
	noFloor := consulexec.WithMinAvailable("0")
	release := s.newRelease(t, deregisterScript, noFloor, failsAtOnce)
	rollback := s.newRelease(t, restartScript, noFloor, consulexec.WithRollbackOf(release.id))

	result := release.call(t, allAtOnce, selection...)
	checkStates(t, result, "web-1: unhealthy, web-2: unhealthy, web-3: unhealthy, web-4: unhealthy")
	s.waitForCount(t, 0)

	checkErrorText(t, rollback.call(t, allAtOnce, selection...).Err(), "")
	rollback.starts.checkStartedOnceOn(t, countedNodes...)
	s.waitForCount(t, len(countedNodes))
}

// A countedService is a service on countedNodes, whose healthy nodes are counted until the test ends.
type countedService struct {
	cluster  *devcluster.Cluster
	name     string
	prelude  string  // of each script: it sets the variables, with the service's own token
	operator options // with the token of the production guide, but for this service only

	mu     sync.Mutex // guards counts
	counts []int
}

// newCountedService returns a service whose nodes are all healthy.
func newCountedService(t *testing.T, cluster *devcluster.Cluster) *countedService {
	name := strings.ToLower(rand.Text())
	readService := fmt.Sprintf(`service %q { policy = "read" }`, name)
	rules := writeSessionsOf("ops-1") + writeKeys + writeEvent + readNodes + readService
	s := &countedService{
		cluster:  cluster,
		name:     name,
		prelude:  scriptPrelude(t, cluster, name),
		operator: throughAgent(t, cluster, "ops-1", rules),
	}

	var counter sync.WaitGroup
	counter.Go(func() { s.count(t) })
	t.Cleanup(counter.Wait)

	for _, node := range countedNodes {
		s.runByHand(t, node, registerScript)
	}
	s.waitForCount(t, len(countedNodes))
	return s
}

// scriptPrelude returns the prelude of a countedService, and writes the files that it needs.
func scriptPrelude(t *testing.T, cluster *devcluster.Cluster, service string) string {
	consul, err := devcluster.Binary(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	token, err := cluster.Token(fmt.Sprintf(`service %q { policy = "write" }`, service))
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	const definition = `{"service": {"name": %q, "check": {"ttl": "1h", "status": "passing"}}}`
	writeWorldReadable(t, filepath.Join(dir, "service.json"), fmt.Sprintf(definition, service))
	for _, node := range countedNodes {
		writeWorldReadable(t, filepath.Join(dir, node), cluster.Address(node))
	}

	return fmt.Sprintf(`set -e; cd '%s'; consul='%s' service=%s definition=service.json
		export CONSUL_HTTP_TOKEN=%s CONSUL_HTTP_ADDR="$(cat "$NODE")"; `, dir, consul, service, token)
}

// count records the number of healthy nodes at each change, and at least every second.
func (s *countedService) count(t *testing.T) {
	query := (&api.QueryOptions{WaitTime: time.Second}).WithContext(t.Context())
	for {
		healthy, meta, err := s.cluster.Client("ops-1").Health().Service(s.name, "", true, query)
		if t.Context().Err() != nil {
			return
		}
		if err != nil {
			t.Errorf("count the healthy nodes: %v", err)
			return
		}
		query.WaitIndex = meta.LastIndex

		s.mu.Lock()
		s.counts = slices.Compact(append(s.counts, len(healthy)))
		s.mu.Unlock()
	}
}

func (s *countedService) waitForCount(t *testing.T, want int) {
	t.Helper()
	waitUntil(t, fmt.Sprint(want, " nodes are healthy"), func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return len(s.counts) > 0 && s.counts[len(s.counts)-1] == want
	})
}

// checkKeptFloor checks that the count has dropped, but not below the floor, and has recovered.
func (s *countedService) checkKeptFloor(t *testing.T, floor int) {
	t.Helper()
	all := len(countedNodes)
	s.waitForCount(t, all)

	s.mu.Lock()
	defer s.mu.Unlock()
	sinceSetup := s.counts[slices.Index(s.counts, all):]
	if lowest := slices.Min(sinceSetup); lowest < floor || lowest == all {
		t.Errorf("the healthy nodes were %v, want a drop to no fewer than %d", sinceSetup, floor)
	}
}

// runByHand runs a script as somebody would who has logged in to the node.
func (s *countedService) runByHand(t *testing.T, node, script string) {
	t.Helper()
	shell := exec.CommandContext(t.Context(), "sh", "-c", "NODE="+node+"; "+s.prelude+script)
	if output, err := shell.CombinedOutput(); err != nil {
		t.Fatalf("%s on %s: %v\n%s", script, node, err, output)
	}
}

// A serviceRelease is a run with an ID, whose batches only the floor limits.
type serviceRelease struct {
	service *countedService
	id      string
	script  string
	options options
	starts  startLog
}

func (s *countedService) newRelease(t *testing.T, script string, extra ...consulexec.Option) *serviceRelease {
	return &serviceRelease{
		service: s,
		id:      rand.Text(),
		script:  s.prelude + script,
		options: extra,
		starts:  startLog(t.TempDir()),
	}
}

// call makes a call of the release, and checks which batches it has begun.
func (r *serviceRelease) call(
	t *testing.T, wantBatches string, extra ...consulexec.Option,
) *consulexec.Result {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()

	var batches [][]string
	common := options{
		longAckTimeout,
		consulexec.WithID(r.id, time.Hour),
		consulexec.WithService(r.service.name),
		consulexec.WithBatches("100%"),
		consulexec.WithMinHealthyTime(shortHealthyTime),
		consulexec.OnEvent(func(event consulexec.Event) {
			if event.Type == consulexec.EventBatch {
				batches = append(batches, event.Nodes)
			}
		}),
	}
	all := slices.Concat(r.service.operator, common, r.options, extra)

	result, err := testutil.RunWithConsumer(ctx, t, r.starts.command(r.script), all...)
	if got := fmt.Sprint(batches); got != wantBatches {
		t.Fatalf("got the batches %s and the error %v, want %s", got, err, wantBatches)
	}
	return result
}
