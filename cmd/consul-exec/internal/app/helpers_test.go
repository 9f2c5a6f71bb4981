package app

import (
	"context"
	"encoding/json"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fatih/color"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/recordstore"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// The tests of this package call App.Run directly, mostly in a synctest bubble, where
// waiting takes no time. Tests that need a process or a real terminal are in package main.

const (
	anyText = fixture.AnyText

	oneCompleted = "1 / 1 node(s) completed / acknowledged\n"

	// One of these ends the log of a rollout.
	goodEnd = "… ok, in … s\n"
	badEnd  = "… ok, … s; consul-exec exits with …\n"

	// binaryOutput is not UTF-8, and would clear a terminal.
	binaryOutput = "\x00\xff\r\n\x1b[2Jä"

	// forgedOutput would pose as a line about another node on a terminal.
	forgedOutput = "1%\r2%\r==> b: finished with exit code 0\x1b[K\x1b]0;title\u009b2J\u202e\tend\r\n"
)

func TestMain(m *testing.M) {
	color.NoColor = true // even if the tests run on a terminal
	nodes.Strict = true
	recordstore.Iterations = 1 // otherwise checksums take most of the tests' time
	testenv.UnsetConsulVariables()
	os.Exit(m.Run())
}

// A program runs command lines against a cluster.
type program struct {
	cluster *exectest.Server

	token            string
	stdin            string
	stdoutIsTerminal bool
	stderrIsTerminal bool
	isMerged         bool          // as with 2>&1
	stdout           io.Writer     // if not nil, it gets standard output
	stderr           io.Writer     // if not nil, it gets standard error
	timeout          time.Duration // if not 0, the run is cancelled after this time
}

// An outcome is what a command line has printed, and its exit status.
type outcome struct {
	status int
	stdout string
	stderr string
}

// run runs a command line to its end.
func (p program) run(t *testing.T, args ...string) outcome {
	t.Helper()

	cfg, err := cmdline.Parse(args, strings.NewReader(p.stdin))
	if err != nil {
		t.Fatalf("parse %q: %v", args, err)
	}

	ctx := t.Context()
	if p.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, p.timeout)
		defer cancel()
	}

	var stdout, stderr strings.Builder
	s := &screen.Screen{
		Stdout:           &stdout,
		Stderr:           &stderr,
		StdoutIsTerminal: p.stdoutIsTerminal,
		StderrIsTerminal: p.stderrIsTerminal,
		ShowsColors:      true,
	}
	if p.isMerged {
		s.Stderr = &stdout
	}
	if p.stdout != nil {
		s.Stdout = p.stdout
	}
	if p.stderr != nil {
		s.Stderr = p.stderr
	}

	if p.token != "" {
		cfg.Options = append(cfg.Options, consulexec.WithToken(p.token))
	}

	app := &App{Config: cfg, Client: p.cluster.Client(), Screen: s}
	status := app.Run(ctx)
	if cfg.Format == cmdline.FormatJSON {
		checkNodeResults(t, stdout.String())
	}
	return outcome{status: status, stdout: stdout.String(), stderr: stderr.String()}
}

// checkNodeResults checks that in the JSON of a run, each node of the summary has one node_result event,
// which has its state and is the last with a state. It ignores the JSON of views such as -stop.
func checkNodeResults(t *testing.T, stdout string) {
	t.Helper()

	lines := slices.Collect(strings.Lines(stdout))
	var summary struct{ Nodes []consulexec.NodeResult }
	if len(lines) < 2 || !strings.HasPrefix(lines[len(lines)-1], `{"type":"summary"`) {
		return
	}
	if err := json.Unmarshal([]byte(lines[len(lines)-1]), &summary); err != nil {
		t.Fatalf("decode the summary: %v", err)
	}

	got := make(map[string]consulexec.State)
	for _, line := range lines {
		var event consulexec.Event
		if err := json.Unmarshal([]byte(line), &event); err != nil || event.State == "" {
			continue
		}
		if got[event.Node] != "" {
			t.Errorf("%s has an event after its result: %s", event.Node, line)
		}
		if event.Type == consulexec.EventNodeResult {
			got[event.Node] = event.State
		}
	}

	want := make(map[string]consulexec.State)
	for _, node := range summary.Nodes {
		want[node.Node] = node.State
	}
	if !maps.Equal(got, want) {
		t.Errorf("the node_result events have %v, want the states of the summary: %v", got, want)
	}
}

