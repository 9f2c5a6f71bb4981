//go:build long

package integration

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

const (
	// numListedOnly is how many nodes a service needs for brief polls. These have no agents.
	numListedOnly = 100

	// briefHealthyTime leaves room for three brief polls between the first and the last poll of a wait.
	briefHealthyTime = 4 * time.Second
)

// Two things would add full polls by chance:
//
//   - A slow answer. So the agents are real, but the calls have a fake clock, by which no request takes any
//     time. The scenarios test slow answers.
//   - Any registration in the datacenter. So this test has its own cluster, and makes one call at a time.
func TestRolloutsPollLargeServicesBriefly(t *testing.T) {
	needsConsul(t)

	const (
		// With metadata, the cluster is ready only once each agent has registered its node. Otherwise that
		// may happen a minute later.
		hasMetadata = `node_meta { rack = "a" }` + "\n"
		blocksIndex = `http_config { block_endpoints = ["/v1/catalog/services"] }`
	)
	cluster := startCluster(t, devcluster.Config{Nodes: []devcluster.Node{
		{Name: "server-1", Server: true, ExecDisabled: true, Config: hasMetadata},
		{Name: "web-1", Env: []string{"NODE=web-1"}, Config: hasMetadata},
		{Name: "web-2", Env: []string{"NODE=web-2"}, Config: hasMetadata + blocksIndex},
	}})
	through := func(agent string) *largeRollout { return newLargeRollout(t, cluster, agent) }

	t.Run("a good release needs few full polls", through("server-1").testFewFullPolls)
	t.Run("a short failure restarts the minimum time", through("server-1").testShortFailure)
	t.Run("a token that loses its permissions passes no node", through("server-1").testLostPermissions)
	t.Run("polls are full if the agent blocks the index", through("web-2").testBlockedIndex)
	t.Run("a short deregistration restarts the minimum time", through("server-1").testShortDeregistration)
}

func (r *largeRollout) testFewFullPolls(t *testing.T) {
	result := r.runCounted(t)

	r.checkReachedAll(t, result)

	// One full poll comes with the selection, one with the first index, and one ends each wait.
	r.polls.check(t, 4, 7)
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
	r.polls.inFirstBrief = outsideBubble(t, func() { r.replaceRules(t, r.token, allWrites) })

	result := r.runCounted(t, consulexec.WithHealthyDeadline(2*briefHealthyTime))

	r.checkHaltedAtCanary(t, result, "", "", "")
}

func (r *largeRollout) testBlockedIndex(t *testing.T) {
	result := r.runCounted(t)

	r.checkReachedAll(t, result)
	r.polls.check(t, 11, 0)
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

// runCounted makes a call with the rollout's token, in a bubble of package synctest, and counts its polls.
func (r *largeRollout) runCounted(t *testing.T, extra ...consulexec.Option) *consulexec.Result {
	t.Helper()
	management, _, err := r.client().ACL().TokenReadSelf(nil)
	if err != nil {
		t.Fatal(err)
	}
	connect := func(token string, transport http.RoundTripper) *api.Client {
		return newClient(t, &api.Config{
			Address:    r.cluster.Address(r.agent),
			Token:      token,
			HttpClient: &http.Client{Transport: transport},
		})
	}
	caller := connect(r.token, &r.polls)
	inspector := connect(management.SecretID, bubbleTransport{})

	opts := r.callOptions(briefHealthyTime, extra...)
	opts = append(opts, consulexec.WithClient(caller), consulexec.WithNodes(r.nodes...), r.withID())

	var result *consulexec.Result
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		defer cancel()
		result, _ = testutil.NewRecorder(t, inspector).Run(ctx, r.starts.command("true"), opts...)
	})
	return result
}

// checkRestartsMinimumTime makes a call. It calls disturb during the first brief poll, and repair as soon as
// the call has noticed. That has to be before the minimum time is over, when a full poll would notice anyway.
func (r *largeRollout) checkRestartsMinimumTime(t *testing.T, disturb, repair func()) {
	t.Helper()
	r.polls.inFirstBrief = outsideBubble(t, disturb)
	repair = outsideBubble(t, repair)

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

// A pollCounter is a bubbleTransport that counts the polls for the health of a service.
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
	return bubbleTransport{}.RoundTrip(request)
}

func (p *pollCounter) check(t *testing.T, wantFull, wantBrief int32) {
	t.Helper()
	full := p.numFull.Load()
	brief := p.numBrief.Load()
	if full != wantFull || brief != wantBrief {
		t.Errorf("got %d full and %d brief polls, want %d and %d", full, brief, wantFull, wantBrief)
	}
}

// A bubbleTransport reaches real agents from a bubble, whose clock stands still for as long as any goroutine
// reads from a socket. So it keeps no idle connection, and cuts blocking queries short.
type bubbleTransport struct{}

func (bubbleTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	// While a call waits for the nodes, about as much real time passes as fake time.
	const maxWait = 250 * time.Millisecond

	if query := request.URL.Query(); query.Has("index") {
		sleep(request.Context(), maxWait)
		query.Set("wait", maxWait.String())
		request = request.Clone(request.Context())
		request.URL.RawQuery = query.Encode()
	}

	transport := &http.Transport{DisableKeepAlives: true}
	return transport.RoundTrip(request)
}

// outsideBubble returns a function by which a bubble can call fn, once. fn has the real clock and may use the
// cluster's own clients. The bubble's clock stands still meanwhile.
func outsideBubble(t *testing.T, fn func()) func() {
	called := make(chan struct{})
	returned := make(chan struct{})
	go func() {
		defer close(returned)
		select {
		case <-called:
			fn()
		case <-t.Context().Done():
		}
	}()

	return func() {
		close(called)
		<-returned
	}
}
