package scenarios

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

func TestDatacenterOfTheClientNeedsTheOptionUnlessItIsTheAgents(t *testing.T) {
	t.Parallel()
	dc2 := exectest.Datacenter("dc2", testutil.Node("far-1", exectest.Answer("", 0)))

	withCluster(t, webFleet(1), func(t *testing.T, c *cluster) {
		clientFor := func(datacenter string) consulexec.Option {
			config := c.Config()
			config.Datacenter = datacenter
			client, err := api.NewClient(config)
			checkNoError(t, err)
			return consulexec.WithClient(client)
		}
		web := consulexec.WithService("web")

		const advice = "give it to WithDatacenter too"
		_, err := consulexec.Run(t.Context(), "x", clientFor("dc2"))
		checkErrorText(t, err, advice)
		_, err = consulexec.Stop(t.Context(), runID, clientFor("dc2"))
		checkErrorText(t, err, advice)
		c.checkStartedOn("")

		result, _ := consulexec.Run(t.Context(), "x", clientFor("dc2"), consulexec.WithDatacenter("dc2"))
		checkStates(t, result, "far-1: exit 0")
		result, _ = consulexec.Run(t.Context(), "x", clientFor("dc2"), consulexec.WithDatacenter("dc1"), web)
		checkStates(t, result, "n01: exit 0")
		result, _ = consulexec.Run(t.Context(), "x", clientFor("dc1"), web)
		checkStates(t, result, "n01: exit 0")
	}, dc2)
}

// The calls make as many kinds of requests as they can. Without one of these options, most would still
// succeed, but with the nodes, records or permissions of somebody else.
func TestEveryRequestHasTheDatacenterTokenAndPrefixOfItsCall(t *testing.T) {
	t.Parallel()
	const prefix = "team"
	web := exectest.WithService("web")
	dc2 := exectest.Datacenter("dc2",
		exectest.Node("far-server"),
		testutil.Node("far-1", sleeps(20*time.Second), web, exectest.MissEvents(1)),
		exectest.Node("far-2", execDisabled),
		exectest.Node("far-3", exectest.External()))

	withCluster(t, webFleet(1), func(t *testing.T, c *cluster) {
		far := withRunToken(c.client(), consulexec.WithDatacenter("dc2"), consulexec.WithPrefix(prefix))
		deploy := slices.Concat(far, checkedWeb(withID, withoutFloor, approvingGate))
		rollback := slices.Concat(far, rollingBack(withoutFloor, approvingGate))

		// A run without an ID has a silent node, and kills its command.
		result, _ := c.runWithTimeout(10*time.Second, slices.Concat(far, options{
			killOnCancel, consulexec.WithoutServers(), consulexec.WithFilter("Node != x"),
		})...)
		checkStates(t, result, "far-1: killed, far-2: no response")
		checkText(t, "Datacenter", result.Datacenter, "dc2")

		// A deploy is followed until it is interrupted. Meanwhile its rollback is planned, and has to wait.
		ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
		defer cancel()
		interrupted := newExec(t, deploy...)
		checkNoError(t, interrupted.Start(ctx))
		time.Sleep(5 * time.Second)
		_, err := newExec(t, rollback...).Plan(t.Context())
		checkNoError(t, err)
		_, err = c.runWithTimeout(5*time.Second, rollback...)
		checkErrorIs(t, err, context.DeadlineExceeded)
		for _, err := range consulexec.Follow(t.Context(), runID, far...) {
			checkNoError(t, err)
		}
		interrupted.Wait()

		// Its rollback has to collect the outcome, and finds no instance of the service.
		webDeregisters(c, "far-1")
		time.AfterFunc(20*time.Second, func() { webRegisters(c, "far-1") })
		_, err = c.runUnchecked(rollback...)
		checkNoError(t, err)

		_, _, err = newExec(t, append(deploy, consulexec.WithoutNodes("typo"))...).Targets(t.Context())
		checkErrorText(t, err, unknownName)
		_, err = consulexec.Status(t.Context(), undoID, far...)
		checkNoError(t, err)
		_, err = consulexec.OutputOf(t.Context(), undoID, far...)
		checkNoError(t, err)
		_, err = consulexec.Stop(t.Context(), undoID, far...)
		checkNoError(t, err)
		_, err = c.runUnchecked(rollback...)
		checkErrorIs(t, err, consulexec.ErrStopped)
		for _, err := range consulexec.ListRuns(t.Context(), far...) {
			checkNoError(t, err)
		}

		// A much later run sweeps their records.
		time.Sleep(3 * 24 * time.Hour)
		_, err = c.runUnchecked(slices.Concat(far, retrying(withoutFloor))...)
		checkNoError(t, err)

		c.checkStartedOn("")
		for _, r := range c.Requests() {
			mayBeOutdated := r.Query.Has("stale") || r.Query.Has("cached")
			if r.Token != runToken || r.Query.Get("dc") != "dc2" || mayBeOutdated {
				t.Fatalf("%s %s?%s has the token %q, want it to ask the leader of dc2 with %q",
					r.Method, r.Path, r.Query.Encode(), r.Token, runToken)
			}
			for _, key := range keysOfRequest(t, r) {
				if !strings.HasPrefix(key, prefix+"/") {
					t.Fatalf("%s %s uses the key %s, want one under %s/", r.Method, r.Path, key, prefix)
				}
			}
		}
	}, dc2)
}

// keysOfRequest returns the keys that a request reads or writes.
func keysOfRequest(t *testing.T, r exectest.Request) []string {
	if key, ok := strings.CutPrefix(r.Path, "/v1/kv/"); ok {
		return []string{key}
	}
	if r.Path != "/v1/txn" {
		return nil
	}

	var ops api.TxnOps
	checkNoError(t, json.Unmarshal(r.Body, &ops))
	var keys []string
	for _, op := range ops {
		keys = append(keys, op.KV.Key)
	}
	return keys
}