// mustEndWith runs a command line, and ends the test unless it has this exit status.
func (p program) mustEndWith(t *testing.T, status int, line string) outcome {
	t.Helper()

	got := p.run(t, strings.Fields(line)...)
	if got.status != status {
		t.Fatalf("%s: got %+v, want the status %d", line, got, status)
	}
	return got
}

// A call is a command line and its expected outcome. stdout and stderr are patterns: see
// [fixture.Matches].
type call struct {
	name   string
	flags  string // separated by spaces; the command "x" follows them, except with -list
	status int
	stdout string
	stderr string
}

// check runs the calls in order. They are not subtests, which a bubble does not allow.
func (p program) check(t *testing.T, calls ...call) {
	t.Helper()

	for _, want := range calls {
		args := strings.Fields(want.flags)
		if !slices.Contains(args, "-list") {
			args = append(args, "x")
		}
		got := p.run(t, args...)

		what := want.name + " (" + want.flags + ")"
		if got.status != want.status {
			t.Errorf("%s: status %d, want %d", what, got.status, want.status)
		}
		fixture.CheckMatches(t, what+": stdout", got.stdout, want.stdout)
		fixture.CheckMatches(t, what+": stderr", got.stderr, want.stderr)
	}
}

// onTerminal returns the program with both outputs on a terminal.
func (p program) onTerminal() program {
	p.stdoutIsTerminal = true
	p.stderrIsTerminal = true
	return p
}

// printsSlowly is a command that prints one chunk per second.
func printsSlowly(chunks ...string) exectest.NodeOption {
	return exectest.Run(func(_ context.Context, job *exectest.Job) int {
		for _, chunk := range chunks {
			time.Sleep(time.Second)
			io.WriteString(job.Output, chunk)
		}
		return 0
	})
}

// withFleet runs a parallel test in a bubble. The cluster has the extra nodes, and one
// node of each kind, whose name says what it does.
func withFleet(t *testing.T, test func(*testing.T, program), extraNodes ...exectest.Option) {
	t.Parallel()

	warns := func(_ context.Context, job *exectest.Job) int {
		io.WriteString(job.Output, binaryOutput)
		io.WriteString(job.Stderr, "no\r\n")
		return 3
	}
	dies := func(_ context.Context, job *exectest.Job) int {
		io.WriteString(job.Output, "half")
		time.Sleep(time.Second)
		job.KillAgent()
		return 0
	}

	synctest.Test(t, func(t *testing.T) {
		cluster := exectest.NewServer(append(extraNodes,
			exectest.Node("web-1", printsSlowly("up\n"), exectest.WithService("web", "blue"),
				exectest.WithMeta(map[string]string{"rack": "b"})),
			exectest.Node("web-2", printsSlowly("", "", "up\n"), exectest.WithService("web", "green")),
			exectest.Node("cuts", printsSlowly("one\n\ntw\xe2\x82", "\xac\r\n<&>\n", "\xe2\x82")),
			exectest.Node("warns", exectest.Run(warns)),
			exectest.Node("dies", exectest.Run(dies)),
			fixture.AnsweringNode("fails", "", 7),
			fixture.AnsweringNode("forges", forgedOutput, 0),
			exectest.Node("off", exectest.ExecDisabled()),
			exectest.Node("down-1", printsSlowly("up\n"), exectest.Down()),
			exectest.Node("down-2", exectest.Down()),
		)...)
		defer cluster.Close()

		test(t, program{cluster: cluster})
	})
}
