package docs

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// No function returns the suspect or the changed nodes, so further runs have to show them. Those affect the
// group, so each of them follows its own replay of the history.
func TestHistoryOfADeployGroupIsAsItsTableSays(t *testing.T) {
	t.Parallel()
	rows := testutil.DocTable(t, rulesPage, "## Deploy groups")

	for i, row := range rows {
		t.Run(row["run"], func(t *testing.T) {
			afterHistory(t, rows[:i], func(t *testing.T, f *webFleet) {
				started, err := f.play(row)

				checkCell(t, row, "starts, in this order", started)
				checkCell(t, row, "error", namesOfError(err))
				checkCell(t, row, "releases of web-1 to web-4", f.installedReleases())
			})
			afterHistory(t, rows[:i+1], func(t *testing.T, f *webFleet) {
				checkCell(t, row, "[suspect](#suspects)", f.findSuspects())
			})
			afterHistory(t, rows[:i+1], func(t *testing.T, f *webFleet) {
				checkCell(t, row, "[changed](#deploy-groups)", f.findChanged())
			})
		})
	}
}

// namesOfError returns what the table would list for an error, or else the error's text.
func namesOfError(err error) []string {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, consulexec.ErrHalted):
		return []string{"`ErrHalted`"}
	case errors.Is(err, consulexec.ErrSuperseded):
		return []string{"`ErrSuperseded`"}
	case errors.Is(err, context.Canceled):
		return []string{"`context.Canceled`"}
	default:
		return []string{err.Error()}
	}
}

var webNodes = []string{"web-1", "web-2", "web-3", "web-4"}

// A webFleet has the nodes of the history. A command is the name of the release that it installs.
type webFleet struct {
	t      *testing.T
	srv    *exectest.Server
	starts startLog

	mu          sync.Mutex
	releases    map[string]string // by node
	failingNode string            // where the command of the current run fails, or empty
}

// afterHistory calls test with a new fleet on which these rows have been played.
func afterHistory(t *testing.T, rows []map[string]string, test func(*testing.T, *webFleet)) {
	t.Helper()

	f := &webFleet{releases: make(map[string]string)}
	nodes := []exectest.Option{exectest.Node("server", exectest.ExecDisabled())}
	for _, name := range webNodes {
		f.releases[name] = "v1"
		nodes = append(nodes, testutil.Node(name, f.install, exectest.WithService("web")))
	}

	testutil.Bubble(t, nodes, func(t *testing.T, srv *exectest.Server) {
		f.t = t
		f.srv = srv
		for _, name := range webNodes {
			srv.SetHealth(name, "web", api.HealthPassing)
		}

		for _, row := range rows {
			_, _ = f.play(row) // the row has its own subtest
		}
		test(t, f)
	})
}

// install is the Handler of all nodes.
func (f *webFleet) install(ctx context.Context, job *exectest.Job) int {
	f.starts.add(job.Node)

	f.mu.Lock()
	f.releases[job.Node] = job.Command
	fails := job.Node == f.failingNode
	f.mu.Unlock()

	if fails {
		return 1
	}
	return testutil.Sleeps(5*time.Second)(ctx, job) // so that it outlasts a call that is cancelled
}

func (f *webFleet) setFailingNode(name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.failingNode = name
}

func (f *webFleet) installedReleases() []string {
	f.mu.Lock()
	defer f.mu.Unlock()

	var releases []string
	for _, name := range webNodes {
		releases = append(releases, f.releases[name])
	}
	return releases
}

// These match what the table may say of a run.
var (
	// runPattern has the ID, the ID of the deploy that is rolled back if any, and the release in its groups.
	runPattern = regexp.MustCompile("^(deploy \\d|rollback of (deploy \\d)), (?:of|to) `(v\\d)`$")

	// These have the node in their group.
	failurePattern      = regexp.MustCompile(`^On (\S+), the command installs the release and then fails\.$`)
	cancellationPattern = regexp.MustCompile(
		`^The call is cancelled while (\S+) runs the command, which later exits with 0\.$`)
)

// play makes the run of a row. It returns the nodes that have started the command, and the run's error.
func (f *webFleet) play(row map[string]string) ([]string, error) {
	ctx, cancel := context.WithCancel(f.t.Context())
	defer cancel()

	run := runPattern.FindStringSubmatch(row["run"])
	if run == nil {
		f.t.Fatalf("the table has the run %q, want a deploy or a rollback", row["run"])
	}
	id, rolledBack, release := run[1], run[2], run[3]

	var options []consulexec.Option
	if rolledBack != "" {
		options = append(options, consulexec.WithRollbackOf(rolledBack))
	}

	event := row["what happens"]
	failure := failurePattern.FindStringSubmatch(event)
	cancellation := cancellationPattern.FindStringSubmatch(event)
	switch {
	case failure != nil:
		f.setFailingNode(failure[1])
		defer f.setFailingNode("")
	case cancellation != nil:
		options = append(options, consulexec.OnAck(func(node string) {
			if node == cancellation[1] {
				cancel()
			}
		}))
	case event != "No node has a fault.":
		f.t.Fatalf("the table says %q, which this test cannot make happen", event)
	}

	return f.run(ctx, id, release, options...)
}

// run makes a run with the options of the history. It returns what play does.
func (f *webFleet) run(ctx context.Context, id, release string, more ...consulexec.Option) ([]string, error) {
	options := []consulexec.Option{
		consulexec.WithClient(f.srv.Client()),
		consulexec.WithID(id, 24*time.Hour),
		consulexec.WithService("web"),
		consulexec.WithBatches("1"),
		consulexec.WithMinHealthyTime(2 * time.Second),
	}
	_, err := consulexec.Run(ctx, release, append(options, more...)...)

	time.Sleep(time.Minute) // on the fake clock, so that commands which were left running end
	return f.starts.take(), err
}

// findSuspects removes the service from all nodes. A deploy then selects only the suspects.
func (f *webFleet) findSuspects() []string {
	for _, name := range webNodes {
		f.srv.SetServices(name)
	}

	// The nodes cannot become healthy, so they have to start together.
	started, err := f.run(f.t.Context(), "probe", "v9",
		consulexec.WithBatches("100%"),
		consulexec.WithHealthyDeadline(time.Second),
	)
	if started == nil && !errors.Is(err, consulexec.ErrNoTargets) {
		f.t.Fatalf("got the error %v, want ErrNoTargets from a deploy that starts no node", err)
	}
	return slices.Sorted(slices.Values(started))
}

// findChanged makes a deploy that selects all nodes and starts none. Its rollback then takes only the
// changed ones.
func (f *webFleet) findChanged() []string {
	errDeclined := errors.New("declined")
	decline := func(context.Context, []string, *consulexec.Result) error { return errDeclined }
	_, err := f.run(f.t.Context(), "probe", "v9", consulexec.WithGate(decline))
	if !errors.Is(err, errDeclined) {
		f.t.Fatalf("got the error %v, want that of the gate", err)
	}

	started, err := f.run(f.t.Context(), "undo-probe", "v1", consulexec.WithRollbackOf("probe"))
	if err != nil && !errors.Is(err, consulexec.ErrNoTargets) {
		f.t.Fatalf("got the error %v, want none or ErrNoTargets", err)
	}
	return slices.Sorted(slices.Values(started))
}
