package docs

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

const (
	everydayPage   = "docs/everyday.md"
	productionPage = "docs/production.md"
)

// compressed is what gzip prints. It is not valid UTF-8.
const compressed = "\x1f\x8b\x00\xff\r\n"

// newOutputCluster returns the cluster that the page describes. Its nodes run their jobs
// with handler.
func newOutputCluster(handler exectest.Handler) *exectest.Server {
	web := exectest.WithService("web")
	return exectest.NewServer(
		testutil.Node("db-1", handler),
		testutil.Node("web-1", handler, web),
		testutil.Node("web-2", handler, web),
		testutil.Node("web-3", handler, web),
	)
}

// answerEverydayPage answers the commands of the page. web-3 differs from the other nodes.
func answerEverydayPage(_ context.Context, job *exectest.Job) int {
	answers := map[string]string{
		"uname -r":             "6.1.0-28-amd64\n",
		"cat /etc/resolv.conf": "search example.com\nnameserver 10.0.0.2\n",
		"gzip </etc/hosts":     compressed,
		"/opt/check":           "checking /var\n",
		"/opt/cleanup":         "freed 12 GB\n",
	}
	if job.Node == "web-3" {
		answers["uname -r"] = "6.1.0-25-amd64\n"
		answers["cat /etc/resolv.conf"] = "search example.com\nnameserver 8.8.8.8\n"
	}

	answer, known := answers[job.Command]
	if !known {
		fmt.Fprintln(job.Stderr, "command not found")
		return 127
	}
	io.WriteString(job.Output, answer)

	if job.Node == "web-3" && job.Command == "/opt/check" {
		fmt.Fprintln(job.Stderr, "disk full")
		return 1
	}
	return 0
}

// A shellExample is a block of shell on the page, whose output is in the next block.
type shellExample struct {
	name      string
	substring string // finds the block
	anyOrder  bool   // the lines come from several nodes or programs
}

// check runs the example, and compares what it prints with what the page shows.
func (e shellExample) check(t *testing.T, handler exectest.Handler) {
	t.Helper()

	blocks := testutil.CodeBlocks(testutil.ReadDoc(t, everydayPage))
	i := slices.IndexFunc(blocks, func(block testutil.CodeBlock) bool {
		return block.Language != "" && strings.Contains(block.Text, e.substring)
	})
	if i < 0 || i+1 == len(blocks) {
		t.Fatalf("the page has no block of shell with %q that is followed by its output", e.substring)
	}
	script := scriptOf(t, blocks[i])
	want := blocks[i+1].Text

	if strings.Contains(script, " jq ") {
		testenv.RequireProgram(t, "jq")
	}

	srv := newOutputCluster(handler)
	defer srv.Close()
	got := runShell(t, srv, "exec 2>&1\n"+script).stdout

	if e.anyOrder {
		got = strings.Join(slices.Sorted(strings.Lines(got)), "")
		want = strings.Join(slices.Sorted(strings.Lines(want)), "")
	}
	if !matchesElided(got, want) {
		t.Errorf("%sprinted:\n%swant what the page shows:\n%s", script, got, want)
	}
}

// everydayRecipe returns a script for sh that runs the page's first block that contains substring.
func everydayRecipe(t *testing.T, substring string) string {
	t.Helper()

	for _, block := range testutil.CodeBlocks(testutil.ReadDoc(t, everydayPage)) {
		if strings.Contains(block.Text, substring) {
			return scriptOf(t, block)
		}
	}
	t.Fatalf("the page has no block with %q", substring)
	return ""
}

// scriptOf returns a script for sh that runs a block in the shell that the block is marked with.
func scriptOf(t *testing.T, block testutil.CodeBlock) string {
	t.Helper()

	if block.Language != "bash" {
		return block.Text
	}
	testenv.RequireProgram(t, "bash")
	return "bash -c '" + strings.ReplaceAll(block.Text, "'", `'\''`) + "'\n"
}

// matchesElided reports whether text equals quotation, in which "…" stands for any part
// of a line.
func matchesElided(text, quotation string) bool {
	pattern := strings.ReplaceAll(regexp.QuoteMeta(quotation), "…", ".*")
	return regexp.MustCompile("^" + pattern + "$").MatchString(text)
}

func TestEverydayPageShowsWhatItsCommandsPrint(t *testing.T) {
	t.Parallel()

	examples := []shellExample{
		{name: "text", substring: "-lines", anyOrder: true},
		{name: "group", substring: "-format=group 'uname -r'"},
		{name: "diff", substring: "-format=diff"},
		{name: "output directory", substring: "-output-dir"},
		{name: "failed file", substring: "-failed-file"},
		{name: "jq table", substring: "@tsv"},
		{name: "jq failures", substring: "{node, error, stderr}", anyOrder: true},
	}
	for _, example := range examples {
		t.Run(example.name, func(t *testing.T) {
			t.Parallel()
			example.check(t, answerEverydayPage)
		})
	}
}

func TestEverydayPageListsTheFailureOfARunWithoutNodes(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "jq")

	tests := []struct {
		name       string
		flags      string // in place of the recipe's selection
		wantStdout string
		wantStderr string
	}{
		{name: "mistyped service", flags: "-service-name=wbe", wantStdout: "no_targets"},
		{name: "no Consul", flags: "-service-name=web -http-addr=127.0.0.1:1", wantStdout: "unavailable"},
		{name: "mistyped flag", flags: "-servicename=web", wantStderr: "-servicename"}, // there is no JSON
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			srv := newOutputCluster(answerEverydayPage)
			defer srv.Close()
			recipe := everydayRecipe(t, "{node, error, stderr}")

			result := runShell(t, srv, strings.Replace(recipe, "-service-name=web", test.flags, 1))

			if !strings.Contains(result.stdout, test.wantStdout) {
				t.Errorf("want %q on standard output, got %v", test.wantStdout, result)
			}
			if !strings.Contains(result.stderr, test.wantStderr) {
				t.Errorf("want %q on standard error, got %v", test.wantStderr, result)
			}
		})
	}
}

