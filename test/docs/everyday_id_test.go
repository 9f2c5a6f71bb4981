package docs

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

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

// runEverydayBlock runs the first block of the page that contains text, and checks
// its exit status.
func runEverydayBlock(
	t *testing.T, srv *exectest.Server, text string, wantStatus int,
) shellResult {
	t.Helper()

	commands := testutil.DocBlock(t, everydayPage, text)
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
	runEverydayBlock(t, srv, "-id=migrate-12", 3)
	checkRunsPerNode(t, srv, "web", [3]int{1, 1, 0})

	srv.StartAgent("web-03")
	runEverydayBlock(t, srv, "-id=migrate-12", 0)
	checkRunsPerNode(t, srv, "web", [3]int{1, 1, 1})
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

	call := testutil.DocBlock(t, everydayPage, "-id=migrate-12")
	result := runShell(t, srv, strings.Replace(call, "-id=", "-exclude=web-03 -id=", 1))
	if result.status != 0 {
		t.Errorf("want a success, got %v", result)
	}

	checkRunsPerNode(t, srv, "web", [3]int{1, 1, 1})
}

const fakeSleep = `sleep() { echo "sleep $1"; }` + "\n"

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

	result := runShell(t, srv, fakeSleep+testutil.DocBlock(t, everydayPage, "for attempt"))

	if want := "sleep 60\nall nodes have succeeded\n"; result.stdout != want {
		t.Errorf("want the output %q, got %v", want, result)
	}
	checkRunsPerNode(t, srv, "web", [3]int{1, 1, 1})
}

func TestIdempotentRunShellLoopSucceedsIfANodeLostItsOutput(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "jq")
	srv := startIdempotentRunCluster(t, "web", migrates)
	runEverydayBlock(t, srv, "-id=migrate-12", 0)
	srv.RebootWithoutState("web-01")
	runEverydayBlock(t, srv, "-id=migrate-12", 3)

	result := runShell(t, srv, fakeSleep+testutil.DocBlock(t, everydayPage, "for attempt"))

	if want := "all nodes have succeeded\n"; result.stdout != want || result.status != 0 {
		t.Errorf("want the output %q and a success, got %v", want, result)
	}
	checkRunsPerNode(t, srv, "web", [3]int{1, 1, 1})
}

func TestIdempotentRunShellLoopFailsAtOnceIfRetryingCannotHelp(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "jq")
	srv := startIdempotentRunCluster(t, "web", exectest.Answer("", 1))

	loop := fakeSleep + testutil.DocBlock(t, everydayPage, "for attempt")
	mistyped := strings.Replace(loop, "-id=", "-idd=", 1)
	for _, script := range []string{loop, mistyped} {
		result := runShell(t, srv, script)
		if result.status == 0 || result.stdout != "" || result.stderr == "" {
			t.Errorf("%swant an error without a sleep, got %v", script, result)
		}
	}
}

// runCrontabLine runs the command of the page's crontab line that contains text, as cron
// would on three machines on the given day. It returns how many of them would send mail.
func runCrontabLine(t *testing.T, srv *exectest.Server, text, day string) (mails int) {
	t.Helper()

	const numTimeFields = 5
	line := testutil.DocBlock(t, everydayPage, text)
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
