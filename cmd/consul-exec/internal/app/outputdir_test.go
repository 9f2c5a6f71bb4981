package app

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

func TestOutputDirHasTheCompleteOutputOfEachNode(t *testing.T) {
	long := strings.Repeat(longLine, 110)
	want := map[string]string{
		"long.stdout": long, "fails.stdout": "", "warns.stdout": binaryOutput,
		"warns.stderr": "no\r\n", "x%2Fy.stdout": "odd",
	}

	// An old file is a link, through which nothing may be written.
	dir := t.TempDir()
	outside := fixture.TempFile(t, "outside")
	if err := os.Link(outside, filepath.Join(dir, "long.stdout")); err != nil {
		t.Fatal(err)
	}

	withFleet(t, func(t *testing.T, p program) {
		p.run(t, "-format=json", "-nodes=long,fails,warns,x/y,down-1", "-output-dir="+dir, "x")
		p.check(t, call{
			name:   "no directory",
			flags:  "-output-dir=" + outside,
			status: 1,
			stderr: "-output-dir: …\n",
		})
	}, fixture.AnsweringNode("long", long, 0), fixture.AnsweringNode("x/y", "odd", 0))

	for name, content := range want {
		fixture.CheckMatches(t, name, fixture.ReadFile(t, filepath.Join(dir, name)), content)
	}
	if entries, _ := os.ReadDir(dir); len(entries) != len(want) {
		t.Errorf("the directory has %v, want %d files", entries, len(want))
	}
	fixture.CheckMatches(t, "the linked file", fixture.ReadFile(t, outside), "outside")
}