// In these recipes, the exit status is that of a later command, which must not succeed on old files.
func TestEverydayRecipesFailWithAMistypedService(t *testing.T) {
	t.Parallel()
	for _, substring := range []string{"-output-dir", "-failed-file", "@tsv"} {
		t.Run(substring, func(t *testing.T) {
			t.Parallel()
			testenv.RequireProgram(t, "jq")
			srv := newOutputCluster(answerEverydayPage)
			defer srv.Close()

			dir := t.TempDir()
			recipe := everydayRecipe(t, substring)
			if earlier := runShellIn(t, srv, dir, recipe); earlier.status != 0 {
				t.Fatalf("want the unchanged recipe to succeed, got %v", earlier)
			}

			result := runShellIn(t, srv, dir, strings.Replace(recipe, "=web", "=wbe", 1))

			if result.status == 0 || result.stdout != "" {
				t.Errorf("want a failure without output, got %v", result)
			}
		})
	}
}

// These recipes have a pipe or several commands, so their status is not simply that of consul-exec.
func TestEverydayRecipesEndWithTheRightStatus(t *testing.T) {
	t.Parallel()

	const (
		files   = "mkdir conf.d\n"
		program = "consul-exec -"
	)
	recipes := []struct {
		name   string
		script string
	}{
		{name: "output directory", script: everydayRecipe(t, "-output-dir")},
		{name: "archive", script: testutil.DocBlock(t, productionPage, "tar -czf")},
		{name: "failed file", script: everydayRecipe(t, "-failed-file")},
		{name: "jq table", script: everydayRecipe(t, "@tsv")},
		{name: "jq failures", script: everydayRecipe(t, "{node, error, stderr}")},
		{name: "loop", script: everydayRecipe(t, "for attempt")},
	}
	situations := []struct {
		name        string
		exitCode    int    // of every command on the nodes
		program     string // in place of the start of each command line
		wantSuccess bool
	}{
		{name: "success", program: program, wantSuccess: true},
		{name: "failed nodes", exitCode: 1, program: program},
		{name: "no token file", program: "consul-exec -token-file=missing -"},
		{name: "no program", program: "no-such-program -"},
		{name: "no Consul", program: "consul-exec -http-addr=127.0.0.1:1 -"},
	}
	for _, recipe := range recipes {
		for _, situation := range situations {
			t.Run(recipe.name+"/"+situation.name, func(t *testing.T) {
				t.Parallel()
				testenv.RequireProgram(t, "jq")
				srv := newOutputCluster(exectest.Answer("nameserver 8.8.8.8\n", situation.exitCode))
				defer srv.Close()
				script := strings.ReplaceAll(recipe.script, program, situation.program)
				script = strings.Replace(script, "seq 60", "seq 1", 1)

				result := runShell(t, srv, fakeSleep+files+script)

				if (result.status == 0) != situation.wantSuccess {
					t.Errorf("%swant success: %t, got %v", script, situation.wantSuccess, result)
				}
			})
		}
	}
}

func TestEverydayPageCleansUpNowhereIfTheCheckSucceeds(t *testing.T) {
	t.Parallel()
	srv := newOutputCluster(exectest.Answer("", 0))
	defer srv.Close()

	result := runShell(t, srv, everydayRecipe(t, "-failed-file"))

	if result.status != 0 || result.stderr != "" {
		t.Errorf("want a success without a message, got %v", result)
	}
	for node, want := range map[string]int{"db-1": 0, "web-1": 1, "web-2": 1, "web-3": 1} {
		if got := srv.Executions(node); got != want {
			t.Errorf("%s has run %d commands, want %d", node, got, want)
		}
	}
}

func TestRecipeShipsNoArchiveIfTarFails(t *testing.T) {
	t.Parallel()
	srv := newOutputCluster(exectest.Answer("", 0))
	defer srv.Close()

	result := runShell(t, srv, testutil.DocBlock(t, productionPage, "tar -czf")) // there is no conf.d

	if result.status == 0 {
		t.Errorf("want a failure, got %v", result)
	}
	if got := srv.Executions("web-1"); got != 0 {
		t.Errorf("web-1 has run %d commands, want none", got)
	}
}

func TestEverydayPageSavesBinaryOutputUnchanged(t *testing.T) {
	t.Parallel()
	srv := newOutputCluster(answerEverydayPage)
	defer srv.Close()

	dir := t.TempDir()
	result := runShellIn(t, srv, dir, testutil.DocBlock(t, everydayPage, "gzip"))

	saved, err := os.ReadFile(filepath.Join(dir, "hosts.gz"))
	if err != nil {
		t.Fatal(err)
	}
	if result.status != 0 || string(saved) != compressed {
		t.Errorf("hosts.gz has %q, want %q and a success; got %v", saved, compressed, result)
	}
}

func TestEverydayPageTailIsAValidCommandLine(t *testing.T) {
	t.Parallel()
	srv := newOutputCluster(answerEverydayPage)
	defer srv.Close()

	block := testutil.DocBlock(t, everydayPage, "tail -F")
	result := runShell(t, srv, strings.Replace(block, "consul-exec", "consul-exec -dry-run", 1))

	if result.status != 0 || !strings.Contains(result.stdout, "web-[1-3]") {
		t.Errorf("want a plan for web-[1-3], got %v", result)
	}
}
