package consulexec_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// exited returns the result of a node on which the command has exited.
func exited(node string, code int, output string) consulexec.NodeResult {
	return consulexec.NodeResult{
		Node:        node,
		State:       consulexec.StateExited,
		ExitCode:    code,
		Output:      []byte(output),
		OutputBytes: int64(len(output)),
	}
}

// notExited returns the result of a node in another state. Each node has its own error.
func notExited(node string, state consulexec.State, output string) consulexec.NodeResult {
	n := exited(node, -1, output)
	n.State = state
	n.Err = errors.New("the error of " + node)
	return n
}

// describeGroups returns a text such as `a b: exited 0 "up" of 2` for each group.
func describeGroups(groups []consulexec.Group) []string {
	var texts []string
	for _, g := range groups {
		text := fmt.Sprintf("%s: %v %d %q of %d",
			strings.Join(g.Nodes, " "), g.State, g.ExitCode, g.Output, g.OutputBytes)
		if g.Truncated {
			text += ", truncated"
		}
		if g.TimedOut {
			text += ", timed out"
		}
		texts = append(texts, text)
	}
	return texts
}

func TestGroupsCollectsNodesWithSameOutcome(t *testing.T) {
	truncated := exited("b", 124, "up")
	truncated.Truncated = true
	timedOut := exited("d", 124, "up")
	timedOut.TimedOut = true

	tests := []struct {
		name  string
		nodes []consulexec.NodeResult
		want  []string
	}{
		{name: "no nodes"},
		{
			name:  "exit codes differ",
			nodes: []consulexec.NodeResult{exited("a", 0, "x"), exited("b", 1, "x")},
			want:  []string{`a: exited 0 "x" of 1`, `b: exited 1 "x" of 1`},
		},
		{
			name: "truncation and timeout differ",
			nodes: []consulexec.NodeResult{
				exited("a", 124, "up"), truncated, exited("c", 124, "up"), timedOut,
			},
			want: []string{
				`a c: exited 124 "up" of 2`,
				`b: exited 124 "up" of 2, truncated`,
				`d: exited 124 "up" of 2, timed out`,
			},
		},
		{
			name: "states differ, and errors do not count",
			nodes: []consulexec.NodeResult{
				notExited("a", consulexec.StateLost, "x"),
				notExited("b", consulexec.StateRunning, "x"),
				notExited("c", consulexec.StateLost, "x"),
				exited("d", -1, "x"),
				notExited("e", consulexec.StateNoResponse, ""),
				notExited("f", consulexec.StateNoResponse, ""),
				notExited("g", consulexec.StateSkipped, ""),
			},
			want: []string{
				`a c: lost -1 "x" of 1`,
				`e f: no response -1 "" of 0`,
				`b: running -1 "x" of 1`,
				`d: exited -1 "x" of 1`,
				`g: skipped -1 "" of 0`,
			},
		},
		{
			name: "largest group comes first",
			nodes: []consulexec.NodeResult{
				exited("a", 0, "x"), exited("b", 0, "y"), exited("c", 0, "z"),
				exited("d", 0, "z"), exited("e", 0, "y"), exited("f", 0, "z"),
			},
			want: []string{`c d f: exited 0 "z" of 1`, `b e: exited 0 "y" of 1`, `a: exited 0 "x" of 1`},
		},
		{
			name:  "groups of the same size are sorted by node",
			nodes: []consulexec.NodeResult{exited("a", 0, "z"), exited("b", 0, "x"), exited("c", 0, "y")},
			want:  []string{`a: exited 0 "z" of 1`, `b: exited 0 "x" of 1`, `c: exited 0 "y" of 1`},
		},
		{
			name: "caller has reordered the nodes",
			nodes: []consulexec.NodeResult{
				exited("d", 0, "x"), exited("c", 0, "y"), exited("b", 0, "y"), exited("a", 0, "x"),
			},
			want: []string{`a d: exited 0 "x" of 1`, `b c: exited 0 "y" of 1`},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			result := &consulexec.Result{Nodes: test.nodes}
			if got := describeGroups(result.Groups()); !slices.Equal(got, test.want) {
				t.Errorf("got the groups\n%s\nwant\n%s",
					strings.Join(got, "\n"), strings.Join(test.want, "\n"))
			}
		})
	}
}

