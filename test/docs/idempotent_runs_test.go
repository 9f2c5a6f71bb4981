package docs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

const idempotentRunsPage = "docs/idempotent-runs.md"

// idempotentRunNodes returns a server and three nodes of a service, such as web-01 to
// web-03. They run handler in place of any command.
func idempotentRunNodes(service string, handler exectest.Handler) []exectest.Option {
	nodes := []exectest.Option{exectest.Node("srv-1", exectest.ExecDisabled())}
	for _, suffix := range []string{"-01", "-02", "-03"} {
		nodes = append(nodes, testutil.Node(service+suffix, handler, exectest.WithService(service)))
	}
	return nodes
}

func startIdempotentRunCluster(t *testing.T, service string, h exectest.Handler) *exectest.Server {
	srv := exectest.NewServer(idempotentRunNodes(service, h)...)
	t.Cleanup(srv.Close)
	return srv
}

// checkRunsPerNode checks how often each of the three nodes of a service has run a command.
func checkRunsPerNode(t *testing.T, srv *exectest.Server, service string, want [3]int) {
	t.Helper()

	var got [3]int
	for i := range got {
		got[i] = srv.Executions(fmt.Sprintf("%s-%02d", service, i+1))
	}
	if got != want {
		t.Errorf("the nodes of %s have run the command %v times, want %v", service, got, want)
	}
}

// runIdempotentRunsBlock runs the first block of the page that contains text, and checks
// its exit status.
func runIdempotentRunsBlock(
	t *testing.T, srv *exectest.Server, text string, wantStatus int,
) shellResult {
	t.Helper()

	commands := testutil.DocBlock(t, idempotentRunsPage, text)
	result := runShell(t, srv, commands)
	if result.status != wantStatus {
		t.Fatalf("%s\nwant exit status %d, got %v", commands, wantStatus, result)
	}
	return result
}

var migrates = exectest.Answer("migrated\n", 0)

func TestIdempotentRunReachesOnlyTheMissingNodeWhenRepeated(t *testing.T) {
	t.Parallel()
	srv := startIdempotentRunCluster(t, "web", migrates)

	srv.KillAgent("web-03")
	runIdempotentRunsBlock(t, srv, "-id=migrate-12", 3)
	checkRunsPerNode(t, srv, "web", [3]int{1, 1, 0})

	srv.StartAgent("web-03")
	runIdempotentRunsBlock(t, srv, "-id=migrate-12", 0)
	checkRunsPerNode(t, srv, "web", [3]int{1, 1, 1})
}

func TestIdempotentRunStartsNothingAfterStopFlag(t *testing.T) {
	t.Parallel()
	srv := startIdempotentRunCluster(t, "web", migrates)

	srv.KillAgent("web-03")
	runIdempotentRunsBlock(t, srv, "-id=migrate-12", 3)
	runIdempotentRunsBlock(t, srv, "-stop=migrate-12", 0)

	srv.StartAgent("web-03")
	result := runIdempotentRunsBlock(t, srv, "-id=migrate-12", 1)
	if !matchesElided(asOneLine(result.stderr), "…stopped by …(wrong schema)…") {
		t.Errorf("want the user and the reason on standard error, got %v", result)
	}
	checkRunsPerNode(t, srv, "web", [3]int{1, 1, 0})
}

func TestIdempotentRunRefusesACallWithoutItsSelection(t *testing.T) {
	t.Parallel()
	srv := startIdempotentRunCluster(t, "web", migrates)

	srv.KillAgent("web-03")
	runIdempotentRunsBlock(t, srv, "-id=migrate-12", 3)
	srv.StartAgent("web-03")
	result := runIdempotentRunsBlock(t, srv, "-id=migrate-12 /opt/web/migrate", 1)

	want := asOneLine(testutil.DocBlock(t, idempotentRunsPage, "which this call leaves out"))
	if asOneLine(result.stderr) != want {
		t.Errorf("want what the page shows:\n%s\ngot %v", want, result)
	}
	checkRunsPerNode(t, srv, "web", [3]int{1, 1, 0})
}

func TestIdempotentRunSucceedsOnceALostNodeIsWrittenOff(t *testing.T) {
	// web-03 is removed while it runs the command, and the first call is interrupted.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	srv := startIdempotentRunCluster(t, "web", func(jobCtx context.Context, job *exectest.Job) int {
		if job.Node != "web-03" {
			return 0
		}
		cancel()
		return exectest.NeverExit(jobCtx, job)
	})
	t.Setenv("CONSUL_HTTP_ADDR", srv.URL)
	if _, err := migrateOnce(ctx); !errors.Is(err, context.Canceled) {
		t.Fatalf("the first call ended with the error %v, want that of the context", err)
	}
	srv.Leave("web-03")

	runIdempotentRunsBlock(t, srv, "-exclude=web-03", 0)

	checkRunsPerNode(t, srv, "web", [3]int{1, 1, 1})
}

