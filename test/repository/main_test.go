package repository

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

func TestMain(m *testing.M) {
	os.Exit(testutil.Main(m))
}

const module = "github.com/consulexec/consulexec"

// testDirs has the directories whose packages serve only tests and benchmarks.
var testDirs = []string{
	"test",
	"internal/testsupport",
	"cmd/consul-exec/internal/fixture",
	"examples/internal/exampletest",
}

// positions has those of every sourceFile.
var positions = token.NewFileSet()

// A sourceFile is a Go file. All paths are relative to the repository's root, and have slashes.
type sourceFile struct {
	path   string
	dir    string // "." for the root
	syntax *ast.File
}

// imports returns the import paths of the file.
func (f sourceFile) imports() []string {
	var paths []string
	for _, spec := range f.syntax.Imports {
		paths = append(paths, strings.Trim(spec.Path.Value, "\"`"))
	}
	return paths
}

// importedDirs returns the directories of this repository that the file imports.
func (f sourceFile) importedDirs() []string {
	var dirs []string
	for _, imported := range f.imports() {
		if isWithin(imported, module) {
			dirs = append(dirs, path.Join(".", strings.TrimPrefix(imported, module)))
		}
	}
	return dirs
}

// isWithin reports whether dir is one of the parents, or lies below one.
func isWithin(dir string, parents ...string) bool {
	return slices.ContainsFunc(parents, func(parent string) bool {
		return dir == parent || strings.HasPrefix(dir, parent+"/")
	})
}

// shippedFiles returns the sourceFiles that are not in testDirs.
func shippedFiles(t *testing.T) []sourceFile {
	t.Helper()
	return slices.DeleteFunc(sourceFiles(t), func(f sourceFile) bool { return isWithin(f.dir, testDirs...) })
}

// sourceFiles returns the Go files of all modules and for all systems, except for tests and for what is
// built into Consul.
func sourceFiles(t *testing.T) []sourceFile {
	t.Helper()

	var files []sourceFile
	collect := func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		isHidden := name != "." && strings.HasPrefix(entry.Name(), ".")
		if entry.IsDir() && (isHidden || name == "tools/consul") {
			return fs.SkipDir
		}
		if isHidden || !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go") {
			return nil
		}

		syntax, err := parser.ParseFile(positions, filepath.Join(testutil.RepositoryRoot, name), nil, 0)
		if err != nil {
			return err
		}
		files = append(files, sourceFile{path: name, dir: path.Dir(name), syntax: syntax})
		return nil
	}

	if err := fs.WalkDir(os.DirFS(testutil.RepositoryRoot), ".", collect); err != nil {
		t.Fatal(err)
	}
	if len(files) == 0 {
		t.Fatal("found no Go files")
	}
	return files
}