func TestGroupsComparesOutputThatResultDoesNotKeep(t *testing.T) {
	tests := []struct {
		name   string
		common string // the outputs of the nodes differ only after this
	}{
		{name: "one chunk", common: "up"},
		{name: "several chunks", common: strings.Repeat("up", 5000)},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			outputA := test.common + "1"
			outputB := test.common + "2"
			srv := exectest.NewServer(
				exectest.Node("a", exectest.Run(exectest.Answer(outputA, 0))),
				exectest.Node("b", exectest.Run(exectest.Answer(outputB, 0))),
			)
			defer srv.Close()

			received := 0
			result, err := consulexec.Run(t.Context(), "x",
				consulexec.WithClient(srv.Client()),
				consulexec.WithoutOutput(),
				consulexec.OnOutput(func(_ string, output []byte) { received += len(output) }),
			)
			if err != nil {
				t.Fatalf("the run failed: %v", err)
			}
			if want := len(outputA) + len(outputB); received != want {
				t.Errorf("OnOutput got %d bytes, want %d", received, want)
			}

			// Node c has printed the same as node a, and all of that is kept.
			result.Nodes = append(result.Nodes, exited("c", 0, outputA))
			want := []string{
				fmt.Sprintf("a c: exited 0 %q of %d", outputA, len(outputA)),
				fmt.Sprintf(`b: exited 0 "" of %d, truncated`, len(outputB)),
			}
			if got := describeGroups(result.Groups()); !slices.Equal(got, want) {
				t.Errorf("got the groups %.50q, want %.50q", got, want)
			}
		})
	}
}

// A program may build a Result itself, for example to test its gate.
func TestErrOfHandmadeResultComesFromItsNodes(t *testing.T) {
	tests := []struct {
		name string
		node consulexec.NodeResult
		want string // part of the error's text, or empty for no error
	}{
		{name: "zero value", node: consulexec.NodeResult{}},
		{name: "success", node: consulexec.NodeResult{State: consulexec.StateExited}},
		{
			name: "exit code",
			node: consulexec.NodeResult{State: consulexec.StateExited, ExitCode: 7},
			want: "consulexec: 1 of 2 nodes failed: a: exit status 7",
		},
		{
			name: "signal",
			node: consulexec.NodeResult{State: consulexec.StateExited, ExitCode: -1},
			want: "a: ended by a signal",
		},
		{name: "only an exit code", node: consulexec.NodeResult{ExitCode: 7}, want: "a: exit status 7"},
		{name: "only an error", node: consulexec.NodeResult{Err: errors.New("broken")}, want: "a: broken"},
		{name: "lost", node: consulexec.NodeResult{State: consulexec.StateLost}, want: "a: lost"},
		{
			name: "no response",
			node: consulexec.NodeResult{State: consulexec.StateNoResponse, ExitCode: -1},
			want: "a: no response",
		},
		{
			name: "running",
			node: consulexec.NodeResult{State: consulexec.StateRunning},
			want: "1 of 2 nodes may still be running the command: a",
		},
		{
			name: "running with an error",
			node: consulexec.NodeResult{State: consulexec.StateRunning, Err: errors.New("hangs")},
			want: "a (hangs)",
		},
		{
			name: "killed",
			node: consulexec.NodeResult{State: consulexec.StateKilled},
			want: "killed on 1 of 2 nodes",
		},
		{
			name: "skipped",
			node: consulexec.NodeResult{State: consulexec.StateSkipped},
			want: "1 of 2 nodes skipped",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			test.node.Node = "a"
			result := &consulexec.Result{Nodes: []consulexec.NodeResult{{Node: "b"}, test.node}}

			err := result.Err()
			if test.want == "" {
				if err != nil {
					t.Errorf("got the error %q, want none", err)
				}
				return
			}
			if err == nil || !strings.Contains(err.Error(), test.want) {
				t.Errorf("got the error %v, want one that contains %q", err, test.want)
			}
		})
	}
}

func TestNodeFindsNodesInAnyOrder(t *testing.T) {
	result := &consulexec.Result{Nodes: []consulexec.NodeResult{
		{Node: "b", State: consulexec.StateExited},
		{Node: "a", State: consulexec.StateLost},
	}}

	for _, want := range result.Nodes {
		if got, found := result.Node(want.Node); !found || got.State != want.State {
			t.Errorf("Node(%q) = %+v, %t; want %+v, true", want.Node, got, found, want)
		}
	}
	if got, found := result.Node("c"); found || got.Err == nil {
		t.Errorf(`Node("c") = %+v, %t; want a result with an error, false`, got, found)
	}
}
