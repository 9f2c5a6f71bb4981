package docs

import (
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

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