func TestIdempotentRunShellLoopRetriesUntilTheNodeIsBack(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "jq")

	// web-03 comes back during the first call, which is too late for that call.
	var srv *exectest.Server
	srv = startIdempotentRunCluster(t, "web", func(context.Context, *exectest.Job) int {
		srv.StartAgent("web-03")
		return 0
	})
	srv.KillAgent("web-03")

	const fakeSleep = `sleep() { echo "sleep $1"; }` + "\n"
	result := runShell(t, srv, fakeSleep+testutil.DocBlock(t, idempotentRunsPage, "for attempt"))

	if want := "sleep 60\nall nodes have succeeded\n"; result.stdout != want {
		t.Errorf("want the output %q, got %v", want, result)
	}
	checkRunsPerNode(t, srv, "web", [3]int{1, 1, 1})
}

// runCrontabLine runs the command of the page's crontab line that contains text, as cron
// would on three machines on the given day. It returns how many of them would send mail.
func runCrontabLine(t *testing.T, srv *exectest.Server, text, day string) (mails int) {
	t.Helper()

	const numTimeFields = 5
	line := testutil.DocBlock(t, idempotentRunsPage, text)
	command := strings.SplitN(line, " ", numTimeFields+1)[numTimeFields]
	if strings.Count(command, "%") != strings.Count(command, `\%`) {
		t.Fatalf("cron would cut the command at a %% without a backslash: %s", line)
	}
	command = strings.ReplaceAll(command, `\%`, "%")

	result := runShell(t, srv, fmt.Sprintf(`
		date() { [ "$1" = +%%F ] && echo %s; }
		for machine in 1 2 3; do
			{ %s } >mail-$machine 2>&1 || echo "machine $machine: status $?" >&2 &
		done
		wait
		grep -l . mail-*`, day, command))
	if result.stderr != "" {
		t.Errorf("want status 0 on every machine, got %v", result)
	}
	return len(strings.Fields(result.stdout))
}

func TestIdempotentRunCrontabLinesRunOnceANightAndSendOneMail(t *testing.T) {
	t.Parallel()

	tests := []struct {
		name     string
		line     string
		wantRuns [3]int // after two nights
	}{
		{name: "on every node", line: "-id=backup-", wantRuns: [3]int{2, 2, 2}},
		{name: "on any one node", line: "-id=report-", wantRuns: [3]int{2, 0, 0}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			srv := startIdempotentRunCluster(t, "db", exectest.Answer("done\n", 0))

			for _, day := range []string{"2026-12-23", "2026-12-24"} {
				if mails := runCrontabLine(t, srv, test.line, day); mails != 1 {
					t.Errorf("%d machines sent mail on %s, want 1", mails, day)
				}
			}
			checkRunsPerNode(t, srv, "db", test.wantRuns)
		})
	}
}

func TestIdempotentRunCrontabLineChoosesTheNextNodeIfTheFirstIsDown(t *testing.T) {
	t.Parallel()
	srv := startIdempotentRunCluster(t, "db", exectest.Answer("done\n", 0))
	srv.KillAgent("db-01")

	runCrontabLine(t, srv, "-id=report-", "2026-12-23")

	checkRunsPerNode(t, srv, "db", [3]int{0, 1, 0})
}

func migrateOnce(ctx context.Context) (*consulexec.Result, error) {
	result, err := consulexec.Run(ctx, "/opt/web/migrate",
		consulexec.WithID("migrate-12", 24*time.Hour),
		consulexec.WithService("web"),
	)
	return result, err
}

