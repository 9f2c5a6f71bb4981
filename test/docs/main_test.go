package docs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// binDir is the directory into which the tests install consul-exec.
var binDir string

func TestMain(m *testing.M) {
	testenv.SetParallel(12) // the rollouts mostly wait for health

	var err error
	binDir, err = os.MkdirTemp("", "consulexec-docs")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}

	status := testutil.Main(m)
	os.RemoveAll(binDir)
	os.Exit(status)
}

// installConsulExec builds consul-exec into binDir, once for all tests.
var installConsulExec = sync.OnceValue(func() error {
	build := goBuild(context.Background(), binDir, ".")
	build.Dir = filepath.Join(testutil.RepositoryRoot, "cmd", "consul-exec")
	if output, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("go build: %w\n%s", err, output)
	}
	return nil
})

// goBuild returns a command that builds source into output. -s saves time. With a -trimpath
// that go test does not have, everything would be compiled a second time.
func goBuild(ctx context.Context, output, source string) *exec.Cmd {
	return exec.CommandContext(ctx,
		"go", "build", "-buildvcs=false", "-ldflags=-s", "-o", output, source)
}

// A shellResult is what a shell script has printed, and how it has ended.
type shellResult struct {
	stdout string
	stderr string
	status int
}

func (r shellResult) String() string {
	return fmt.Sprintf("exit status %d\nstdout:\n%sstderr:\n%s", r.status, r.stdout, r.stderr)
}

// runShell runs script with sh in a new, empty directory. consul-exec is on the PATH, and
// talks to srv. As in a user's shell, the script continues after a command has failed, and
// its status is that of the last command.
func runShell(t *testing.T, srv *exectest.Server, script string) shellResult {
	t.Helper()
	return runShellIn(t, srv, t.TempDir(), script)
}

// runShellIn is like runShell, but runs script in dir.
func runShellIn(t *testing.T, srv *exectest.Server, dir, script string) shellResult {
	t.Helper()

	testenv.SkipIfShort(t)
	if runtime.GOOS == "windows" {
		testenv.Unavailable(t, "the commands in the docs need a POSIX shell")
	}
	if err := installConsulExec(); err != nil {
		t.Fatal(err)
	}

	var stdout, stderr strings.Builder
	shell := exec.CommandContext(t.Context(), "sh", "-c", script)
	shell.Dir = dir
	shell.Env = shellEnv(srv.URL)
	shell.Stdout = &stdout
	shell.Stderr = &stderr

	err := shell.Run()
	var exitErr *exec.ExitError
	if err != nil && !errors.As(err, &exitErr) {
		t.Fatal(err)
	}
	return shellResult{
		stdout: stdout.String(),
		stderr: stderr.String(),
		status: shell.ProcessState.ExitCode(),
	}
}

// shellEnv returns an environment in which binDir is on the PATH, and programs talk to the
// agent at address.
func shellEnv(address string) []string {
	path := binDir + string(os.PathListSeparator) + os.Getenv("PATH")
	return append(os.Environ(), "PATH="+path, "CONSUL_HTTP_ADDR="+address)
}

// repositoryFiles returns the files with an extension, such as ".md". Their paths are
// relative to the repository's root.
func repositoryFiles(t *testing.T, extension string) []string {
	t.Helper()

	var files []string
	collect := func(path string, _ fs.DirEntry, err error) error {
		if filepath.Ext(path) == extension {
			files = append(files, path)
		}
		return err
	}
	if err := fs.WalkDir(os.DirFS(testutil.RepositoryRoot), ".", collect); err != nil {
		t.Fatal(err)
	}

	if len(files) < 3 {
		t.Fatalf("found the %s files %q, want at least three", extension, files)
	}
	return files
}
