package manual

import (
	"flag"
	"os"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

var update = flag.Bool("update", false, "rewrite the generated files in docs")

func TestGeneratedFilesAreCurrent(t *testing.T) {
	for name, want := range map[string]string{"cli.md": Markdown(), "consul-exec.1": ManPage()} {
		path := "../../../../docs/" + name
		if *update {
			if err := os.WriteFile(path, []byte(want), 0o666); err != nil {
				t.Fatal(err)
			}
		}
		if fixture.ReadFile(t, path) != want {
			t.Errorf("docs/%s is out of date: run go -C cmd/consul-exec test ./internal/manual -update", name)
		}
	}
}

func TestHelpFits80Columns(t *testing.T) {
	for line := range strings.SplitSeq(Help(), "\n") {
		if len(line) > 80 {
			t.Errorf("the line %q has %d columns, want at most 80", line, len(line))
		}
	}
}
