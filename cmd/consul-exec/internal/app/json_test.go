package app

import (
	"context"
	"encoding/json"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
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

func TestSummaryHasTheCodeOfMissingOutput(t *testing.T) {
	withFleet(t, func(t *testing.T, p program) {
		got := p.mustEndWith(t, statusIncomplete, "-format=json -nodes=lossy,web-1 x")

		if s := decodeSummary(t, got.stdout); !slices.Equal(s.ErrorIs, []string{"output_missing"}) {
			t.Errorf("the summary has the codes %q, want output_missing", s.ErrorIs)
		}
	}, exectest.Node("lossy", printsSlowly("up\n"), exectest.LoseOutput()))
}
