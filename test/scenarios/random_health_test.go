package scenarios

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// Callers share a rollout in batches of one, while they die and requests fail. In half of the rollouts,
// the release breaks one node within the minimum time. Whatever happens, these rules hold:
//
//   - No node starts less than the minimum time after the command has ended on another.
//   - No node starts after the one that breaks, and neither a call nor Status reports a success.
//   - Without such a node, the rollout can be finished.
func TestRandomRolloutsWaitForHealth(t *testing.T) {
	t.Parallel()
	for seed := range testenv.Seeds(32) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			runRandomHealthRollout(t, seed, 0)
		})
	}
}

func TestRandomRolloutsWaitForHealthWithBriefPolls(t *testing.T) {
	t.Parallel()
	for seed := range testenv.Seeds(2) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			runRandomHealthRollout(t, seed, minNodesForBrief)
		})
	}
}

// A release is the command of a random rollout, and what it has done on all nodes.
type release struct {
	cluster     *cluster
	breaks      string // the name of a node, or empty
	breaksAfter time.Duration

	mu        sync.Mutex // guards the fields below
	endsAt    time.Time  // on the last node
	hasBroken bool       // or will
}

// command returns the command of a node. It checks that the node may start.
func (r *release) command(name string, takes time.Duration) exectest.Handler {
	return func(ctx context.Context, j *exectest.Job) int {
		r.mu.Lock()
		if pause := time.Since(r.endsAt); pause < minHealthyTime || r.hasBroken {
			r.cluster.t.Errorf("%s has started %v after the last node; the one that breaks is %q",
				name, pause, r.breaks)
		}
		r.endsAt = time.Now().Add(takes)
		r.hasBroken = r.hasBroken || name == r.breaks
		r.mu.Unlock()

		if name == r.breaks {
			time.AfterFunc(takes+r.breaksAfter, func() {
				r.cluster.SetHealth(name, "web", api.HealthCritical)
			})
		}
		return sleeps(takes)(ctx, j)
	}
}

func runRandomHealthRollout(t *testing.T, seed uint64, numBystanders int) {
	g := &generator{rand: rand.New(rand.NewPCG(seed, 2))}
	r := &release{breaksAfter: g.upTo(minHealthyTime - time.Second)}

	nodes := webFleet(3)
	for i := 1; i < len(nodes); i++ {
		nodes[i].command = r.command(nodes[i].name, g.upTo(5*time.Second))
	}
	if g.oneIn(2) {
		r.breaks = pick(g, nodes[1:]).name
	}
	nodes = append(nodes, bystanders(numBystanders)...)

	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		c.concurrentCallers = true
		r.cluster = c
		for range g.rand.IntN(4) {
			outage := timedFault{after: g.upTo(time.Minute)}
			outage.do = failingFor(g.upTo(time.Minute), allRequests, refuse)
			fault := pick(g, []timedFault{g.requestFault(), outage})
			time.AfterFunc(fault.after, func() { fault.do(c) })
		}

		hasGates := false
		var callers sync.WaitGroup
		for i := range 1 + g.rand.IntN(3) {
			deadline := time.Second + g.upTo(9*time.Second)
			opts := checkedWeb(withID, onFleet, batchesOfOne, consulexec.WithHealthyDeadline(deadline))
			if g.oneIn(3) {
				hasGates = true
				gateTakes := g.upTo(15 * time.Second)
				opts = append(opts, gateThat(func([]string) { time.Sleep(gateTakes) }))
			}
			startAfter := g.upTo(30 * time.Second)
			diesAt := pick(g, []int{1 + g.rand.IntN(120), maxRequests})

			callers.Go(func() {
				time.Sleep(startAfter)
				result := c.runUntilRequest(diesAt, fmt.Sprint("caller-", i), opts)
				if errors.Is(result.Err(), consulexec.ErrIDConflict) {
					checkErrorText(t, result.Err(), "WithGate")
					result = c.runUntilRequest(diesAt, fmt.Sprint("gated-", i), append(opts, approvingGate))
				}
				checkWasLetIn(t, result)
				if result.Err() == nil && r.breaks != "" {
					t.Errorf("caller %d has succeeded, although %s breaks", i, r.breaks)
				}
			})
		}
		callers.Wait()
		time.Sleep(5 * time.Minute) // the faults end, and sessions that were left expire

		status := c.checkStatusAtRest()
		if status != nil && status.Err() == nil && r.breaks != "" {
			t.Errorf("Status shows a success, although %s breaks", r.breaks)
		}

		opts := checkedWeb(batchesOfOne, consulexec.WithHealthyDeadline(time.Second))
		if hasGates {
			opts = append(opts, approvingGate)
		}
		result := c.rollOut(opts...)
		checkWasLetIn(t, result)
		status = c.checkStatusAtRest()
		checkFlag(t, "whether the last call has succeeded", result.Err() == nil, r.breaks == "")
		checkFlag(t, "whether Status shows a success", status.Err() == nil, r.breaks == "")
	})
}

// checkWasLetIn checks that neither a refusal nor the floor has ended a call. It would prove nothing about
// the waits then.
func checkWasLetIn(t *testing.T, result *consulexec.Result) {
	t.Helper()
	err := result.Err()
	obstacles := []error{
		consulexec.ErrIDConflict, consulexec.ErrBusy, consulexec.ErrSuperseded, consulexec.ErrMinAvailable,
	}
	if slices.ContainsFunc(obstacles, func(obstacle error) bool { return errors.Is(err, obstacle) }) {
		t.Errorf("got the error %q, want a call that only its waits hold back", err)
	}
}

// runUntilRequest makes a call that dies at the request with this number.
func (c *cluster) runUntilRequest(number int, token string, opts options) *consulexec.Result {
	ctx, kill := context.WithTimeout(c.t.Context(), callTimeout)
	defer kill()

	var requests atomic.Int64
	c.Fault(exectest.Fault{
		Match: func(r *http.Request) bool { return fromToken(token)(r) && int(requests.Add(1)) >= number },
		Do: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			kill()
			refuse(w, r, next)
		},
	})

	result, _ := c.runContext(ctx, append(opts, consulexec.WithToken(token))...)
	return result
}
