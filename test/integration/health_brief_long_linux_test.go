//go:build long

package integration

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

const (
	// numListedOnly is how many nodes a service needs for brief polls. These have no agents.
	numListedOnly = 100

	// briefHealthyTime leaves room for three brief polls between the first and the last poll of a wait.
	briefHealthyTime = 4 * time.Second
)

// Any registration in the datacenter makes the next poll a full one. So this test has its own cluster, and
// registers all services before the first rollout starts.
func TestRolloutsPollLargeServicesBriefly(t *testing.T) {
	needsConsul(t)

	const blocksIndex = `http_config { block_endpoints = ["/v1/catalog/services"] }`
	cluster := startCluster(t, devcluster.Config{ACL: true, Nodes: []devcluster.Node{
		{Name: "server-1", Server: true, ExecDisabled: true},
		{Name: "web-1", Env: []string{"NODE=web-1"}},
		{Name: "web-2", Env: []string{"NODE=web-2"}, Config: blocksIndex},
	}})
	good := newLargeRollout(t, cluster, "server-1")
	failing := newLargeRollout(t, cluster, "server-1")
	hidden := newLargeRollout(t, cluster, "server-1")
	blocked := newLargeRollout(t, cluster, "web-2")
	deregistered := newLargeRollout(t, cluster, "server-1")

	var subtests sync.WaitGroup
	start := func(name string, test func(*testing.T)) {
		subtests.Go(func() { t.Run(name, test) })
	}
	start("a good release needs few full polls", good.testFewFullPolls)
	start("a short failure restarts the minimum time", failing.testShortFailure)
	start("a token that loses its permissions passes no node", hidden.testLostPermissions)
	start("polls are full if the agent blocks the index", blocked.testBlockedIndex)
	subtests.Wait()

	t.Run("a short deregistration restarts the minimum time", deregistered.testShortDeregistration)
}

func (r *largeRollout) testFewFullPolls(t *testing.T) {
	result := r.runCounted(t)

	r.checkReachedAll(t, result)

	// One comes with the selection, one with the first index, and one ends each wait. A busy machine may
	// need two more. Without brief polls there would be eleven.
	if got := r.polls.numFull.Load(); got < 4 || got > 6 {
		t.Errorf("got %d full polls, want 4 to 6", got)
	}
	if got := r.polls.numBrief.Load(); got < 4 {
		t.Errorf("got %d brief polls, want at least 4", got)
	}
}

// The check fails during one brief poll, so no full poll sees it.
func (r *largeRollout) testShortFailure(t *testing.T) {
	fail := func() { r.setCanary(t, api.HealthCritical) }
	repair := func() { r.setCanary(t, api.HealthPassing) }

	r.checkRestartsMinimumTime(t, fail, repair)
}

// No check fails, so only the index shows the change.
func (r *largeRollout) testShortDeregistration(t *testing.T) {
	agent := r.cluster.Client(r.canary()).Agent()
	deregister := func() {
		if err := agent.ServiceDeregister(r.name); err != nil {
			t.Error(err)
		}
	}
	register := func() {
		service := &api.AgentServiceRegistration{Name: r.name, Check: ttlCheck(r.canary())}
		if err := agent.ServiceRegister(service); err != nil {
			t.Error(err)
		}
	}

	r.checkRestartsMinimumTime(t, deregister, register)
}

// Brief polls find no failing check for the whole minimum time.
func (r *largeRollout) testLostPermissions(t *testing.T) {
	r.polls.inFirstBrief = func() { r.replaceRules(t, r.token, allWrites) }

	result := r.runCounted(t, consulexec.WithHealthyDeadline(2*briefHealthyTime))

	r.checkHaltedAtCanary(t, result, "", "", "")
}

func (r *largeRollout) testBlockedIndex(t *testing.T) {
	result := r.runCounted(t)

	r.checkReachedAll(t, result)
	if got := r.polls.numBrief.Load(); got != 0 {
		t.Errorf("got %d brief polls, want none", got)
	}
}

// A largeRollout is a rollout to web-1 and web-2, whose service is on many more nodes.
type largeRollout struct {
	*rollout
	token string // that of the guides
	polls pollCounter
}

func newLargeRollout(t *testing.T, cluster *devcluster.Cluster, agent string) *largeRollout {
	t.Helper()
	token, err := cluster.Token(operatorRules(agent))
	if err != nil {
		t.Fatal(err)
	}
	r := &largeRollout{rollout: newRollout(t, cluster, agent, "web-1", "web-2"), token: token}
	r.addService(t, ttlCheck)

	// These nodes lack the check serfHealth. With it, the leader would deregister them.
	for i := range numListedOnly {
		node := &api.CatalogRegistration{
			Node:    fmt.Sprintf("listed-%03d", i),
			Address: "192.0.2.1",
			Service: &api.AgentService{Service: r.name},
		}
		if _, err := r.client().Catalog().Register(node, nil); err != nil {
			t.Fatal(err)
		}
	}
	return r
}

// runCounted makes a call with the rollout's token, and counts its polls.
func (r *largeRollout) runCounted(t *testing.T, extra ...consulexec.Option) *consulexec.Result {
	t.Helper()
	client := newClient(t, &api.Config{
		Address:    r.cluster.Address(r.agent),
		Token:      r.token,
		HttpClient: &http.Client{Transport: &r.polls},
	})
	common := options{consulexec.WithClient(client), consulexec.WithNodes(r.nodes...), r.withID()}
	return r.run(t, briefHealthyTime, append(common, extra...)...)
}

// checkRestartsMinimumTime makes a call. It calls disturb during the first brief poll, and repair as soon as
// the call has noticed. That has to be before the minimum time is over, when a full poll would notice anyway.
func (r *largeRollout) checkRestartsMinimumTime(t *testing.T, disturb, repair func()) {
	t.Helper()
	r.polls.inFirstBrief = disturb
	var repairedAt time.Time
	repairOnce := onHealthWait(func(isPassing bool) {
		if isPassing || !repairedAt.IsZero() {
			return
		}
		if got := r.polls.numBrief.Load(); got != 1 {
			t.Errorf("the call has noticed after %d brief polls, want 1", got)
		}
		repairedAt = time.Now()
		repair()
	})

	result := r.runCounted(t, repairOnce)

	r.checkReachedAll(t, result)
	if repairedAt.IsZero() {
		t.Fatal("the call has not reported that the canary is not passing")
	}
	if got := result.Nodes[1].Acked.Sub(repairedAt); got < briefHealthyTime {
		t.Errorf("the second batch began %v after the repair, want at least %v", got, briefHealthyTime)
	}
}

// A pollCounter is an http.RoundTripper that counts the polls for the health of a service.
type pollCounter struct {
	numFull  atomic.Int32
	numBrief atomic.Int32

	// inFirstBrief, unless nil, is called before the first brief poll reads the critical checks.
	inFirstBrief func()
}

func (p *pollCounter) RoundTrip(request *http.Request) (*http.Response, error) {
	if strings.HasPrefix(request.URL.Path, "/v1/health/service/") {
		p.numFull.Add(1)
	}

	// With another filter, a run looks for agents that are down.
	isForService := strings.Contains(request.URL.Query().Get("filter"), "ServiceName")
	if request.URL.Path == "/v1/health/state/critical" && isForService {
		isFirst := p.numBrief.Add(1) == 1
		if isFirst && p.inFirstBrief != nil {
			p.inFirstBrief()
		}
	}
	return http.DefaultTransport.RoundTrip(request)
}
