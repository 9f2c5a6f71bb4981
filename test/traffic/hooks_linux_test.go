//go:build long

package traffic

import (
	"fmt"
	"net/http"
	"slices"
	"time"
)

// ServeHTTP does the work of the nodes' command hook. The path is its argument, and the query its node.
func (tr *trial) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	i := slices.IndexFunc(tr.cluster.nodes, func(n *webNode) bool { return n.name == r.URL.RawQuery })
	n := tr.cluster.nodes[i]

	switch r.URL.Path {
	case "/drain":
		tr.drain(n)
	case "/restart":
		tr.restart(n)
		if n.installed() == failsRestart {
			w.WriteHeader(http.StatusInternalServerError)
		}
	case "/start":
		fmt.Fprint(w, tr.start(n))
	case "/rejoin":
		tr.rejoin(n)
	}
}

// drain replaces the script's sleep.
func (tr *trial) drain(n *webNode) {
	tr.await("HAProxy has dropped "+n.name, func() bool { return tr.cluster.balancer.hasDropped(n) })

	now := time.Now()
	tr.await("the last requests have ended", func() bool { return tr.load.hasEndedUpTo(now) })
}

// restart replaces systemctl. Like that, it returns before the service has opened its port.
func (tr *trial) restart(n *webNode) {
	if tr.holdAfterCanary.Load() && len(tr.restartsSoFar()) > 0 {
		tr.held.Add(1)
		tr.await("the next job has begun", func() bool { return !tr.holdAfterCanary.Load() })
	}

	if !*guideTimes {
		// If the node still gets requests, it takes no bad luck to lose one.
		n.stopAtRequest.Store(true)
		tr.await(n.name+" gets a request or is dropped", func() bool {
			return !n.isRunning() || tr.cluster.balancer.hasDropped(n)
		})
	}
	n.stop()

	tr.mu.Lock()
	tr.restarts = append(tr.restarts, restart{node: n, at: time.Now()})
	tr.mu.Unlock()

	if *guideTimes && n.canStart() {
		tr.startAfter(n, 5*time.Second)
	}
}

// start replaces the time that the service takes to start, and that for which curl tries a dead one. It runs
// just before curl, and returns further flags for it.
func (tr *trial) start(n *webNode) (curlFlags string) {
	now := time.Now()
	tr.await("Consul knows that "+n.name+" is down", func() bool { return tr.cluster.isCritical(n) })
	tr.await("requests have flowed while "+n.name+" is down", func() bool { return tr.hasFlowedSince(now) })

	if !n.canStart() {
		n.isKnownDead.Store(true)
		return "--retry 0"
	}
	tr.startAfter(n, 500*time.Millisecond) // so that curl normally has to retry
	return ""
}

// hasFlowedSince reports whether enough requests have begun and ended to give each node two.
func (tr *trial) hasFlowedSince(start time.Time) bool {
	enough := 2 * len(tr.cluster.nodes)
	requests := tr.load.since(start)
	return len(requests) >= enough && tr.load.hasEndedUpTo(requests[enough-1].began)
}

func (tr *trial) startAfter(n *webNode, delay time.Duration) {
	tr.starting.Go(func() {
		time.Sleep(delay)
		if err := n.start(); err != nil {
			tr.t.Error(err)
		}
	})
}

// rejoin runs after the end of the maintenance. It replaces -min-healthy-time, during which HAProxy takes a
// batch back before the next is drained.
func (tr *trial) rejoin(n *webNode) {
	switch {
	case n.isRunning():
		tr.await("HAProxy uses "+n.name, func() bool { return tr.cluster.balancer.uses(n) })
	case !n.isKnownDead.Swap(false):
		// With the guide's interval, the check would still pass, and the node would get requests.
		tr.t.Errorf("%s has ended its maintenance without waiting for the service", n.name)
	}
}

// await is like mustWait, but for other goroutines than the test's. After a failure it no longer waits.
func (tr *trial) await(what string, isTrue func() bool) {
	if err := waitUntil(tr.t.Context(), what, func() bool { return tr.t.Failed() || isTrue() }); err != nil {
		tr.t.Error(err)
	}
}
