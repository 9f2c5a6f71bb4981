package consulexec_test

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/test/testutil"

	"github.com/consulexec/consulexec/exectest"
)

// TestReadmeProgram pastes README's program into a file outside this module, and runs it. It
// prints what README says.
func TestReadmeProgram(t *testing.T) {
	t.Parallel() // it waits for a silent node
	readme, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	_, program, _ := strings.Cut(string(readme), "```go\npackage main\n")
	program, rest, _ := strings.Cut(program, "```\n")
	_, output, _ := strings.Cut(rest, "```\n")
	output, _, ok := strings.Cut(output, "```\n")
	if !ok {
		t.Fatal("README.md has no program with its output")
	}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "main.go"), []byte("package main\n"+program), 0o600); err != nil {
		t.Fatal(err)
	}
	binary := filepath.Join(dir, "pasted.exe")
	build := exec.CommandContext(t.Context(), "go", "build", "-o", binary, filepath.Join(dir, "main.go"))
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}

	var nodes []exectest.Option
	for line := range strings.Lines(output) {
		if node, text, _ := strings.Cut(line, " "); strings.HasPrefix(node, "web-") {
			nodes = append(nodes, exectest.Node(node, exectest.Run(exectest.Answer(text, 0))))
		}
	}
	srv := exectest.NewServer(append(nodes, exectest.Node("web-3", exectest.ExecDisabled()))...)
	defer srv.Close()
	run := exec.CommandContext(t.Context(), binary)
	run.Env = append(os.Environ(), "CONSUL_HTTP_ADDR="+srv.URL)
	out, err := run.CombinedOutput()
	if run.ProcessState.ExitCode() != 1 {
		t.Errorf("the program ends with %v, want status 1", err)
	}
	if got, want := sortedLines(string(out)), sortedLines(output); !slices.Equal(got, want) {
		t.Errorf("the program prints %q, README says %q", got, want)
	}
}

// sortedLines returns the lines of a program's output, without the times of its log. The
// nodes may answer in any order.
func sortedLines(output string) []string {
	output = regexp.MustCompile(`(?m)^\d{4}/\d\d/\d\d \d\d:\d\d:\d\d `).ReplaceAllString(output, "")
	return slices.Sorted(strings.Lines(output))
}

// withoutCode returns the text of a Markdown file without its blocks of code.
func withoutCode(markdown []byte) string {
	return regexp.MustCompile("(?ms)^ *```.*?^ *```$").ReplaceAllString(string(markdown), "")
}

// TestExample runs the example that needs a real Consul, and so has no output to compare.
func TestExample(t *testing.T) {
	srv := exectest.NewServer(exectest.Node("web-1", exectest.WithService("web"), exectest.Run(exectest.Answer("up 3 days\n", 0))))
	defer srv.Close()
	t.Setenv("CONSUL_HTTP_ADDR", srv.URL)
	Example() // it ends the program if the run fails
	if srv.Executions("web-1") != 1 {
		t.Error("the node did not run the command")
	}
}

var (
	linkPattern    = regexp.MustCompile(`\]\(([^)\s]+)\)|(?:src|href)="([^"]+)"`)
	headingPattern = regexp.MustCompile(`(?m)^#+ (.*)$`)
)

// TestLinks checks that what the Markdown files link to is there.
func TestLinks(t *testing.T) {
	files := 0
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".md" {
			return err
		}
		files++
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		for _, match := range linkPattern.FindAllStringSubmatch(withoutCode(text), -1) {
			link := match[1] + match[2]
			if strings.Contains(link, "://") {
				continue
			}
			if err := resolve(path, link); err != nil {
				t.Errorf("%s links to %s: %v", path, link, err)
			}
		}
		return nil
	})
	if err != nil || files < 3 {
		t.Errorf("%d Markdown files, error %v", files, err)
	}
}

// resolve finds what a relative link in a file is to.
func resolve(file, link string) error {
	target, heading, _ := strings.Cut(link, "#")
	if target == "" {
		target = filepath.Base(file)
	}
	target = filepath.Join(filepath.Dir(file), filepath.FromSlash(target))
	if _, err := os.Stat(target); err != nil || heading == "" {
		return err
	}
	text, err := os.ReadFile(target)
	if err != nil {
		return err
	}
	for _, match := range headingPattern.FindAllStringSubmatch(withoutCode(text), -1) {
		kept := regexp.MustCompile("[^a-z0-9 _-]").ReplaceAllString(strings.ToLower(match[1]), "")
		if strings.ReplaceAll(kept, " ", "-") == heading {
			return nil
		}
	}
	return fmt.Errorf("%s has no such heading", target)
}

func TestMain(m *testing.M) { os.Exit(testutil.Main(m)) }
