package outputdir

import (
	"path/filepath"
	"strings"
	"testing"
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
