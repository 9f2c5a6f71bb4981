package consulexec_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// These tests run the loop of ExampleWithID_reconcile.

// reconciledNames are the nodes of the service web.
var reconciledNames = []string{"web-01", "web-02", "web-03"}

// reconciledNodes returns a server, and the nodes of web, which run handler in place of any command.
func reconciledNodes(handler exectest.Handler) []exectest.Option {
	nodes := []exectest.Option{exectest.Node("srv-1", exectest.ExecDisabled())}
	for _, name := range reconciledNames {
		nodes = append(nodes, testutil.Node(name, handler, exectest.WithService("web")))
	}
	return nodes
}

// checkExecutions checks how often each of reconciledNames has run a command.
func checkExecutions(t *testing.T, srv *exectest.Server, want ...int) {
	t.Helper()

	var got []int
	for _, name := range reconciledNames {
		got = append(got, srv.Executions(name))
	}
	if !slices.Equal(got, want) {
		t.Errorf("the nodes have run the command %v times, want %v", got, want)
	}
}

// reconcilerRound is long enough for the pause of reconcile, and for a call that need not wait.
const reconcilerRound = 65 * time.Second

// A runningReconciler is reconcile on a goroutine of its own, until the test ends.
type runningReconciler struct {
	ended chan error

	mu     sync.Mutex // guards alerts
	alerts []string   // such as "web-01: lost"
}

// startReconciler starts reconcile, and lets it make its first call. The test must be in a bubble.
func startReconciler(t *testing.T, srv *exectest.Server) *runningReconciler {
	r := &runningReconciler{ended: make(chan error, 1)}
	alert := func(node consulexec.NodeResult) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.alerts = append(r.alerts, node.Node+": "+string(node.State))
	}

	var task sync.WaitGroup
	task.Go(func() { r.ended <- reconcile(t.Context(), srv.Client(), alert) })
	t.Cleanup(task.Wait)

	time.Sleep(10 * time.Second)
	return r
}

func (r *runningReconciler) checkAlerts(t *testing.T, want ...string) {
	t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()

	if !slices.Equal(r.alerts, want) {
		t.Errorf("got the alerts %q, want %q", r.alerts, want)
	}
}

// checkIdleRoundContactsNoNode checks that the reconciler makes a call, and fires no event.
func checkIdleRoundContactsNoNode(t *testing.T, srv *exectest.Server) {
	t.Helper()

	numEarlier := len(srv.Requests())
	time.Sleep(reconcilerRound)
	requests := srv.Requests()[numEarlier:]

	firesEvent := func(r exectest.Request) bool { return r.Path == "/v1/event/fire/_rexec" }
	if len(requests) == 0 || slices.ContainsFunc(requests, firesEvent) {
		t.Errorf("an idle round has made %d requests, want some, and no event among them", len(requests))
	}
}

func TestReconcilerReachesEachNodeOnceAsTheFleetChanges(t *testing.T) {
	testutil.Bubble(t, reconciledNodes(testutil.Up), func(t *testing.T, srv *exectest.Server) {
		// The service has no node yet.
		for _, name := range reconciledNames {
			srv.Leave(name)
		}
		r := startReconciler(t, srv)

		// Two nodes join, and one of them crashes at once.
		srv.StartAgent("web-01")
		srv.StartAgent("web-02")
		srv.KillAgent("web-02")
		time.Sleep(reconcilerRound)
		checkExecutions(t, srv, 1, 0, 0)
		checkIdleRoundContactsNoNode(t, srv)

		// The service is scaled to zero, and then Consul is away.
		srv.Leave("web-01")
		srv.Leave("web-02")
		time.Sleep(reconcilerRound)
		endOutage := srv.Fault(exectest.Fault{Do: exectest.RefuseConnection})
		time.Sleep(reconcilerRound)
		endOutage()

		// Three new machines join. One has the name of a node that has run the command.
		for _, name := range reconciledNames {
			srv.StartAgent(name)
			srv.RebootWithoutState(name)
		}
		time.Sleep(reconcilerRound)
		checkExecutions(t, srv, 1, 1, 1)
		r.checkAlerts(t)
	})
}

func TestReconcilerReportsAProblemOnceAndContinues(t *testing.T) {
	tests := []struct {
		name      string
		command   exectest.Handler // of web-01
		isRetired bool             // web-01 leaves after ten seconds
		takes     time.Duration    // until the first call has ended
		wantAlert string
	}{
		{name: "a command fails", command: exectest.Answer("", 1), wantAlert: "web-01: failed"},
		{
			name:      "a command hangs",
			command:   exectest.NeverExit,
			takes:     5 * time.Minute,
			wantAlert: "web-01: failed",
		},
		{
			name:      "a node is retired in the middle of the command",
			command:   exectest.NeverExit,
			isRetired: true,
			takes:     150 * time.Second,
			wantAlert: "web-01: lost",
		},
	}
	for _, test := range tests {
		nodes := reconciledNodes(func(ctx context.Context, job *exectest.Job) int {
			if job.Node == "web-01" {
				return test.command(ctx, job)
			}
			return 0
		})
		t.Run(test.name, func(t *testing.T) {
			testutil.Bubble(t, nodes, func(t *testing.T, srv *exectest.Server) {
				srv.Leave("web-02")
				srv.Leave("web-03")
				r := startReconciler(t, srv)
				if test.isRetired {
					srv.Leave("web-01")
				}
				time.Sleep(test.takes)

				// If later calls waited for web-01 again, these nodes would not get their turn.
				srv.StartAgent("web-02")
				time.Sleep(reconcilerRound)
				srv.StartAgent("web-03")
				time.Sleep(reconcilerRound)

				checkExecutions(t, srv, 1, 1, 1)
				checkIdleRoundContactsNoNode(t, srv)
				r.checkAlerts(t, test.wantAlert)
			})
		})
	}
}

func TestReconcilerContinuesYearsLaterUntilItIsStopped(t *testing.T) {
	testutil.Bubble(t, reconciledNodes(testutil.Up), func(t *testing.T, srv *exectest.Server) {
		srv.Leave("web-03")
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		if err := reconcile(ctx, srv.Client(), nil); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("the first reconciler has ended with the error %v, want that of the context", err)
		}

		time.Sleep(9 * 365 * 24 * time.Hour)
		srv.StartAgent("web-03")
		replicas := []*runningReconciler{startReconciler(t, srv), startReconciler(t, srv)}
		checkExecutions(t, srv, 1, 1, 1)

		_, err := consulexec.Stop(t.Context(), "enroll-v1", consulexec.WithClient(srv.Client()))
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range replicas {
			select {
			case err := <-r.ended:
				if !errors.Is(err, consulexec.ErrStopped) {
					t.Errorf("a reconciler has ended with the error %v, want ErrStopped", err)
				}
			case <-time.After(reconcilerRound):
				t.Error("a reconciler keeps running after Stop, want it to end")
			}
		}
	})
}
