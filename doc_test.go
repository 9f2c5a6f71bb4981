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

	"github.com/consulexec/consulexec/exectest"
)

// The tests in this file check the documentation: README, the other Markdown files, and
// the package's first example.

func readFile(t *testing.T, path string) string {
	t.Helper()

	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}

func TestReadmeProgramPrintsWhatReadmeSays(t *testing.T) {
	t.Parallel() // the program waits for a silent node

	source, wantOutput := readmeProgram(t)
	binary := buildProgram(t, source)

	// Each node prints its line of README's output, except for web-3, which is silent.
	var nodes []exectest.Option
	for line := range strings.Lines(wantOutput) {
		if node, text, _ := strings.Cut(line, " "); strings.HasPrefix(node, "web-") {
			nodes = append(nodes, exectest.Node(node, answers(text, 0)))
		}
	}
	nodes = append(nodes, exectest.Node("web-3", exectest.ExecDisabled()))
	srv := exectest.NewServer(nodes...)
	defer srv.Close()

	program := exec.CommandContext(t.Context(), binary)
	program.Env = append(os.Environ(), "CONSUL_HTTP_ADDR="+srv.URL)
	output, err := program.CombinedOutput()

	if program.ProcessState.ExitCode() != 1 {
		t.Errorf("the program ended with the error %v, want exit status 1", err)
	}
	got, want := comparableLines(string(output)), comparableLines(wantOutput)
	if !slices.Equal(got, want) {
		t.Errorf("the program printed %q, want what README says: %q", got, want)
	}
}

// readmeProgram returns the first complete program in README, and the next block of code,
// which shows its output.
func readmeProgram(t *testing.T) (source, output string) {
	t.Helper()
	const fence = "```\n"

	_, rest, _ := strings.Cut(readFile(t, "README.md"), "```go\npackage main\n")
	body, rest, _ := strings.Cut(rest, fence)
	_, rest, _ = strings.Cut(rest, fence)
	output, _, found := strings.Cut(rest, fence)
	if !found {
		t.Fatal("README.md has no program that is followed by its output")
	}
	return "package main\n" + body, output
}

// buildProgram compiles source in a directory outside this module, where it cannot import
// internal packages. It returns the path of the binary.
func buildProgram(t *testing.T, source string) string {
	t.Helper()

	dir := t.TempDir()
	file := filepath.Join(dir, "main.go")
	if err := os.WriteFile(file, []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}

	binary := filepath.Join(dir, "program.exe") // Windows needs the extension
	build := exec.CommandContext(t.Context(), "go", "build", "-o", binary, file)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	return binary
}

var logTimestamp = regexp.MustCompile(`(?m)^\d{4}/\d\d/\d\d \d\d:\d\d:\d\d `)

// comparableLines returns the lines of a program's output without the timestamps of
// package log. It sorts them, because nodes may answer in any order.
func comparableLines(output string) []string {
	return slices.Sorted(strings.Lines(logTimestamp.ReplaceAllString(output, "")))
}

// Example uses the default client and has no output to compare, so go test would only
// compile it.
func TestPackageExampleRunsCommand(t *testing.T) {
	srv := exectest.NewServer(exectest.Node("web-1", exectest.WithService("web"), answers("up 3 days\n", 0)))
	defer srv.Close()
	t.Setenv("CONSUL_HTTP_ADDR", srv.URL)

	Example() // exits the process if the run fails

	if n := srv.Executions("web-1"); n != 1 {
		t.Errorf("the node ran the command %d times, want once", n)
	}
}

func TestMarkdownLinksResolve(t *testing.T) {
	files := markdownFiles(t)
	if len(files) < 3 {
		t.Fatalf("found the Markdown files %q, want at least three", files)
	}

	for _, file := range files {
		for _, link := range relativeLinks(readFile(t, file)) {
			if err := resolveLink(file, link); err != nil {
				t.Errorf("%s has a broken link to %s: %v", file, link, err)
			}
		}
	}
}

func markdownFiles(t *testing.T) []string {
	t.Helper()

	var files []string
	err := filepath.WalkDir(".", func(path string, _ fs.DirEntry, err error) error {
		if filepath.Ext(path) == ".md" {
			files = append(files, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

var (
	codeBlock = regexp.MustCompile("(?ms)^ *```.*?^ *```$")

	// linkPattern has the target of a Markdown link in its first group, and that of an
	// HTML attribute in its second.
	linkPattern = regexp.MustCompile(`\]\(([^)\s]+)\)|(?:src|href)="([^"]+)"`)

	headingPattern = regexp.MustCompile(`(?m)^#+ (.*)$`)
	notInAnchor    = regexp.MustCompile("[^a-z0-9 _-]")
)

// relativeLinks returns the targets of the links that stay within the repository.
func relativeLinks(markdown string) []string {
	prose := codeBlock.ReplaceAllString(markdown, "")

	var links []string
	for _, match := range linkPattern.FindAllStringSubmatch(prose, -1) {
		link := match[1] + match[2] // one of them is empty
		if !strings.Contains(link, "://") {
			links = append(links, link)
		}
	}
	return links
}

// resolveLink returns an error if the target of a relative link in file does not exist.
func resolveLink(file, link string) error {
	path, anchor, _ := strings.Cut(link, "#")
	target := file
	if path != "" {
		target = filepath.Join(filepath.Dir(file), filepath.FromSlash(path))
	}

	if anchor == "" {
		_, err := os.Stat(target)
		return err
	}

	markdown, err := os.ReadFile(target)
	if err != nil {
		return err
	}
	if !slices.Contains(headingAnchors(string(markdown)), anchor) {
		return fmt.Errorf("%s has no such heading", target)
	}
	return nil
}

// headingAnchors returns the anchors that GitHub derives from the headings of a file.
func headingAnchors(markdown string) []string {
	prose := codeBlock.ReplaceAllString(markdown, "")

	var anchors []string
	for _, match := range headingPattern.FindAllStringSubmatch(prose, -1) {
		words := notInAnchor.ReplaceAllString(strings.ToLower(match[1]), "")
		anchors = append(anchors, strings.ReplaceAll(words, " ", "-"))
	}
	return anchors
}
