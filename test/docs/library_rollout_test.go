package docs

import (
	"context"
	"errors"
	"log"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// webScript stands for the guide's deploy.sh. The nodes of these tests only pretend to run it.
const webScript = "#!/bin/sh\necho \"$1\"\n"

func deployOptions(client *api.Client, id, release string) []consulexec.Option {
	return []consulexec.Option{
		consulexec.WithClient(client),
		consulexec.WithID(id, 7*24*time.Hour),
		consulexec.WithArgs(release),
		consulexec.WithService("web"),
		consulexec.WithBatches("1", "50%"),
		consulexec.WithMinAvailable("50%"),
		consulexec.WithMinHealthyTime(30 * time.Second),
		consulexec.WithHealthyDeadline(30 * time.Second),
		consulexec.WithCommandTimeout(5 * time.Minute),
		consulexec.WithoutOutput(),
		consulexec.OnNodeResult(func(n consulexec.NodeResult) { log.Printf("%s: %s", n.Node, n.State) }),
		consulexec.OnEvent(func(event consulexec.Event) {
			if event.Type == consulexec.EventWarning {
				log.Printf("warning: %v", event.Err)
			}
		}),
	}
}

func deployWeb(ctx context.Context, client *api.Client, id, release string, more ...consulexec.Option) error {
	options := append(deployOptions(client, id, release), consulexec.WithoutDown())
	_, err := consulexec.Run(ctx, webScript, append(options, more...)...)
	return err
}

func TestRollingDeployFromGo(t *testing.T) {
	tests := []struct {
		name         string
		canaryHealth string
		wantNodes    []string
	}{
		{name: "a healthy canary", canaryHealth: api.HealthPassing, wantNodes: webNodeNames(1, numWebNodes)},
		{name: "an unhealthy canary", canaryHealth: api.HealthCritical, wantNodes: []string{"web-01"}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			canary := &release{health: test.canaryHealth}
			nodes := rollingDeployNodes(canary.run, restarts)
			testutil.Bubble(t, nodes, func(t *testing.T, srv *exectest.Server) {
				canary.srv.Store(srv)

				err := deployWeb(t.Context(), srv.Client(), "deploy-57", "v2")

				var unhealthy *consulexec.UnhealthyError
				if test.canaryHealth == api.HealthPassing && err != nil {
					t.Errorf("got the error %v, want none", err)
				}
				if test.canaryHealth != api.HealthPassing && !errors.As(err, &unhealthy) {
					t.Errorf("got the error %v, want an UnhealthyError", err)
				}
				checkDeployedTo(t, srv, test.wantNodes)
			})
		})
	}
}

func TestBadReleaseHaltsAtItsCanary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var srv *exectest.Server
		breaksWeb := exectest.Run(func(_ context.Context, job *exectest.Job) int {
			srv.SetHealth(job.Node, "web", api.HealthCritical)
			return 0
		})
		srv = exectest.NewServer(
			exectest.Node("server-1", exectest.ExecDisabled()),
			exectest.Node("web-1", breaksWeb, exectest.WithService("web")),
			exectest.Node("web-2", breaksWeb, exectest.WithService("web")),
		)
		defer srv.Close()

		err := deployWeb(t.Context(), srv.Client(), "deploy-57", "v2")

		if !errors.Is(err, consulexec.ErrHalted) {
			t.Errorf("got the error %v, want ErrHalted", err)
		}
		if n := srv.Executions("web-2"); n != 0 {
			t.Errorf("web-2 ran the command %d times, want never", n)
		}
	})
}

func rollBackWeb(ctx context.Context, client *api.Client, id, oldRelease string) error {
	options := append(deployOptions(client, "undo-"+id, oldRelease),
		consulexec.WithRollbackOf(id),
		consulexec.WithBatches("100%"), // overrides deployOptions, to repair all broken nodes at once
	)
	_, err := consulexec.Run(ctx, webScript, options...)
	return err
}

func TestRollbackFromGoReachesOnlyTheCanaryAndOnlyOnce(t *testing.T) {
	failsUnlessRollback := func(ctx context.Context, job *exectest.Job) int {
		if job.Args[0] == "v1" {
			return 0
		}
		return failsToRestart(ctx, job)
	}
	nodes := rollingDeployNodes(failsUnlessRollback, restarts)
	testutil.Bubble(t, nodes, func(t *testing.T, srv *exectest.Server) {
		err := deployWeb(t.Context(), srv.Client(), "deploy-57", "v2")
		if !errors.Is(err, consulexec.ErrHalted) {
			t.Fatalf("the deploy has ended with the error %v, want ErrHalted", err)
		}

		for range 2 {
			if err := rollBackWeb(t.Context(), srv.Client(), "deploy-57", "v1"); err != nil {
				t.Errorf("the rollback failed: %v", err)
			}
		}
		checkDeployedTo(t, srv, []string{"web-01", "web-01"})
	})
}

