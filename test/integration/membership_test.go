package integration

import (
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// firstClientsSucceeded is how the states of a run begin if the clients before client-4
// have succeeded.
const firstClientsSucceeded = "client-1: exit 0, client-2: exit 0, client-3: exit 0"

// Agents go down, leave and join, before runs and during them. Every node that should run
// the command is in the result, with the true reason if it did not.
func TestResultAccountsForNodesThatComeAndGo(t *testing.T) {
	needsConsul(t)
	cluster := devcluster.Start(t, devcluster.Config{Nodes: devcluster.Nodes(1, 4)})
	client := cluster.Client("server-1")

	if err := cluster.Kill("client-4"); err != nil {
		t.Fatal(err)
	}
	waitUntilDown(t, client, "client-4")

	t.Run("a node that is down is reported", func(t *testing.T) {
		result, _ := runRecorded(t, client, "true")

		checkStates(t, result, firstClientsSucceeded+", client-4: down, server-1: exit 0")
		checkErrorText(t, result.Err(), "consulexec: 1 of 5 nodes is down")
	})
	t.Run("WithoutDown leaves it out", func(t *testing.T) {
		result, _ := runRecorded(t, client, "true", consulexec.WithoutDown())

		checkStates(t, result, firstClientsSucceeded+", server-1: exit 0")
		checkErrorText(t, result.Err(), "")
	})
	t.Run("a node that dies as the event goes out is called down", func(t *testing.T) {
		testNodeDiesBeforeItsAck(t, cluster)
	})

	if err := cluster.Restart("client-3", "client-4"); err != nil {
		t.Fatal(err)
	}
	t.Run("a node that is leaving or joining disturbs no other", func(t *testing.T) {
		testNodeLeavesAndJoins(t, cluster)
	})
	t.Run("a node that has joined again is in the run", func(t *testing.T) {
		result, _ := runRecorded(t, client, "true")

		checkStates(t, result, firstClientsSucceeded+", client-4: exit 0, server-1: exit 0")
		checkErrorText(t, result.Err(), "")
	})

	if err := cluster.Stop("client-4"); err != nil {
		t.Fatal(err)
	}
	t.Run("a node that has left is not missed", func(t *testing.T) {
		result, _ := runRecorded(t, client, "true")

		checkStates(t, result, firstClientsSucceeded+", server-1: exit 0")
		checkErrorText(t, result.Err(), "")
	})
}

// testNodeDiesBeforeItsAck kills client-3 as the event goes out. The run has found it alive, so
// it has to look at the catalog again to tell it from a node that ignores jobs.
func testNodeDiesBeforeItsAck(t *testing.T, cluster *devcluster.Cluster) {
	client := cluster.Client("server-1")

	// Any callback would come after the event, and so race with the agent's ack.
	kill := sync.OnceFunc(func() { checkErrorText(t, cluster.Kill("client-3"), "") })
	killingClient, err := api.NewClient(&api.Config{
		Address:    cluster.Address("server-1"),
		Token:      cluster.ManagementToken(),
		HttpClient: &http.Client{Transport: beforeEvents(kill)},
	})
	if err != nil {
		t.Fatal(err)
	}

	// The run waits for this callback, so it can't give up before Consul has detected the failure.
	wait := consulexec.OnSubmit(func() { waitUntilDown(t, client, "client-3") })

	result, err := testutil.RunWithConsumer(t.Context(), t, "true",
		consulexec.WithClient(killingClient), consulexec.WithNodes("client-3"), wait)

	checkStates(t, result, "client-3: down")
	if !result.Submitted || !result.Done {
		t.Errorf("Submitted is %t and Done is %t (error %v), want both", result.Submitted, result.Done, err)
	}
}

// beforeEvents is an http.RoundTripper that calls the function before it passes an event on.
type beforeEvents func()

func (f beforeEvents) RoundTrip(request *http.Request) (*http.Response, error) {
	if strings.HasPrefix(request.URL.Path, "/v1/event/fire/") {
		f()
	}
	return http.DefaultTransport.RoundTrip(request)
}

// waitUntilDown waits until Consul has detected that a node's agent has failed.
func waitUntilDown(t *testing.T, client *api.Client, name string) {
	t.Helper()
	waitUntil(t, "the catalog says that "+name+" is down", func() bool {
		checks, _, _ := client.Health().Node(name, nil)
		return checks.AggregatedStatus() == api.HealthCritical
	})
}

// testNodeLeavesAndJoins makes one short run after another, while client-4 leaves the
// cluster and joins it again, twice.
func testNodeLeavesAndJoins(t *testing.T, cluster *devcluster.Cluster) {
	var finished atomic.Bool
	go func() {
		defer finished.Store(true)
		for range 2 {
			leaveErr := cluster.Stop("client-4")
			joinErr := cluster.Restart("client-4")
			if err := errors.Join(leaveErr, joinErr); err != nil {
				t.Error(err)
			}
		}
	}()

	for !finished.Load() {
		var targets []string
		result, err := testutil.RunWithConsumer(t.Context(), t, "true",
			longAckTimeout,
			consulexec.WithClient(cluster.Client("server-1")),
			consulexec.OnEvent(func(event consulexec.Event) {
				if event.Type == consulexec.EventTargets {
					targets = event.Nodes
				}
			}))

		states := testutil.States(result)
		othersSucceeded := strings.HasPrefix(states, firstClientsSucceeded) &&
			strings.HasSuffix(states, "server-1: exit 0")
		if !result.Done || !othersSucceeded {
			t.Errorf("got the states %q and the error %v, want a success on all other nodes", states, err)
		}
		checkNodeInTransit(t, result, "client-4", slices.Contains(targets, "client-4"))
	}
}

// checkNodeInTransit checks what a run says about a node that may be leaving or joining, if all
// others have succeeded. isTarget says whether the run has found it alive at the start.
//
// No single outcome can be demanded. An agent that leaves still runs jobs for seconds after the
// catalog has dropped it, and may exit in the middle of one. Gossip may also call it failed.
func checkNodeInTransit(t *testing.T, result *consulexec.Result, name string, isTarget bool) {
	t.Helper()
	n, isInResult := result.Node(name)

	switch {
	case !isInResult && isTarget:
		t.Errorf("%s is a target, but is not in the result", name)
	case !isInResult, n.Err == nil && isTarget:
		checkErrorText(t, result.Err(), "")
	case n.Err == nil:
		// It was not selected. That is fine if the catalog has listed it soon afterwards.
		if result.Err() != nil {
			checkErrorText(t, result.Err(), name+" acknowledged the job, and was not selected")
		}
	case result.Err() == nil:
		t.Errorf("%s has the error %q, but the run has none", name, n.Err)
	case n.State == consulexec.StateLost:
		if n.Acked.IsZero() {
			t.Errorf("%s is lost (%v) without having acknowledged the job", name, n.Err)
		}
	case n.State != consulexec.StateDown && n.State != consulexec.StateNoResponse:
		t.Errorf("%s has the error %q, want it to be lost, down or silent", name, n.Err)
	}
}
