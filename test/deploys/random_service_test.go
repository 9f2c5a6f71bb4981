package deploys

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/exectest"
)

// This file has the service of the random test: what releases do to it, and what its checks show of that.

// checkLag is how long a check takes to notice a change. The guides demand twice that of the wait for health.
const checkLag = minHealthyTime / 2

// A defect is what a release does wrong on a node.
type defect string

const (
	noDefect      defect = ""
	failsEarly    defect = "fails before the restart"
	failsToStart  defect = "fails to start"
	diesSilently  defect = "exits with 0, and is dead"
	deregisters   defect = "exits with 0, and is not registered"
	losesInstance defect = "loses an instance"
	neverEnds     defect = "hangs"
)

var (
	defects      = []defect{failsEarly, failsToStart, diesSilently, deregisters, losesInstance, neverEnds}
	allInstances = []string{"web-a", "web-b"}
)

// A webService knows which nodes really serve. It fails the test if a command takes one that the floor needs.
type webService struct {
	fleet  *fleet
	drains bool // commands put their node into maintenance, and end that if they get to their end

	mu      sync.Mutex
	servers map[string]*webServer
}

// A webServer is the service on one node.
type webServer struct {
	isUp      bool
	seemsUp   bool // to its checks
	isDrained bool
	instances []string
}

func (s *webServer) isServing() bool {
	return s.isUp && !s.isDrained && len(s.instances) > 0
}

func newWebService(f *fleet, drains bool) *webService {
	w := &webService{fleet: f, drains: drains, servers: make(map[string]*webServer)}
	for _, name := range f.names {
		w.servers[name] = &webServer{isUp: true, seemsUp: true, instances: allInstances}
		f.register(name, allInstances...)
	}

	// No poll may come between the steps of publish, because it would see a dead service as passing.
	exclusively := func(rw http.ResponseWriter, r *http.Request, next http.Handler) {
		w.mu.Lock()
		defer w.mu.Unlock()
		next.ServeHTTP(rw, r)
	}
	f.Fault(exectest.Fault{Match: exectest.Path(http.MethodGet, "/v1/health/"), Do: exclusively})
	return w
}

// script returns a command that restarts the service, which takes so long.
func (w *webService) script(duration time.Duration, flaw defect) script {
	return func(ctx context.Context, f *fleet, node string) int {
		if flaw == failsEarly {
			return 1
		}
		w.update(node, func(s *webServer) {
			w.checkFloor(node)
			s.isUp = false
			s.isDrained = w.drains
		})

		if flaw == neverEnds {
			return hangs(ctx, f, node)
		}
		if !sleep(ctx, duration) || flaw == failsToStart {
			return 1
		}

		w.update(node, func(s *webServer) {
			s.isUp = flaw != diesSilently
			s.isDrained = false
			s.instances = instancesWith(flaw)
		})
		return 0
	}
}

func instancesWith(flaw defect) []string {
	switch flaw {
	case deregisters:
		return nil
	case losesInstance:
		return allInstances[:1]
	default:
		return allInstances
	}
}

// update changes the service on a node. Consul sees that at once, except for what the checks have to notice.
func (w *webService) update(name string, change func(*webServer)) {
	w.mu.Lock()
	defer w.mu.Unlock()

	s := w.servers[name]
	change(s)
	w.publish(name)

	isUp := s.isUp
	w.fleet.after(checkLag, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		s.seemsUp = isUp
		w.publish(name)
	})
}

// publish tells Consul about a node. The caller holds mu.
func (w *webService) publish(name string) {
	s := w.servers[name]
	w.fleet.register(name, s.instances...)
	for _, id := range s.instances {
		if !s.seemsUp {
			w.fleet.SetHealth(name, id, api.HealthCritical)
		}
		if s.isDrained {
			w.fleet.SetHealth(name, id, api.HealthMaint)
		}
	}
}

// checkFloor is for a node that is about to stop. The caller holds mu.
func (w *webService) checkFloor(taken string) {
	if !w.servers[taken].isServing() {
		return
	}

	var others []string
	for _, name := range w.fleet.names {
		if name != taken && w.servers[name].isServing() {
			others = append(others, name)
		}
	}
	if floor := len(w.servers) / 2; len(others) < floor {
		w.fleet.t.Errorf("a command stops %s while only %v serve, want %d others", taken, others, floor)
	}
}

// isIntact reports whether a node serves with all its instances.
func (w *webService) isIntact(name string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	s := w.servers[name]
	return s.isServing() && len(s.instances) == len(allInstances)
}
