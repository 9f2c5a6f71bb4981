//go:build long

package integration

// The helpers of the tests in this file are in health_rollout_long_linux_test.go.

import (
	"context"
	"errors"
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

// longerWaitWarning is a part of the warning that a slow check lengthens the waits.
const longerWaitWarning = "must stay healthy for"

// A release exits with status 0, and Consul's checks decide whether it gets past its canary. Each
// subtest has a service of its own on the same three nodes, so they also show that other services do
// not count.
func TestRolloutsWaitForTheHealthOfTheirService(t *testing.T) {
	needsConsul(t)

	names := []string{"web-1", "web-2", "web-3"}
	nodes := []devcluster.Node{{Name: "server-1", Server: true, ExecDisabled: true}}
	for _, name := range names {
		nodes = append(nodes, devcluster.Node{Name: name, Env: []string{"NODE=" + name}})
	}
	cluster := startCluster(t, devcluster.Config{Nodes: nodes})

	// These wait most of the time. They do so all at once, whatever -parallel is.
	var subtests sync.WaitGroup
	start := func(name string, test func(*testing.T, *rollout)) {
		subtests.Go(func() {
			t.Run(name, func(t *testing.T) { test(t, newRollout(t, cluster, "server-1", names...)) })
		})
	}
	start("a good release needs one request a second", testGoodRelease)
	start("the service crashes after its start", testCrashAfterStart)
	start("the service is in a crash loop", testCrashLoop)
	start("the service stays in maintenance", testServiceMaintenance)
	start("the service has no check", testServiceWithoutCheck)
	start("a slow check lengthens the wait", testSlowCheck)
	start("the check is too slow", testVerySlowCheck)
	start("the service has only a TTL check", testUntimedCheck)
	start("the release removes the check", testReleaseWithoutCheck)
	start("the release adds a check that has not run", testCheckThatHasNotRun)
	start("the token cannot read the service", testHiddenService)
	start("the token loses the service during the wait", testServiceHiddenDuringWait)
	start("two callers stop at the same canary", testTwoCallersOfBadRelease)
	start("two callers share a good release", testTwoCallersOfGoodRelease)
	start("Stop ends the wait", testStopDuringHealthWait)
	start("a repeated call judges the canary anew", testRepeatAfterUnhealthyCanary)
	subtests.Wait()

	// A client agent stays up, and answers for the server.
	viaClient := func(t *testing.T) *rollout { return newRollout(t, cluster, "web-3", names...) }
	t.Run("the server is frozen during the wait", func(t *testing.T) {
		testFrozenServer(t, viaClient(t), viaClient(t))
	})
	t.Run("the server is killed during the wait", func(t *testing.T) {
		testKilledServer(t, viaClient(t))
	})
}

func testGoodRelease(t *testing.T, r *rollout) {
	const healthyTime = shortHealthyTime + checkTimeout // the shortest that gets no warning
	r.addService(t, r.httpCheck(t, time.Second, func(string) bool { return true }))
	token, err := r.cluster.Token(operatorRules(r.agent))
	if err != nil {
		t.Fatal(err)
	}
	var requests healthRequests
	client := newClient(t, &api.Config{
		Address:    r.cluster.Address(r.agent),
		Token:      token,
		HttpClient: &http.Client{Transport: &requests},
	})
	var warnings warningLog

	result := r.run(t, healthyTime,
		consulexec.WithClient(client), consulexec.OnEvent(requests.onEvent), warnings.option())

	r.checkReachedAll(t, result)
	requests.checkOneASecond(t)
	warnings.checkCount(t, longerWaitWarning, 0)

	canary, second := result.Nodes[0], result.Nodes[1]
	afterCanary, afterLast := second.Acked.Sub(canary.Exited), result.Ended.Sub(second.Exited)
	if min(afterCanary, afterLast) < healthyTime {
		t.Errorf("the run has waited %v after the canary and %v after the last batch, want at least %v",
			afterCanary, afterLast, healthyTime)
	}
}

// healthRequests is an http.RoundTripper that records when a waiting run asks for health.
type healthRequests struct {
	mu        sync.Mutex // guards the fields below
	isWaiting bool
	times     []time.Time
}

func (h *healthRequests) onEvent(event consulexec.Event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.isWaiting = event.Type == consulexec.EventHealthWait
}

func (h *healthRequests) RoundTrip(request *http.Request) (*http.Response, error) {
	h.mu.Lock()
	if h.isWaiting && strings.HasPrefix(request.URL.Path, "/v1/health/") {
		h.times = append(h.times, time.Now())
	}
	h.mu.Unlock()

	return http.DefaultTransport.RoundTrip(request)
}

func (h *healthRequests) checkOneASecond(t *testing.T) {
	t.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()

	if len(h.times) < 2 {
		t.Errorf("the waits have made %d requests for health, want several", len(h.times))
	}
	for i := 1; i < len(h.times); i++ {
		if pause := h.times[i].Sub(h.times[i-1]); pause < time.Second {
			t.Errorf("request %d for health came %v after the one before, want at least 1s", i+1, pause)
		}
	}
}

// The release passes two checks after the wait has begun. So it is healthy at its deadline, and fails
// later.
func testCrashAfterStart(t *testing.T, r *rollout) {
	var isWaiting atomic.Bool
	var numChecks atomic.Int32
	r.addService(t, r.httpCheck(t, time.Second, func(node string) bool {
		return !r.hasRelease(t, node) || !isWaiting.Load() || numChecks.Add(1) <= 2
	}))

	result := r.run(t, longHealthyTime, failsAtOnce, onFirstHealthWait(func() { isWaiting.Store(true) }))

	r.checkHaltedAtCanary(t, result, r.checkID(), api.HealthCritical, canaryProblem)
}

// The canary is passing in every other answer. That adds up to more than the minimum time.
func testCrashLoop(t *testing.T, r *rollout) {
	r.addService(t, ttlCheck)
	flip := onHealthWait(func(isPassing bool) {
		if isPassing {
			r.setCanary(t, api.HealthCritical)
		} else {
			r.setCanary(t, api.HealthPassing)
		}
	})

	result := r.run(t, shortHealthyTime, consulexec.WithHealthyDeadline(3*shortHealthyTime), flip)

	r.checkHaltedAtCanary(t, result, r.checkID(), api.HealthCritical, canaryProblem)
}

func testServiceMaintenance(t *testing.T, r *rollout) {
	r.addService(t, ttlCheck)
	checkID := api.ServiceMaintPrefix + r.name
	drain := r.onCanaryStart(func() {
		agent := r.cluster.Client(r.canary()).Agent()
		if err := agent.EnableServiceMaintenance(r.name, "new index"); err != nil {
			t.Error(err)
		}
		r.waitForCanary(t, checkID, api.HealthCritical)
	})

	result := r.run(t, shortHealthyTime, failsAtOnce, drain)

	r.checkHaltedAtCanary(t, result, checkID, api.HealthCritical, "new index")
}

func testServiceWithoutCheck(t *testing.T, r *rollout) {
	r.addService(t, func(string) *api.AgentServiceCheck { return nil })

	result := r.run(t, shortHealthyTime)

	r.checkWaitIsRefused(t, result, "has no health check on web-1, web-2, web-3")
}

// The release is bad, and the minimum healthy time ends long before the next check.
func testSlowCheck(t *testing.T, r *rollout) {
	const interval = 15 * time.Second
	r.addService(t, r.httpCheck(t, interval, func(node string) bool { return !r.hasRelease(t, node) }))
	minHealthyTime, numWarnings := time.Second, 1
	if !reportsCheckIntervals(t, r.client()) {
		minHealthyTime, numWarnings = 2*interval+checkTimeout, 0 // as the documentation advises
	}
	var warnings warningLog

	result := r.run(t, minHealthyTime, failsAtOnce, warnings.option())

	r.checkHaltedAtCanary(t, result, r.checkID(), api.HealthCritical, canaryProblem)
	warnings.checkCount(t, longerWaitWarning+" 33s", numWarnings)
}

func testVerySlowCheck(t *testing.T, r *rollout) {
	const interval = 10_000 * time.Hour // the first check is at a random time within it
	r.addService(t, r.httpCheck(t, interval, func(node string) bool { return !r.hasRelease(t, node) }))

	result := r.run(t, shortHealthyTime)

	if reportsCheckIntervals(t, r.client()) {
		r.checkWaitIsRefused(t, result, "runs every 10000h0m0s")
	} else {
		r.checkReachedAll(t, result)
	}
}

func testUntimedCheck(t *testing.T, r *rollout) {
	r.addService(t, ttlCheck)
	numWarnings := 0
	if reportsCheckIntervals(t, r.client()) {
		numWarnings = 1
	}
	var warnings warningLog

	r.checkReachedAll(t, r.run(t, shortHealthyTime, warnings.option()))

	warnings.checkCount(t, "twice the TTL", numWarnings)
}

func testReleaseWithoutCheck(t *testing.T, r *rollout) {
	r.addService(t, ttlCheck)

	result := r.run(t, longHealthyTime, failsAtOnce, r.onCanaryStart(func() { r.reregisterCanary(t) }))

	r.checkHaltedAtCanary(t, result, "", "", "has lost its health check")
}

func testCheckThatHasNotRun(t *testing.T, r *rollout) {
	r.addService(t, ttlCheck)
	certificate := &api.AgentServiceCheck{CheckID: r.name + "-tls", TCP: "127.0.0.1:1", Interval: "10000h"}
	addCheck := r.onCanaryStart(func() { r.reregisterCanary(t, ttlCheck(""), certificate) })

	result := r.run(t, longHealthyTime, failsAtOnce, addCheck)

	r.checkHaltedAtCanary(t, result, certificate.CheckID, api.HealthCritical, "has not run yet")
}

// reregisterCanary replaces the checks of the service on the canary. Any goroutine may call it.
func (r *rollout) reregisterCanary(t *testing.T, checks ...*api.AgentServiceCheck) {
	service := &api.AgentServiceRegistration{Name: r.name, Checks: checks}
	replace := api.ServiceRegisterOpts{ReplaceExistingChecks: true}
	if err := r.cluster.Client(r.canary()).Agent().ServiceRegisterOpts(service, replace); err != nil {
		t.Error(err)
	}
}

// reportsCheckIntervals reports whether Consul has a field for the interval of a check, as 1.8 has not.
func reportsCheckIntervals(t *testing.T, client *api.Client) bool {
	var checks []struct{ Interval *string }
	if _, err := client.Raw().Query("/v1/health/state/any", &checks, nil); err != nil {
		t.Fatal(err)
	}
	return checks[0].Interval != nil
}

// checkWaitIsRefused checks that the checks of the service have kept a call from starting any node.
func (r *rollout) checkWaitIsRefused(t *testing.T, result *consulexec.Result, why string) {
	t.Helper()
	var refusal *consulexec.OptionError
	if err := result.Err(); !errors.As(err, &refusal) || !strings.Contains(err.Error(), why) {
		t.Errorf("got the error %v, want an OptionError with %q", err, why)
	}
	r.starts.checkStartedOnceOn(t)
}

// rulesWithoutService returns the rules of an operator who may not see the rollout's service.
func rulesWithoutService(r *rollout) string {
	return operatorRules(r.agent) + fmt.Sprintf(`service %q { policy = "deny" }`, r.name)
}

func testHiddenService(t *testing.T, r *rollout) {
	r.addService(t, ttlCheck)

	result := r.run(t, shortHealthyTime, withNewToken(t, r.cluster, rulesWithoutService(r)))

	if reportsACLFiltering(t) {
		checkErrorIs(t, result.Err(), consulexec.ErrPermissionDenied)
	} else {
		checkErrorIs(t, result.Err(), consulexec.ErrNoTargets)
	}
	r.starts.checkStartedOnceOn(t)
}

func testServiceHiddenDuringWait(t *testing.T, r *rollout) {
	r.addService(t, ttlCheck)
	secret, err := r.cluster.Token(operatorRules(r.agent))
	if err != nil {
		t.Fatal(err)
	}
	hide := onFirstHealthWait(func() { r.replaceRules(t, secret, rulesWithoutService(r)) })

	result := r.run(t, longHealthyTime, failsAtOnce, consulexec.WithToken(secret), hide)

	r.checkHaltedAtCanary(t, result, "", "", "")
}

// Both calls are waiting for the canary when it fails.
func testTwoCallersOfBadRelease(t *testing.T, r *rollout) {
	r.addService(t, ttlCheck)
	first := r.startAndAwaitWait(t, longHealthyTime, r.withID(), failsAtOnce)
	second := r.startAndAwaitWait(t, longHealthyTime, r.withID(), failsAtOnce)

	r.setCanary(t, api.HealthCritical)

	r.checkHaltedAtCanary(t, first(), r.checkID(), api.HealthCritical, canaryProblem)
	r.checkHaltedAtCanary(t, second(), r.checkID(), api.HealthCritical, canaryProblem)
}

// Both calls are waiting for the canary when it becomes healthy.
func testTwoCallersOfGoodRelease(t *testing.T, r *rollout) {
	r.addService(t, ttlCheck)
	first := r.startAndAwaitWait(t, shortHealthyTime, r.withID(), r.breaksCanary(t, api.HealthCritical))
	second := r.startAndAwaitWait(t, shortHealthyTime, r.withID())
	r.starts.checkStartedOnceOn(t, r.canary())

	r.setCanary(t, api.HealthPassing)

	r.checkReachedAll(t, first())
	r.checkReachedAll(t, second())
}

func testStopDuringHealthWait(t *testing.T, r *rollout) {
	r.addService(t, ttlCheck)
	call := r.startAndAwaitWait(t, shortHealthyTime, r.withID(), r.breaksCanary(t, api.HealthCritical))

	r.checkStatus(t, consulexec.RunWaitingForHealth, 0)
	waitUntil(t, "the status has the failing check", func() bool { return r.status(t).FailingCheck != nil })
	status := r.status(t)
	if check := status.FailingCheck; check.Node != r.canary() || check.CheckID != r.checkID() {
		t.Errorf("the failing check is %#v, want %s on the canary", check, r.checkID())
	}
	if status.Batch != 1 || status.Until.Before(time.Now()) {
		t.Errorf("got batch %d and the deadline %v, want 1 and a later one", status.Batch, status.Until)
	}

	_, err := consulexec.Stop(t.Context(), r.name, consulexec.WithClient(r.cluster.Client("web-2")))

	checkErrorText(t, err, "")
	checkErrorIs(t, call().Err(), consulexec.ErrStopped)
	r.starts.checkStartedOnceOn(t, r.canary())
}

func testRepeatAfterUnhealthyCanary(t *testing.T, r *rollout) {
	r.addService(t, ttlCheck)

	for range 2 {
		result := r.run(t, shortHealthyTime, r.withID(), failsAtOnce, r.breaksCanary(t, api.HealthWarning))
		r.checkHaltedAtCanary(t, result, r.checkID(), api.HealthWarning, canaryProblem)
		r.checkStatus(t, consulexec.RunHalted, 1)
	}

	// The canary's exit status alone would let this call continue.
	_, err := runRecorded(t, r.client(), r.starts.command("true"),
		r.withID(), r.selection, consulexec.WithBatches("1", "100%"))
	if refusal := new(consulexec.SafeguardError); !errors.As(err, &refusal) {
		t.Errorf("a call without WithMinHealthyTime has the error %v, want a SafeguardError", err)
	}
	r.starts.checkStartedOnceOn(t, r.canary())

	r.setCanary(t, api.HealthPassing)
	r.checkReachedAll(t, r.run(t, shortHealthyTime, r.withID(), failsAtOnce))
	r.checkStatus(t, consulexec.RunSucceeded, 0)
}

// Two rollouts are waiting when the server freezes, for longer than the minimum time of one and the
// deadline of the other. After that, the canary of the first crashes, and that of the second recovers.
func testFrozenServer(t *testing.T, crashing, recovering *rollout) {
	const (
		deadline = 4 * time.Second
		outage   = deadline + time.Second
	)
	crashing.addService(t, ttlCheck)
	recovering.addService(t, ttlCheck)

	// The first event of a wait precedes the outage. The second says that it has postponed the end.
	frozen, announce := context.WithCancel(t.Context())
	defer announce()
	setAfterOutage := func(r *rollout, status string) consulexec.Option {
		numEvents := 0
		return onHealthWait(func(bool) {
			numEvents++
			<-frozen.Done()
			if numEvents == 2 {
				r.setCanary(t, status)
			}
		})
	}
	crashingCall := crashing.startAndAwaitWait(t, shortHealthyTime,
		failsAtOnce, setAfterOutage(crashing, api.HealthCritical))
	recoveringCall := recovering.startAndAwaitWait(t, time.Millisecond,
		recovering.breaksCanary(t, api.HealthCritical),
		consulexec.WithHealthyDeadline(deadline), setAfterOutage(recovering, api.HealthPassing))

	pauseAgent(t, crashing.cluster, "server-1")
	announce()
	sleep(t.Context(), outage)
	if err := crashing.cluster.Resume("server-1"); err != nil {
		t.Fatal(err)
	}

	crashing.checkHaltedAtCanary(t, crashingCall(), crashing.checkID(), api.HealthCritical, canaryProblem)
	recovering.checkReachedAll(t, recoveringCall())
}

// The requests of the wait fail, and that fails no node, although the deadline has passed.
func testKilledServer(t *testing.T, r *rollout) {
	r.addService(t, ttlCheck)
	var warnings warningLog
	kill := onFirstHealthWait(func() {
		if err := r.cluster.Kill("server-1"); err != nil {
			t.Error(err)
		}
	})
	call := r.start(t, time.Millisecond, failsAtOnce, consulexec.WithRecovery(waitTimeout), kill,
		warnings.option())

	waitUntil(t, "a request of the wait has failed", func() bool {
		return warnings.count("the wait for health is paused") > 0
	})
	r.starts.checkStartedOnceOn(t, r.canary())
	if err := r.cluster.Restart("server-1"); err != nil {
		t.Fatal(err)
	}

	r.checkReachedAll(t, call())
}
