package app

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
	"github.com/consulexec/consulexec/exectest"
)

// A summary has some fields of the last object that -format=json prints.
type summary struct {
	Status  int
	Error   string
	ErrorIs []string `json:"error_is"`
	Nodes   []consulexec.NodeResult
}

func decodeSummary(t *testing.T, stdout string) summary {
	t.Helper()

	var s summary
	start := strings.LastIndexByte(strings.TrimSuffix(stdout, "\n"), '\n') + 1
	if err := json.Unmarshal([]byte(stdout[start:]), &s); err != nil {
		t.Fatalf("decode the summary: %v", err)
	}
	return s
}

func TestJSONSummaryHasAllOutput(t *testing.T) {
	output := strings.Repeat(longLine, 300)
	stderr := strings.Repeat(longLine, 20)
	prints := func(_ context.Context, job *exectest.Job) int {
		io.WriteString(job.Output, output)
		io.WriteString(job.Stderr, stderr)
		return 0
	}

	withFleet(t, func(t *testing.T, p program) {
		got := p.mustEndWith(t, 0, "-format=json -nodes=long x")

		node := decodeSummary(t, got.stdout).Nodes[0]
		fixture.CheckMatches(t, "the output", string(node.Output), output)
		fixture.CheckMatches(t, "the node's stderr", string(node.Stderr), stderr)
		fixture.CheckMatches(t, "the program's stderr", got.stderr, "")
	}, exectest.Node("long", exectest.Run(prints)))
}

func TestJSONHasTextEvenForInvalidUTF8(t *testing.T) {
	const fields = `"output":"ERROR caf\ufffd\nERROR b\n","output_base64":"RVJST1IgY2Fm6QpFUlJPUiBiCg=="}`

	withFleet(t, func(t *testing.T, p program) {
		p.check(t, call{
			flags:  "-format=json -nodes=latin",
			stdout: `……{"type":"output",…` + fields + `……{"type":"summary",…` + fields + "]}\n",
		})
	}, fixture.AnsweringNode("latin", "ERROR caf\xe9\nERROR b\n", 0))
}

// Printing more than a Result keeps would take minutes with the race detector, so this test makes up
// the Result.
func TestCutSummaryIsAnError(t *testing.T) {
	cut := consulexec.NodeResult{
		Node: "a", State: consulexec.StateSucceeded, Output: []byte("ab"), OutputBytes: 9, Truncated: true,
	}
	tests := []struct {
		other      consulexec.NodeResult
		wantStatus int
	}{
		{other: consulexec.NodeResult{Node: "b", State: consulexec.StateSucceeded}, wantStatus: 3},
		{other: consulexec.NodeResult{Node: "b", State: consulexec.StateFailed, ExitCode: 1}, wantStatus: 2},
	}
	for _, test := range tests {
		got := reportResult(t, []consulexec.NodeResult{cut, test.other}, "-format=json", "x")

		s := decodeSummary(t, got.stdout)
		if got.status != test.wantStatus || s.Status != test.wantStatus {
			t.Errorf("status %d, and %d in the summary; want %d", got.status, s.Status, test.wantStatus)
		}
		if !slices.Contains(s.ErrorIs, "output_missing") {
			t.Errorf("the summary has the codes %q, want output_missing", s.ErrorIs)
		}
		for _, message := range []string{s.Error, got.stderr} {
			fixture.CheckContains(t, "the message", message,
				"MiB: a;", "events", "-output-dir", "-max-output")
		}
		if a := s.Nodes[0]; !a.OutputMissing || !errors.Is(a.Err, consulexec.ErrOutputMissing) {
			t.Errorf("got %+v, want the node's output to be missing", a)
		}
		if b := s.Nodes[1]; b.OutputMissing {
			t.Errorf("got %+v, want the other node's output to be complete", b)
		}
	}
}

// reportResult returns what a command line prints if its run has no events, and ends with the given nodes.
func reportResult(t *testing.T, nodes []consulexec.NodeResult, args ...string) outcome {
	t.Helper()

	cfg, err := cmdline.Parse(args, nil)
	if err != nil {
		t.Fatal(err)
	}
	var stdout, stderr strings.Builder
	app := &App{Config: cfg, Screen: &screen.Screen{Stdout: &stdout, Stderr: &stderr}}
	if err := app.prepareOptions(); err != nil {
		t.Fatal(err)
	}

	status := app.report(t.Context(), nil, func(func(consulexec.Event)) *consulexec.Result {
		return &consulexec.Result{Submitted: true, Done: true, Started: time.Now(), Nodes: nodes}
	})
	return outcome{status: status, stdout: stdout.String(), stderr: stderr.String()}
}