func TestRollbackFromGoHasNoCanary(t *testing.T) {
	testutil.Bubble(t, rollingDeployNodes(restarts, restarts), func(t *testing.T, srv *exectest.Server) {
		if err := deployWeb(t.Context(), srv.Client(), "deploy-57", "v2"); err != nil {
			t.Fatalf("the deploy failed: %v", err)
		}

		start := time.Now()
		if err := rollBackWeb(t.Context(), srv.Client(), "deploy-57", "v1"); err != nil {
			t.Fatalf("the rollback failed: %v", err)
		}
		if waits := int(time.Since(start) / (30 * time.Second)); waits != 2 {
			t.Errorf("the rollback has waited for health %d times, want twice", waits)
		}
	})
}

func startDeploy(ctx context.Context, wg *sync.WaitGroup, client *api.Client, id, release string) error {
	run, err := consulexec.New(webScript, deployOptions(client, id, release)...)
	if err != nil {
		return err
	}
	if err := run.Start(ctx); err != nil {
		return err
	}

	wg.Go(func() {
		if _, err := run.Wait(); err != nil {
			log.Printf("%s: %v", id, err)
		}
	})
	return run.WaitAccepted(ctx) // for example, ErrBusy, ErrSuperseded or ErrIDConflict
}

func TestDeployInTheBackgroundHasAStatusOnceItIsAccepted(t *testing.T) {
	testutil.Bubble(t, rollingDeployNodes(restarts, restarts), func(t *testing.T, srv *exectest.Server) {
		var wg sync.WaitGroup
		for range 2 {
			if err := startDeploy(t.Context(), &wg, srv.Client(), "deploy-57", "v2"); err != nil {
				t.Errorf("the deploy was not accepted: %v", err)
			}

			status, err := consulexec.Status(t.Context(), "deploy-57", consulexec.WithClient(srv.Client()))
			if err != nil || status.State == consulexec.RunSucceeded {
				t.Errorf("got the status %+v and the error %v, want a run in progress", status, err)
			}
		}

		err := startDeploy(t.Context(), &wg, srv.Client(), "deploy-57", "v3")
		if !errors.Is(err, consulexec.ErrIDConflict) {
			t.Errorf("another release got the error %v, want ErrIDConflict", err)
		}

		err = startDeploy(t.Context(), &wg, srv.Client(), "deploy-58", "v3")
		if !errors.Is(err, consulexec.ErrBusy) {
			t.Errorf("another deploy got the error %v, want ErrBusy", err)
		}

		wg.Wait()
		checkDeployedTo(t, srv, webNodeNames(1, numWebNodes))
	})
}

// withMonitoringGate returns the option for the page's gate.
func withMonitoringGate(checkErrorRate func(context.Context) error) consulexec.Option {
	gate := func(ctx context.Context, _ []string, soFar *consulexec.Result) error {
		if err := soFar.Err(); err != nil {
			return err // for example, a node is down
		}
		if len(soFar.Nodes) == 0 {
			return nil // the canary is next, so there is nothing to observe yet
		}
		return checkErrorRate(ctx)
	}
	return consulexec.WithGate(gate)
}

func TestRollingDeployGateDecidesOnEachBatch(t *testing.T) {
	tests := []struct {
		name       string
		downNode   string
		monitoring error
		wantNodes  []string
		wantWait   time.Duration
	}{
		{name: "all is well", wantNodes: webNodeNames(1, numWebNodes), wantWait: 4 * time.Minute},
		{
			name:       "the canary raises the error rate",
			monitoring: errors.New("too many errors"),
			wantNodes:  []string{"web-01"},
			wantWait:   time.Minute,
		},
		{name: "a node is down", downNode: "web-20"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			nodes := rollingDeployNodes(restarts, restarts)
			testutil.Bubble(t, nodes, func(t *testing.T, srv *exectest.Server) {
				if test.downNode != "" {
					srv.KillAgent(test.downNode)
				}

				start := time.Now()
				_, err := consulexec.Run(t.Context(), "deploy",
					consulexec.WithClient(srv.Client()),
					consulexec.WithService("web"),
					consulexec.WithBatches("1", "10%", "50%"),
					consulexec.WithMinHealthyTime(time.Minute),
					withMonitoringGate(func(context.Context) error { return test.monitoring }),
				)

				wantErr := len(test.wantNodes) < numWebNodes
				if (err != nil) != wantErr {
					t.Errorf("got the error %v, want an error: %v", err, wantErr)
				}
				if got := time.Since(start).Truncate(time.Minute); got != test.wantWait {
					t.Errorf("the run took %v, want %v", got, test.wantWait)
				}
				checkDeployedTo(t, srv, test.wantNodes)
			})
		})
	}
}
