package scenarios

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"sort"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// A node that gets a status query before the command never starts it. So one event for all nodes may
// replace the many that name the nodes of a query only if the other nodes are fenced.
func TestQueryToAllNodesNeedsAFenceOnTheOthers(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name          string
		isLocked      bool // another program holds the ack of the late node until the next event
		isDenied      bool
		wantBroadcast bool
		wantLateRuns  int
	}{
		{name: "the fence holds", wantBroadcast: true, wantLateRuns: 1},
		{name: "another program has locked an ack", isLocked: true, wantLateRuns: 1},
		{name: "Consul refuses the fence", isDenied: true},
	}

	// All numbered nodes are queried, because their agents give up. Their names do not share an event.
	nodes := []nodeSpec{node("done", succeeds), node("late", succeeds, exectest.MissEvents(1))}
	for i := range 40 {
		nodes = append(nodes, node(strings.Repeat(fmt.Sprint(10+i), 90), sleepsUnreported(time.Second)))
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			withCluster(t, nodes, func(t *testing.T, c *cluster) {
				// The late node gets no offer until the query has gone out.
				isForLate := func(r *http.Request) bool {
					return eventFires(r) && strings.Contains(r.URL.Query().Get("node"), "late")
				}
				stopLosing := c.Fault(exectest.Fault{Match: isForLate, Do: lostInGossip})

				c.fail(transactions, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					// Only a query has a reason to fence a node that is done.
					dispatch, isFenceOfQuery := strings.CutSuffix(lockedKey(r, "/done/ack"), "/done/ack")
					if isFenceOfQuery {
						time.AfterFunc(5*time.Second, stopLosing)
					}
					if isFenceOfQuery && tt.isLocked {
						c.lockUntilNextEvent(dispatch + "/late/ack")
					}
					if isFenceOfQuery && tt.isDenied {
						deny(w, r, next)
						return
					}
					next.ServeHTTP(w, r)
				})

				_, err := c.run(withRecovery, consulexec.WithAckTimeout(2*time.Minute))

				checkFlag(t, "whether the run has failed", err != nil, tt.isDenied)
				checkFlag(t, "whether a query went to all nodes", c.countBroadcasts() > 1, tt.wantBroadcast)
				c.checkTimesRun(tt.wantLateRuns, "late")
				for _, name := range c.names {
					if name != "late" {
						c.checkTimesRun(1, name)
					}
				}
			})
		})
	}
}

// Any agent could replace the job of a query or a kill by a command of its own.
func TestEveryEventForAllNodesFencesTheExcludedServers(t *testing.T) {
	t.Parallel()
	nodes := append(fleet(), longNamedNodes()...)
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		var fences atomic.Int64
		c.fail(transactions, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if lockedKey(r, "/server/ack") != "" {
				fences.Add(1)
			}
			next.ServeHTTP(w, r)
		})
		time.AfterFunc(time.Second, c.destroySessions)

		c.runWithTimeout(8*time.Second, consulexec.WithoutServers(), withRecovery, killOnCancel)

		if events := c.countBroadcasts(); events != 3 || fences.Load() != 3 {
			t.Errorf("got %d events for all nodes and %d fences, want those of an offer, a query and a kill",
				events, fences.Load())
		}
	})
}

// longNamedNodes returns so many nodes with such long names that a query prefers one event for all nodes.
func longNamedNodes(agent ...exectest.NodeOption) []nodeSpec {
	var nodes []nodeSpec
	for i := range 40 {
		nodes = append(nodes, node(strings.Repeat(fmt.Sprint(10+i), 90), runsForever, agent...))
	}
	return nodes
}

// The pattern fits only into the first event of a session, which has the shortest prefix.
func TestKillWorksWithTheLongestPattern(t *testing.T) {
	t.Parallel()
	nodes := append(longNamedNodes(), node("0", chatters))
	tests := map[string]options{"known nodes": nil, "unknown nodes": {consulexec.WithoutDiscovery()}}
	for name, opts := range tests {
		t.Run(name, func(t *testing.T) {
			withCluster(t, nodes, func(t *testing.T, c *cluster) {
				padded := func(length int) options {
					pattern := consulexec.WithNodeRegexp(".|" + strings.Repeat("x", length))
					return append(options{c.client(), killOnCancel, pattern}, opts...)
				}
				tooLong := sort.Search(1000, func(length int) bool {
					_, err := consulexec.New("x", padded(length)...)
					return err != nil
				})

				result, _ := c.runWithTimeout(3*time.Second, padded(tooLong-1)...)

				c.checkTimesRun(len(c.names), c.names...)
				checkFlag(t, "whether a command is running", slices.ContainsFunc(c.names, c.isRunning), false)
				if name == "known nodes" {
					c.checkAllOutput(result)
				}
			})
		})
	}
}

