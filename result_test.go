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

// describe returns groups as text.
func describe(groups []consulexec.Group) []string {
	var all []string
	for _, g := range groups {
		text := fmt.Sprintf("%s: %v %d %q of %d", strings.Join(g.Nodes, " "), g.State, g.ExitCode, g.Output, g.OutputBytes)
		if g.Truncated {
			text += ", truncated"
		}
		if g.TimedOut {
			text += ", timed out"
		}
		all = append(all, text)
	}
	return all
}

// TestGroups groups results that differ in one respect each.
func TestGroups(t *testing.T) {
	exited := func(node string, code int, output string) consulexec.NodeResult {
		n := consulexec.NodeResult{Node: node, State: consulexec.StateExited, ExitCode: code, OutputBytes: int64(len(output))}
		n.Output = append(n.Output, output...)
		return n
	}
	ended := func(node string, state consulexec.State, output string) consulexec.NodeResult {
		n := exited(node, -1, output)
		n.State, n.Err = state, errors.New(node)
		return n
	}
	truncated, timedOut := exited("b", 124, "up"), exited("d", 124, "up")
	truncated.Truncated, timedOut.TimedOut = true, true
	for _, test := range []struct {
		name  string
		nodes []consulexec.NodeResult
		want  []string
	}{
		{name: "none"},
		{
			"truncated, timed out, neither",
			[]consulexec.NodeResult{exited("a", 124, "up"), truncated, exited("c", 124, "up"), timedOut},
			[]string{`a c: exited 124 "up" of 2`, `b: exited 124 "up" of 2, truncated`, `d: exited 124 "up" of 2, timed out`},
		},
		{
			"the largest first",
			[]consulexec.NodeResult{exited("a", 0, "x"), exited("b", 0, "y"), exited("c", 0, "z"), exited("d", 0, "z"), exited("e", 0, "y"), exited("f", 0, "z")},
			[]string{`c d f: exited 0 "z" of 1`, `b e: exited 0 "y" of 1`, `a: exited 0 "x" of 1`},
		},
		{
			"then by name",
			[]consulexec.NodeResult{exited("a", 0, "z"), exited("b", 0, "x"), exited("c", 0, "y")},
			[]string{`a: exited 0 "z" of 1`, `b: exited 0 "x" of 1`, `c: exited 0 "y" of 1`},
		},
		{
			"sorted by the caller",
			[]consulexec.NodeResult{exited("d", 0, "x"), exited("c", 0, "y"), exited("b", 0, "y"), exited("a", 0, "x")},
			[]string{`a d: exited 0 "x" of 1`, `b c: exited 0 "y" of 1`},
		},
		{
			"by code",
			[]consulexec.NodeResult{exited("a", 0, "x"), exited("b", 1, "x")},
			[]string{`a: exited 0 "x" of 1`, `b: exited 1 "x" of 1`},
		},
		{
			"by state, whatever the error",
			[]consulexec.NodeResult{
				ended("a", consulexec.StateLost, "x"), ended("b", consulexec.StateRunning, "x"), ended("c", consulexec.StateLost, "x"),
				exited("d", -1, "x"), ended("e", consulexec.StateNoResponse, ""), ended("f", consulexec.StateNoResponse, ""), ended("g", consulexec.StateSkipped, ""),
			},
			[]string{
				`a c: lost -1 "x" of 1`, `e f: no response -1 "" of 0`,
				`b: running -1 "x" of 1`, `d: exited -1 "x" of 1`, `g: skipped -1 "" of 0`,
			},
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			result := &consulexec.Result{Nodes: test.nodes}
			if got := describe(result.Groups()); !slices.Equal(got, test.want) {
				t.Errorf("groups\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(test.want, "\n"))
			}
		})
	}
}

// TestMadeByHand has results that a program has made or sorted, as to test a gate.
func TestMadeByHand(t *testing.T) {
	for _, test := range []struct {
		node consulexec.NodeResult
		want string // in the error, or empty
	}{
		{consulexec.NodeResult{}, ""},
		{consulexec.NodeResult{State: consulexec.StateExited}, ""},
		{consulexec.NodeResult{State: consulexec.StateExited, ExitCode: 7}, "consulexec: 1 of 2 nodes failed: a: exit status 7"},
		{consulexec.NodeResult{State: consulexec.StateExited, ExitCode: -1}, "a: ended by a signal"},
		{consulexec.NodeResult{ExitCode: 7}, "a: exit status 7"},
		{consulexec.NodeResult{Err: errors.New("is ill")}, "a: is ill"},
		{consulexec.NodeResult{State: consulexec.StateLost}, "a: lost"},
		{consulexec.NodeResult{State: consulexec.StateNoResponse, ExitCode: -1}, "a: no response"},
		{consulexec.NodeResult{State: consulexec.StateRunning}, "1 of 2 nodes may still run the command: a"},
		{consulexec.NodeResult{State: consulexec.StateRunning, Err: errors.New("hangs")}, "a: hangs"},
		{consulexec.NodeResult{State: consulexec.StateKilled}, "killed on 1 of 2 nodes"},
		{consulexec.NodeResult{State: consulexec.StateSkipped}, "1 of 2 nodes skipped"},
	} {
		test.node.Node = "a"
		result := &consulexec.Result{Nodes: []consulexec.NodeResult{{Node: "b"}, test.node}}
		if err := result.Err(); (err == nil) != (test.want == "") || err != nil && !strings.Contains(err.Error(), test.want) {
			t.Errorf("%+v: error %v, want %q", test.node, err, test.want)
		}
		if n, found := result.Node("a"); !found || n.State != test.node.State {
			t.Errorf("found %v: %+v", found, n)
		}
		if n, found := result.Node("c"); found || n.Err == nil {
			t.Errorf("c is found: %+v", n)
		}
	}
}

// TestWithoutOutput has a Result that keeps no output, and still knows which is equal: also to
// that of a node of which all is kept.
func TestWithoutOutput(t *testing.T) {
	for _, text := range []string{"up", strings.Repeat("up", 5000)} {
		says := func(text string) exectest.NodeOption { return exectest.Run(exectest.Answer(text, 0)) }
		srv := exectest.NewServer(exectest.Node("a", says(text+"1")), exectest.Node("b", says(text+"2")))
		defer srv.Close()
		heard := 0
		result, err := consulexec.Run(t.Context(), "x", consulexec.WithClient(srv.Client()), consulexec.WithoutOutput(),
			consulexec.OnOutput(func(_ string, output []byte) { heard += len(output) }))
		n := len(text) + 1
		result.Nodes = append(result.Nodes, consulexec.NodeResult{Node: "c", State: consulexec.StateExited, Output: []byte(text + "1"), OutputBytes: int64(n)})
		want := []string{fmt.Sprintf("a c: exited 0 %q of %d", text+"1", n), fmt.Sprintf(`b: exited 0 "" of %d, truncated`, n)}
		if got := describe(result.Groups()); err != nil || heard != 2*n || !slices.Equal(got, want) {
			t.Errorf("error %v, callbacks got %d bytes, groups %.50q", err, heard, got)
		}
	}
}
