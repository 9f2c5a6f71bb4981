// Package examples has the test that all examples share.
package examples

import (
	"go/build"
	"path/filepath"
	"strings"
	"testing"
)

// TestToCopy checks that each example can be copied: it is one file, and
// builds in any module.
func TestToCopy(t *testing.T) {
	files, err := filepath.Glob("*/main.go")
	if err != nil || len(files) == 0 {
		t.Fatalf("%d examples, error %v", len(files), err)
	}
	for _, file := range files {
		dir := filepath.Dir(file)
		t.Run(dir, func(t *testing.T) {
			example, err := build.ImportDir(dir, 0)
			if err != nil {
				t.Fatal(err)
			}
			if len(example.GoFiles) != 1 || len(example.IgnoredGoFiles) > 0 {
				t.Errorf("it has the files %q %q, want one", example.GoFiles, example.IgnoredGoFiles)
			}
			for _, path := range example.Imports {
				switch path {
				case "github.com/consulexec/consulexec", "github.com/consulexec/consulexec/exectest", "github.com/hashicorp/consul/api":
				default:
					if strings.Contains(path, ".") {
						t.Errorf("it imports %s", path)
					}
				}
			}
		})
	}
}
