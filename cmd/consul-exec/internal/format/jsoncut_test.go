package format

import (
	"errors"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

func TestSummaryIsCutOnlyIfItLacksOutputThatArrived(t *testing.T) {
	tests := []struct {
		name        string
		state       consulexec.State
		outputBytes int64
		wantCut     bool
	}{
		{name: "cut by the node", state: consulexec.StateSucceeded, outputBytes: 2},
		{name: "one byte too many", state: consulexec.StateSucceeded, outputBytes: 3, wantCut: true},
		{name: "half a character", state: consulexec.StateLost, outputBytes: 5},
		{name: "lost and cut", state: consulexec.StateLost, outputBytes: 6, wantCut: true},
	}
	for _, test := range tests {
		result := &consulexec.Result{Nodes: []consulexec.NodeResult{
			{
				Node: "a", State: test.state, Output: []byte("ab"),
				OutputBytes: test.outputBytes, Truncated: true,
			},
		}}

		if err := CutSummaryError(result); errors.Is(err, consulexec.ErrOutputMissing) != test.wantCut {
			t.Errorf("%s: got the error %v; want one: %t", test.name, err, test.wantCut)
		}
	}
}

func TestCutNodeKeepsItsOwnError(t *testing.T) {
	timeout := &consulexec.NodeError{State: consulexec.StateFailed, ExitCode: 124, Details: "timed out"}
	result := &consulexec.Result{Nodes: []consulexec.NodeResult{
		{Node: "a", State: consulexec.StateFailed, ExitCode: 124, OutputBytes: 9, Err: timeout},
	}}

	var stdout strings.Builder
	PrintJSONSummary(&screen.Screen{Stdout: &stdout}, result, result.Err(), nil, 2)

	fixture.CheckContains(t, "the summary", stdout.String(),
		`"output_missing":true`,
		`"error":"exit status 124 (timed out); output is missing from the summary`,
		`"error_is":["output_missing"]`,
		`"error_details":"timed out; output is missing from the summary`)
}
