// The race detector would make this test take minutes, so .ci/run has a command for it.

//go:build long && !race

package cost

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

func TestOutputBeyondTheTotalIsAnErrorWhateverTheCallbacks(t *testing.T) {
	const (
		numNodes = 4
		perNode  = 70 << 20
		total    = 256 << 20
	)
	block := bytes.Repeat([]byte(strings.Repeat("x", 1023)+"\n"), 1024)
	command := func(_ context.Context, j *exectest.Job) int {
		for range perNode / len(block) {
			j.Output.Write(block)
		}
		return 0
	}
	var nodes []exectest.Option
	for i := range numNodes {
		nodes = append(nodes, testutil.Node(nodeName(i), command))
	}

	tests := []struct {
		name     string
		option   consulexec.Option
		loops    bool
		wantKept int
	}{
		{name: "OnAck", option: consulexec.OnAck(func(string) {}), wantKept: total},
		{name: "OnEvent", option: consulexec.OnEvent(func(consulexec.Event) {}), wantKept: total},
		{name: "OnOutput", option: consulexec.OnOutput(func(string, []byte) {}), wantKept: total},
		{name: "OnLine", option: consulexec.OnLine(func(_, _ string) {}), wantKept: total},
		{name: "Events", option: consulexec.OnAck(func(string) {}), loops: true, wantKept: total},
		{name: "WithoutOutput", option: consulexec.WithoutOutput()},
		{name: "WithMaxOutput", option: consulexec.WithMaxOutput(perNode), wantKept: numNodes * perNode},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			testutil.Bubble(t, nodes, func(t *testing.T, srv *exectest.Server) {
				result := runToEnd(t, test.loops, consulexec.WithClient(srv.Client()), test.option)

				wantErr := test.wantKept == total
				kept := 0
				for _, n := range result.Nodes {
					kept += len(n.Output)
					isCut := len(n.Output) < perNode
					isMissing := errors.Is(n.Err, consulexec.ErrOutputMissing)
					if n.Truncated != isCut || isMissing != (isCut && wantErr) {
						t.Errorf("%s keeps %d bytes, with Truncated %t and the error %v",
							n.Node, len(n.Output), n.Truncated, n.Err)
					}
				}

				// Beyond the total, each node can still keep 4 KiB.
				if kept < test.wantKept || kept > test.wantKept+numNodes*4096 {
					t.Errorf("the Result keeps %d bytes, want %d", kept, test.wantKept)
				}
				err := result.Err()
				lacksAdvice := err != nil && !strings.Contains(err.Error(), "WithoutOutput")
				if (err != nil) != wantErr || lacksAdvice {
					t.Errorf("got the error %v, want one that names a way out: %t", err, wantErr)
				}
			})
		})
	}
}

// runToEnd runs a command, in a loop over its events if loops is true.
func runToEnd(t *testing.T, loops bool, options ...consulexec.Option) *consulexec.Result {
	e, err := consulexec.New("x", options...)
	if err != nil {
		t.Fatal(err)
	}

	if loops {
		for range e.Events(t.Context()) {
			continue
		}
	} else {
		e.Run(t.Context())
	}
	result, _ := e.Wait()
	return result
}
