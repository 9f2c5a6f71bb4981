package docs

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

func TestGoCodeInMarkdownCompiles(t *testing.T) {
	t.Parallel()

	var sources strings.Builder
	for _, file := range repositoryFiles(t, ".go") {
		sources.WriteString(withoutLayout(testutil.ReadDoc(t, file)))
	}

	for _, file := range repositoryFiles(t, ".md") {
		for _, block := range testutil.CodeBlocks(testutil.ReadDoc(t, file)) {
			if block.Language != "go" {
				continue
			}
			if strings.HasPrefix(block.Text, "package main\n") {
				buildProgram(t, block.Text)
				continue
			}
			if !strings.Contains(sources.String(), withoutLayout(block.Text)) {
				t.Errorf("%s has Go code that no Go file of the repository has:\n%s", file, block.Text)
			}
		}
	}
}

// withoutLayout returns code without indentation and blank lines. Each line is between two
// newlines, so that one result contains another only if it has all of its complete lines.
func withoutLayout(code string) string {
	var result strings.Builder
	for line := range strings.Lines(code) {
		line = strings.TrimSpace(line)
		if line != "" {
			result.WriteString("\n" + line + "\n")
		}
	}
	return result.String()
}

// buildProgram compiles source in a directory outside this module, where it cannot import
// internal packages. It returns the path of the binary.
func buildProgram(t *testing.T, source string) string {
	t.Helper()
	testenv.SkipIfShort(t)

	dir := t.TempDir()
	file := filepath.Join(dir, "main.go")
	if err := os.WriteFile(file, []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}

	binary := filepath.Join(dir, "program.exe") // Windows needs the extension
	build := goBuild(t.Context(), binary, file)
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s\nThe program:\n%s", err, output, source)
	}
	return binary
}
