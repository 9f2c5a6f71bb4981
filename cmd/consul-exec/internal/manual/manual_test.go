package manual

import (
	"flag"
	"os"
	"regexp"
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

func TestDeployInHelpHasAnIDAndWaitsForHealth(t *testing.T) {
	numDeploys := 0
	for line := range strings.Lines(strings.ReplaceAll(Help(), "\\\n", "")) {
		if strings.Contains(line, "-batches=") {
			numDeploys++
			fixture.CheckContains(t, "the example", line, "-id=", "-service-name=", "-min-healthy-time=")
		}
	}
	if numDeploys == 0 {
		t.Error("-h has no example with -batches, want one")
	}
}

func TestCallIsNotUsedBeforeItIsDefined(t *testing.T) {
	lineWithCall := regexp.MustCompile(`(?i).*\bcalls?\b.*`)

	if line := lineWithCall.FindString(Help()); line != "" {
		t.Errorf("-h has the line %q, but no room to define a call", line)
	}
	fixture.CheckContains(t, "the manual's first use", lineWithCall.FindString(Markdown()), "A call is ")
}

func TestHelpFits80Columns(t *testing.T) {
	for line := range strings.SplitSeq(Help(), "\n") {
		if len(line) > 80 {
			t.Errorf("the line %q has %d columns, want at most 80", line, len(line))
		}
	}
}

func TestManPageNamesTheTargetOfEachLink(t *testing.T) {
	page := ManPage()
	fixture.CheckContains(t, "the man page", page, "states (docs/reliability.md)")
	fixture.CheckOmits(t, "the man page", page, "](")
}
