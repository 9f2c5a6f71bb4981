package docs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

func migrateOnce(ctx context.Context) (*consulexec.Result, error) {
	result, err := consulexec.Run(ctx, "/opt/web/migrate",
		consulexec.WithID("migrate-12", 24*time.Hour),
		consulexec.WithService("web"),
	)
	return result, err
}

// startUnfinishedMigration returns a cluster in which web-03 has missed the first call,
// and is back. The default client talks to it.
func startUnfinishedMigration(t *testing.T) *exectest.Server {
	t.Helper()

	srv := startIdempotentRunCluster(t, "web", migrates)
	t.Setenv("CONSUL_HTTP_ADDR", srv.URL)

	srv.KillAgent("web-03")
	if result, err := migrateOnce(t.Context()); !result.Retryable {
		t.Fatalf("the first call ended with the error %v, want a retryable one", err)
	}
	srv.StartAgent("web-03")
	return srv
}

func printStatus(ctx context.Context, client *api.Client, id string, w io.Writer) error {
	status, err := consulexec.Status(ctx, id, consulexec.WithClient(client))
	if err != nil {
		return err // for example, ErrUnknownID
	}
	succeeded := status.Counts[consulexec.StateSucceeded]
	fmt.Fprintf(w, "%v, %d of %d nodes have succeeded\n", status.State, succeeded, status.Total)
	if status.State.Active() {
		return nil
	}
	return status.Err()
}

func TestIdempotentRunCanBeLookedAtAndThenContinued(t *testing.T) {
	srv := startUnfinishedMigration(t)

	var printed strings.Builder
	if err := printStatus(t.Context(), srv.Client(), "migrate-12", &printed); err == nil {
		t.Error("the status has no error, want one for web-03")
	}
	if got, want := printed.String(), "incomplete, 2 of 3 nodes have succeeded\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	checkRunsPerNode(t, srv, "web", [3]int{1, 1, 0})

	if _, err := migrateOnce(t.Context()); err != nil {
		t.Errorf("the next call failed: %v", err)
	}
	checkRunsPerNode(t, srv, "web", [3]int{1, 1, 1})
	if err := printStatus(t.Context(), srv.Client(), "migrate-12", io.Discard); err != nil {
		t.Errorf("the status has the error %v, want none at the end", err)
	}
}

func followDeploy(ctx context.Context, client *api.Client, w io.Writer) error {
	for status, err := range consulexec.Follow(ctx, "deploy-57", consulexec.WithClient(client)) {
		if status == nil {
			return err // an error that comes with a status is an outage, which Follow waits out
		}
		fmt.Fprintf(w, "%v, batch %d of %d\n", status.State, status.Batch, status.Batches)
		if check := status.FailingCheck; check != nil {
			fmt.Fprintf(w, "%q: %v; deadline %v\n", check.Node, check, status.Until)
		}
	}
	return nil
}

func TestIdempotentRunFollowerSeesTheFailingCheckAndTheHalt(t *testing.T) {
	canary := &release{health: api.HealthCritical}
	testutil.Bubble(t, rollingDeployNodes(canary.run, restarts), func(t *testing.T, srv *exectest.Server) {
		canary.srv.Store(srv)
		deployed := make(chan error, 1)
		go func() { deployed <- deployWeb(t.Context(), srv.Client(), "deploy-57", "deploy") }()

		var printed strings.Builder
		if err := followDeploy(t.Context(), srv.Client(), &printed); err != nil {
			t.Errorf("following the run failed: %v", err)
		}

		if err := <-deployed; !errors.Is(err, consulexec.ErrHalted) {
			t.Errorf("the deploy has ended with the error %v, want ErrHalted", err)
		}
		const want = "…waiting_for_health, batch 1 of 3 …service:web is critical…; " +
			"deadline … halted, batch 1 of …"
		if !matchesElided(asOneLine(printed.String()), want) {
			t.Errorf("the follower has printed:\n%swant %q", &printed, want)
		}
	})
}

func runDailyReport(ctx context.Context, today time.Time, notify func(error)) {
	result, err := consulexec.Run(ctx, "/opt/db/report",
		consulexec.WithID("report-"+today.Format(time.DateOnly), 24*time.Hour),
		consulexec.WithService("db"),
		consulexec.WithMaxNodes(1),
	)
	if err != nil && !result.Replayed {
		notify(err)
	}
}

func TestIdempotentRunThatFailsOnOneNodeNotifiesOnce(t *testing.T) {
	srv := startIdempotentRunCluster(t, "db", exectest.Answer("disk full\n", 1))
	t.Setenv("CONSUL_HTTP_ADDR", srv.URL)

	today := time.Now()
	var notifications []error
	for range 3 {
		runDailyReport(t.Context(), today, func(err error) {
			notifications = append(notifications, err)
		})
	}

	if len(notifications) != 1 {
		t.Errorf("three calls sent the notifications %v, want one", notifications)
	}
	checkRunsPerNode(t, srv, "db", [3]int{1, 0, 0})
}

func runWithRetries(ctx context.Context, command string, options ...consulexec.Option) error {
	ctx, cancel := context.WithTimeout(ctx, time.Hour)
	defer cancel()

	options = append(slices.Clone(options), consulexec.WithoutReplay())
	for {
		result, err := consulexec.Run(ctx, command, options...)
		if !result.Retryable {
			return err
		}

		log.Printf("%v; retrying in a minute", err)
		select {
		case <-time.After(time.Minute):
		case <-ctx.Done():
			return errors.Join(ctx.Err(), err)
		}
	}
}

func TestIdempotentRunRetryLoopWaitsForANodeUntilTheDeadline(t *testing.T) {
	tests := []struct {
		name     string
		downFor  time.Duration
		wantErr  error
		wantRuns [3]int
	}{
		{name: "the node comes back", downFor: 90 * time.Second, wantRuns: [3]int{1, 1, 1}},
		{
			name:     "the node stays down",
			downFor:  time.Hour,
			wantErr:  context.DeadlineExceeded,
			wantRuns: [3]int{1, 1, 0},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			nodes := idempotentRunNodes("web", migrates)
			testutil.Bubble(t, nodes, func(t *testing.T, srv *exectest.Server) {
				srv.KillAgent("web-03")
				comeback := time.AfterFunc(test.downFor, func() { srv.StartAgent("web-03") })
				defer comeback.Stop()

				// The loop's own hour would mean sixty calls, each with a slow checksum.
				ctx, cancel := context.WithTimeout(t.Context(), 150*time.Second)
				defer cancel()

				err := runWithRetries(ctx, "/opt/web/migrate",
					consulexec.WithClient(srv.Client()),
					consulexec.WithID("migrate-12", 24*time.Hour),
					consulexec.WithService("web"),
				)

				if !errors.Is(err, test.wantErr) {
					t.Errorf("got the error %v, want %v", err, test.wantErr)
				}
				checkRunsPerNode(t, srv, "web", test.wantRuns)
			})
		})
	}
}
