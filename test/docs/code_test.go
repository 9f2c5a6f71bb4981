package docs

import (
	"go/doc/comment"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

func TestGoCodeInMarkdownCompiles(t *testing.T) {
	t.Parallel()

	sources := goSources(t)
	for _, file := range repositoryFiles(t, ".md") {
		for _, block := range testutil.CodeBlocks(testutil.ReadDoc(t, file)) {
			if block.Language != "go" {
				continue
			}
			if strings.HasPrefix(block.Text, "package main\n") {
				buildProgram(t, block.Text)
				continue
			}
			if !strings.Contains(sources, withoutLayout(block.Text)) {
				t.Errorf("%s has Go code that no Go file of the repository has:\n%s", file, block.Text)
			}
		}
	}
}

func TestCodeInPackageCommentCompiles(t *testing.T) {
	t.Parallel()

	sources := goSources(t)
	numBlocks := 0
	for _, block := range new(comment.Parser).Parse(commentsOf(t, "doc.go")).Content {
		code, isCode := block.(*comment.Code)
		if !isCode {
			continue
		}

		numBlocks++
		if !strings.Contains(sources, withoutLayout(code.Text)) {
			t.Errorf("doc.go has Go code that no Go file of the repository has:\n%s", code.Text)
		}
	}
	if numBlocks == 0 {
		t.Error("found no code in doc.go")
	}
}

// commentsOf returns the text of all comments in a Go file, each as a paragraph or more.
func commentsOf(t *testing.T, path string) string {
	t.Helper()

	file, err := parser.ParseFile(token.NewFileSet(), path, testutil.ReadDoc(t, path), parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}

	var texts []string
	for _, group := range file.Comments {
		texts = append(texts, group.Text())
	}
	return strings.Join(texts, "\n")
}

// goSources returns the text of all Go files of the repository, without their layout.
func goSources(t *testing.T) string {
	t.Helper()

	var sources strings.Builder
	for _, file := range repositoryFiles(t, ".go") {
		sources.WriteString(withoutLayout(testutil.ReadDoc(t, file)))
	}
	return sources.String()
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
