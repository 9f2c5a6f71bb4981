package integration

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// These tests attack the recipes under "Ship a file for root, or a directory".

func TestRecipeWithSudoReadsOnlyItsInput(t *testing.T) {
	// This makes the file $1 the input of the command $2. O_PATH needs no permission to read.
	const withPathAsInput = `perl -MPOSIX -e '
		my $O_PATH = 010000000;
		my $fd = POSIX::open($ARGV[0], $O_PATH) or die;
		dup2($fd, 0) or die;
		syswrite STDOUT, "opened\n";
		exec "sh", "-c", $ARGV[1]' "$@"`
	needsConsul(t)
	testenv.RequireProgram(t, "perl")

	dir := sharedDir(t)
	etc := filepath.Join(dir, "etc")
	secret := filepath.Join(etc, "shadow")
	if err := os.Mkdir(etc, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(secret, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}

	rules := strings.ReplaceAll(productionBlock(t, "NOPASSWD: /usr/bin/tee"), "/etc", etc)
	recipe := strings.ReplaceAll(productionCommand(t, "sudo -n /usr/bin/tee"), "/etc", etc)
	client := startHost(t, host{name: "web-1", setup: "sudoers='" + rules + "'\n" + asPackaged}, dir)

	// The file must not inherit the mode of what an earlier attempt has left.
	if err := os.WriteFile(filepath.Join(etc, "app.conf.new"), nil, 0o755); err != nil {
		t.Fatal(err)
	}
	if _, err := runRecorded(t, client, recipe, consulexec.WithStdin([]byte("content"))); err != nil {
		t.Fatal(err)
	}
	checkBelongsToRoot(t, filepath.Join(etc, "app.conf"), 0o644)

	attack, _ := runRecorded(t, client, withPathAsInput, consulexec.WithArgs(secret, recipe))

	n, _ := attack.Node("web-1")
	if n.Err == nil || !bytes.HasPrefix(n.Output, []byte("opened\n")) {
		t.Errorf("wrong result of the attack\n got: %s\nwant: a failure of the recipe", describeNode(n))
	}
	for name, want := range map[string]string{"app.conf": "content", "app.conf.new": ""} {
		if got, _ := os.ReadFile(filepath.Join(etc, name)); string(got) != want {
			t.Errorf("after the attack, %s has %q, want %q", name, got, want)
		}
	}
}

func TestRecipeWithTarGivesNothingToOtherUsers(t *testing.T) {
	needsConsul(t)
	dir := t.TempDir()
	client := startHost(t, host{name: "web-1", setup: `[ "$(id -u)" = 0 ]; umask 0`}, dir)

	const operator = 61000
	var archive bytes.Buffer
	compressor := gzip.NewWriter(&archive)
	writer := tar.NewWriter(compressor)
	for _, name := range []string{"conf.d/", "conf.d/hook"} {
		header := &tar.Header{Name: name, Mode: 0o6777, Uid: operator, Gid: operator}
		if err := writer.WriteHeader(header); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(writer.Close(), compressor.Close()); err != nil {
		t.Fatal(err)
	}

	recipe := strings.ReplaceAll(productionCommand(t, "tar -czf"), "/opt/web", dir)
	if _, err := runRecorded(t, client, recipe, consulexec.WithStdin(archive.Bytes())); err != nil {
		t.Fatal(err)
	}

	checkBelongsToRoot(t, filepath.Join(dir, "conf.d"), fs.ModeDir|0o755)
	checkBelongsToRoot(t, filepath.Join(dir, "conf.d/hook"), 0o755)
}

// productionCommand returns the command for the nodes, which is in quotes, from the block of
// "Production setup" that contains substring.
func productionCommand(t *testing.T, substring string) string {
	t.Helper()
	_, rest, _ := strings.Cut(productionBlock(t, substring), "'")
	command, _, _ := strings.Cut(rest, "'")
	return command
}

// startHost starts a cluster whose only agent is on this host.
func startHost(t *testing.T, h host, dir string) *api.Client {
	t.Helper()

	node := h.node(dir, "")
	node.Server = true
	if err := trySetup(t, node); err != nil {
		testenv.Unavailable(t, "this machine cannot imitate the host: %v", err)
	}
	return startCluster(t, devcluster.Config{Nodes: []devcluster.Node{node}}).Client(h.name)
}

func checkBelongsToRoot(t *testing.T, path string, wantMode fs.FileMode) {
	t.Helper()

	info, err := os.Lstat(path)
	if err != nil {
		t.Fatal(err)
	}
	owner := info.Sys().(*syscall.Stat_t)
	if owner.Uid != 0 || owner.Gid != 0 || info.Mode() != wantMode {
		t.Errorf("%s has the owner %d:%d and the mode %v, want 0:0 and %v",
			path, owner.Uid, owner.Gid, info.Mode(), wantMode)
	}
}
