package outputdir

import (
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

func TestEachNodeGetsItsOwnFileInTheDirectory(t *testing.T) {
	long := strings.Repeat("ä", 300)
	nodes := []string{
		"web-1", "web-1.stderr", ".", "..", "../x", "/etc/passwd", `..\x`, "a/b", "a%2Fb", "-rf", "a\x00",
		long + "1", long + "2",
	}

	owners := make(map[string]string)
	for _, node := range nodes {
		for _, name := range []string{fileName(node) + stdoutSuffix, fileName(node) + stderrSuffix} {
			isPlain := filepath.IsLocal(name) && !strings.ContainsAny(name, "/\\\x00")
			if !isPlain || name[0] == '.' || len(name) > 255 {
				t.Errorf("node %q has the file %q, want a plain name", node, name)
			}
			if owner, isTaken := owners[name]; isTaken {
				t.Errorf("nodes %q and %q share the file %q", owner, node, name)
			}
			owners[name] = node
		}
	}
}

func TestManyNodesShareFewOpenFiles(t *testing.T) {
	const numNodes = 3 * maxOpenFiles

	path := t.TempDir()
	dir, err := Create(path)
	if err != nil {
		t.Fatal(err)
	}

	for _, chunk := range []string{"a", "b", "c"} {
		for i := range numNodes {
			node := strconv.Itoa(i)
			dir.Record(consulexec.Event{
				Type: consulexec.EventOutput, Node: node, Output: []byte(chunk + node),
			})
		}
	}
	if len(dir.open) > maxOpenFiles {
		t.Errorf("%d files are open, want at most %d", len(dir.open), maxOpenFiles)
	}
	if err := dir.Close(); err != nil {
		t.Fatal(err)
	}

	for i := range numNodes {
		node := strconv.Itoa(i)
		got := fixture.ReadFile(t, filepath.Join(path, node+stdoutSuffix))
		fixture.CheckMatches(t, "the file of "+node, got, "a"+node+"b"+node+"c"+node)
	}
}