func stopMigration(ctx context.Context) error {
	_, err := consulexec.Stop(ctx, "migrate-12", consulexec.WithReason("wrong schema"))
	return err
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

func printMigrationStatus(ctx context.Context, w io.Writer) error {
	status, err := consulexec.Status(ctx, "migrate-12")
	if err != nil {
		return err // for example, ErrUnknownID
	}
	succeeded := status.Counts[consulexec.StateSucceeded]
	fmt.Fprintf(w, "%v, %d of %d nodes have succeeded\n", status.State, succeeded, status.Total)
	return status.Err()
}

func printRecentRuns(ctx context.Context, w io.Writer) {
	for status, err := range consulexec.ListRuns(ctx) {
		if err != nil {
			log.Print(err) // after a damaged record, the list continues
			continue
		}
		if time.Since(status.Started) > 24*time.Hour {
			break
		}
		fmt.Fprintf(w, "%q: %v\n", status.ID, status.State)
	}
}

func printMigrationOutput(ctx context.Context, w io.Writer) error {
	_, err := consulexec.OutputOf(ctx, "migrate-12",
		consulexec.OnLine(func(node, line string) { fmt.Fprintln(w, node, line) }),
	)
	return err
}

func TestIdempotentRunCanBeLookedAtAndThenContinued(t *testing.T) {
	srv := startUnfinishedMigration(t)

	var printed strings.Builder
	if err := printMigrationStatus(t.Context(), &printed); err == nil {
		t.Error("the status has no error, want one for web-03")
	}
	printRecentRuns(t.Context(), &printed)
	if err := printMigrationOutput(t.Context(), &printed); err != nil {
		t.Errorf("fetching the output failed: %v", err)
	}

	want := comparableLines(`incomplete, 2 of 3 nodes have succeeded
"migrate-12": incomplete
web-01 migrated
web-02 migrated
`)
	if got := comparableLines(printed.String()); !slices.Equal(got, want) {
		t.Errorf("got the lines %q, want %q", got, want)
	}
	checkRunsPerNode(t, srv, "web", [3]int{1, 1, 0})

	if _, err := migrateOnce(t.Context()); err != nil {
		t.Errorf("the next call failed: %v", err)
	}
	checkRunsPerNode(t, srv, "web", [3]int{1, 1, 1})
	if err := printMigrationStatus(t.Context(), io.Discard); err != nil {
		t.Errorf("the status has the error %v, want none at the end", err)
	}
}

func followDeploy(ctx context.Context, client *api.Client, w io.Writer) error {
	for status, err := range consulexec.Follow(ctx, "deploy-57", consulexec.WithClient(client)) {
		if status == nil {
			return err // with a status, the error is an outage that Follow waits out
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
		const want = "…waiting_for_health, batch 1 of 4 …service:web is critical…; " +
			"deadline … halted, batch 1 of …"
		if !matchesElided(asOneLine(printed.String()), want) {
			t.Errorf("the follower has printed:\n%swant %q", &printed, want)
		}
	})
}

// varyingWords matches the times and users of the page's screens.
var varyingWords = regexp.MustCompile(`\d{4}-\d\d-\d\d \d\d:\d\d:\d\d( UTC)?|deploy@ops-1`)

func TestIdempotentRunFlagsThatLookPrintWhatThePageShows(t *testing.T) {
	t.Parallel()
	srv := startIdempotentRunCluster(t, "web", migrates)

	srv.KillAgent("web-03")
	runIdempotentRunsBlock(t, srv, "-id=migrate-12", 3)
	srv.StartAgent("web-03")

	statusPage := testutil.DocBlock(t, idempotentRunsPage, "expires:")
	tests := []struct {
		flag       string
		wantStatus int
		wantOutput string
	}{
		{flag: "-status=", wantStatus: 3, wantOutput: statusPage},
		{flag: "-follow=", wantStatus: 3, wantOutput: statusPage},
		{flag: "-list-runs", wantOutput: testutil.DocBlock(t, idempotentRunsPage, "STARTED")},
		{flag: "-output-of=", wantOutput: "migrated"},
	}
	for _, test := range tests {
		result := runIdempotentRunsBlock(t, srv, test.flag, test.wantStatus)

		want := varyingWords.ReplaceAllString(asOneLine(test.wantOutput), "…")
		if !matchesElided(asOneLine(result.stdout), want) {
			t.Errorf("want %s to print:\n%s\ngot %v", test.flag, test.wantOutput, result)
		}
	}
	checkRunsPerNode(t, srv, "web", [3]int{1, 1, 0})
}

func TestIdempotentRunStartsNothingAfterStop(t *testing.T) {
	srv := startUnfinishedMigration(t)

	if err := stopMigration(t.Context()); err != nil {
		t.Fatal(err)
	}

	if _, err := migrateOnce(t.Context()); !errors.Is(err, consulexec.ErrStopped) {
		t.Errorf("got the error %v, want ErrStopped", err)
	}
	checkRunsPerNode(t, srv, "web", [3]int{1, 1, 0})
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