func TestKillReachesManyNodesThatHaveLostTheService(t *testing.T) {
	t.Parallel()
	withCluster(t, longNamedNodes(exectest.WithService("web")), func(t *testing.T, c *cluster) {
		deregister := consulexec.OnAck(func(name string) { webDeregisters(c, name) })

		c.runWithTimeout(time.Second, consulexec.WithServiceIDRegexp("web"), killOnCancel, deregister)

		c.checkTimesRun(len(c.names), c.names...)
		checkFlag(t, "whether a command is running", slices.ContainsFunc(c.names, c.isRunning), false)
	})
}

// The kill could end what a finished command has left in the background.
func TestKillOfManyNodesSparesOneThatIsDone(t *testing.T) {
	t.Parallel()
	withCluster(t, append(longNamedNodes(), node("done", succeeds)), func(t *testing.T, c *cluster) {
		c.runWithTimeout(time.Second, killOnCancel)

		isFence := func(r exectest.Request) bool {
			return strings.Contains(string(r.Body), `"lock"`) && strings.Contains(string(r.Body), "/done/ack")
		}
		checkFlag(t, "whether the kill went to all nodes", c.countBroadcasts() > 1, true)
		checkFlag(t, "whether the node was fenced", slices.ContainsFunc(c.Requests(), isFence), true)
	})
}

// Such a run cannot fence the nodes that it has not heard of.
func TestRunWithUnknownNodesQueriesByName(t *testing.T) {
	t.Parallel()
	withCluster(t, longNamedNodes(), func(t *testing.T, c *cluster) {
		time.AfterFunc(6*time.Second, c.destroySessions)

		c.runWithTimeout(12*time.Second, consulexec.WithoutDiscovery(), withRecovery)

		checkFlag(t, "whether a query went out", c.countEvents() > 1, true)
		checkFlag(t, "whether it went to all nodes", c.countBroadcasts() > 1, false)
	})
}

// countBroadcasts returns how many events have named no node.
func (c *cluster) countBroadcasts() int {
	count := 0
	for _, r := range c.Requests() {
		if strings.HasPrefix(r.Path, "/v1/event/fire/") && r.Query.Get("node") == "" {
			count++
		}
	}
	return count
}

// lockedKey returns the key with this suffix that a transaction locks, or "".
func lockedKey(r *http.Request, suffix string) string {
	var ops api.TxnOps
	if err := json.Unmarshal(testutil.PeekBody(r), &ops); err != nil {
		return ""
	}
	for _, op := range ops {
		if op.KV != nil && op.KV.Verb == api.KVLock && strings.HasSuffix(op.KV.Key, suffix) {
			return op.KV.Key
		}
	}
	return ""
}

// The caller has seen no ack when its session is lost. Only the record can say which node has the command.
func TestNodeInDoubtGetsTheJobAgainOnlyIfItHasNotAcked(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{
		node("server", succeeds),
		node("acks", runsForever),
		node("misses", succeeds, exectest.MissEvents(1)),
	}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		loseSession := consulexec.OnSubmit(func() {
			time.Sleep(time.Second)
			c.destroySessions()
			c.RebootWithoutState("acks") // so the runner would not prevent a second execution
		})

		result, _ := c.run(withID, consulexec.WithNodes("acks", "misses"), loseSession)

		checkStates(t, result, "acks: lost, misses: exit 0")
		c.checkTimesRun(1, "acks")
		c.checkTimesRun(1, "misses")
	})
}

// lockUntilNextEvent locks a key with a session that no run knows, and deletes it before the next event
// is fired.
func (c *cluster) lockUntilNextEvent(key string) {
	session, _, err := c.Client().Session().Create(nil, nil)
	checkNoError(c.t, err)
	_, _, err = c.Client().KV().Acquire(&api.KVPair{Key: key, Session: session}, nil)
	checkNoError(c.t, err)

	c.failTimes(1, eventFires, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		_, err := c.Client().KV().Delete(key, nil)
		checkNoError(c.t, err)
		next.ServeHTTP(w, r)
	})
}
