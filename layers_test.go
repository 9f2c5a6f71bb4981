package consulexec_test

import (
	"errors"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// The compiler refuses only cycles. It even lets the program import internal packages, because the path
// of its module begins with that of the library.

// layers has the internal packages, from the ground up. Each may import only those of earlier layers.
var layers = [][]string{
	{"keys", "lines", "logging", "process", "runner", "optionname", "typo"},
	{"nodes", "wire"},
	{"settings"},
	{"explain"},
	{"consul"}, // no earlier package can make a request
	{"catalog", "eventqueue", "fence", "recordstore", "reader"},
	{"runsession", "targets"},
	{"recordsync"},
	{"engine"},
}

func TestInternalPackagesImportOnlyLowerLayers(t *testing.T) {
	layerOf := func(name string) int {
		return slices.IndexFunc(layers, func(layer []string) bool { return slices.Contains(layer, name) })
	}

	for file, imports := range internalImports(t, "internal") {
		layer := layerOf(filepath.Base(filepath.Dir(file)))
		if layer < 0 {
			t.Errorf("%s is in no layer, want its package in one", file)
		}
		for _, name := range imports {
			if layerOf(name) >= layer {
				t.Errorf("%s imports %s, want only packages of lower layers", file, name)
			}
		}
	}
}

func TestProgramsUseOnlyThePublicAPI(t *testing.T) {
	for _, dir := range []string{"cmd", "examples"} {
		for file, imports := range internalImports(t, dir) {
			if imports != nil {
				t.Errorf("%s imports the internal packages %q, want none", file, imports)
			}
		}
	}
}

// internalImports returns which of the library's internal packages each Go file below dir imports. It
// leaves out tests.
func internalImports(t *testing.T, dir string) map[string][]string {
	t.Helper()
	const prefix = "github.com/consulexec/consulexec/internal/"

	imports := make(map[string][]string)
	err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		if strings.Contains(path, "testsupport") || strings.Contains(path, "exampletest") {
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ImportsOnly)
		if err != nil {
			return err
		}

		imports[path] = nil
		for _, spec := range file.Imports {
			if name, isInternal := strings.CutPrefix(strings.Trim(spec.Path.Value, `"`), prefix); isInternal {
				imports[path] = append(imports[path], name)
			}
		}
		return nil
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // the module cache has the library without cmd
		t.Fatal(err)
	}
	return imports
}
