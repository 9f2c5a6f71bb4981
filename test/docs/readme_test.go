package docs

import (
	"context"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

func TestReadmeProgramPrintsWhatReadmeSays(t *testing.T) {
	t.Parallel() // the program waits for a silent node

	binary := buildProgram(t, testutil.DocBlock(t, "README.md", "package main"))
	wantOutput := testutil.DocBlock(t, "README.md", "no response from 1 of 3 nodes")

	// Each node prints its line of README's output, except for web-3, which is silent.
	web := exectest.WithService("web")
	var nodes []exectest.Option
	for line := range strings.Lines(wantOutput) {
		if strings.Contains(line, "load average") {
			node, text, _ := strings.Cut(line, " ")
			nodes = append(nodes, testutil.Node(node, exectest.Answer(text, 0), web))
		}
	}
	nodes = append(nodes, exectest.Node("web-3", exectest.ExecDisabled(), web))
	srv := exectest.NewServer(nodes...)
	defer srv.Close()

	program := exec.CommandContext(t.Context(), binary)
	program.Env = shellEnv(srv.URL)
	output, err := program.CombinedOutput()

	if program.ProcessState.ExitCode() != 1 {
		t.Errorf("the program ended with the error %v, want exit status 1", err)
	}
	got, want := comparableLines(string(output)), comparableLines(wantOutput)
	if !slices.Equal(got, want) {
		t.Errorf("the program printed %q, want what README says: %q", got, want)
	}
}

var logTimestamp = regexp.MustCompile(`(?m)^\d{4}/\d\d/\d\d \d\d:\d\d:\d\d `)

// comparableLines returns the lines of a program's output without the timestamps of
// package log. It sorts them, because nodes may answer in any order.
func comparableLines(output string) []string {
	return slices.Sorted(strings.Lines(logTimestamp.ReplaceAllString(output, "")))
}

func kernels(ctx context.Context, client *api.Client) (map[string]string, error) {
	result, err := consulexec.Run(ctx, "uname -r",
		consulexec.WithClient(client), // from consulexec.NewClient
		consulexec.WithService("web"),
	)

	found := make(map[string]string)
	for _, node := range result.Nodes {
		if node.State == consulexec.StateSucceeded && node.Err == nil {
			found[node.Node] = strings.TrimSpace(string(node.Output))
		}
	}
	return found, err // the error names the nodes that failed or did not answer
}

func TestKernelsSurvivesANodeThatIsDown(t *testing.T) {
	web := exectest.WithService("web")
	cluster := exectest.NewServer(
		exectest.Node("web-1", web, exectest.Run(exectest.Answer("6.1.0\n", 0))),
		exectest.Node("web-2", web, exectest.Down()),
	)
	defer cluster.Close()

	found, err := kernels(t.Context(), cluster.Client())

	if len(found) != 1 || found["web-1"] != "6.1.0" || err == nil {
		t.Errorf("got %v and the error %v, want only web-1, and an error", found, err)
	}
}

func TestKernelsReturnsWholeAnswersOrAnError(t *testing.T) {
	web := exectest.WithService("web")
	long := strings.Repeat("x", 1<<20+1)
	cluster := exectest.NewServer(
		exectest.Node("web-1", web, exectest.Run(exectest.Answer(long, 0))),
		exectest.Node("web-2", web, exectest.Run(exectest.Answer("6.1.0\n", 0)), exectest.LoseOutput()),
	)
	defer cluster.Close()

	found, err := kernels(t.Context(), cluster.Client())

	if len(found) != 1 || found["web-1"] != long || err == nil {
		t.Errorf("got %.20q and the error %v, want all of web-1, and an error", found, err)
	}
}
