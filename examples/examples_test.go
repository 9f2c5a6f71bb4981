// Package examples has the tests that are about all examples together. Each example also
// has tests of its own, which use internal/exampletest.
package examples

import (
	"fmt"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

const library = "github.com/consulexec/consulexec"

func TestEachMainFileCompilesAloneInAnotherModule(t *testing.T) {
	testenv.RequireLong(t)
	module := newUserModule(t)
	for _, name := range exampleNames(t) {
		writeFile(t, filepath.Join(module, name, "main.go"), readFile(t, filepath.Join(name, "main.go")))
	}
	const embedded = "deploy/deploy.sh"
	writeFile(t, filepath.Join(module, embedded), readFile(t, embedded))

	// Unlike "go build", this compiles the programs without linking them, which is slow.
	compile := exec.CommandContext(t.Context(), "go", "list", "-export", "./...")
	compile.Dir = module
	compile.Env = append(os.Environ(), "GOWORK=off")
	output, err := compile.CombinedOutput()
	if err != nil {
		t.Fatalf("got %v, want every main.go to compile:\n%s", err, output)
	}

	got := strings.Count(string(output), "example.com/user/")
	if want := len(exampleNames(t)); got != want {
		t.Errorf("compiled %d programs, want %d:\n%s", got, want, output)
	}
}

func TestMainFilesImportOnlyTheLibraryAndConsulsClient(t *testing.T) {
	for _, name := range exampleNames(t) {
		path := filepath.Join(name, "main.go")
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ImportsOnly)
		if err != nil {
			t.Fatal(err)
		}

		for _, spec := range file.Imports {
			imported := strings.Trim(spec.Path.Value, `"`)
			isStandard := !strings.Contains(imported, ".")
			if !isStandard && imported != library && imported != "github.com/hashicorp/consul/api" {
				t.Errorf("%s imports %s, want only the library and Consul's client", path, imported)
			}
		}
	}
}

// exampleNames returns the directories that have a main.go.
func exampleNames(t *testing.T) []string {
	t.Helper()

	files, err := filepath.Glob("*/main.go")
	if err != nil || len(files) == 0 {
		t.Fatalf("got %d examples and the error %v, want at least one and no error", len(files), err)
	}

	var names []string
	for _, file := range files {
		names = append(names, filepath.Dir(file))
	}
	return names
}

// newUserModule returns the directory of a new module that depends on this clone of the
// library. It has the library's own requirements, so nothing has to be downloaded.
func newUserModule(t *testing.T) string {
	t.Helper()

	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	goMod := strings.Replace(readFile(t, "../go.mod"), "module "+library, "module example.com/user", 1)
	goMod += fmt.Sprintf("require %s v0.0.0\n", library)
	goMod += fmt.Sprintf("replace %s => %q\n", library, root)

	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "go.mod"), goMod)
	writeFile(t, filepath.Join(dir, "go.sum"), readFile(t, "../go.sum"))
	return dir
}

func readFile(t *testing.T, path string) string {
	t.Helper()

	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}

// writeFile writes a file, and creates its directory if necessary.
func writeFile(t *testing.T, path, content string) {
	t.Helper()

	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
}
