//go:build long

package repository

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// releaseSetup is a shell script that commits the working tree in $1 to a new repository,
// and enters a clone of that. Git and Go then take this repository for the one on GitHub.
// Other modules come from this machine's module cache, which also works as a proxy. The
// script writes nothing to that cache.
const releaseSetup = `
cat >git.conf <<END
[user]
	name = test
	email = test
[url "$PWD/origin"]
	insteadOf = https://github.com/consulexec/consulexec
END
export GIT_CONFIG_GLOBAL="$PWD/git.conf"

export GOPROXY="file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)"
export GOPRIVATE=github.com/consulexec GOSUMDB=off
export GOMODCACHE="$PWD/modules" GOBIN="$PWD"
export GOFLAGS='-modcacherw -trimpath -run=^$' # go test only builds

git init --bare -b main origin
git --git-dir=origin --work-tree="$1" add .
git --git-dir=origin --work-tree="$1" commit -qm 'The working tree'
git clone origin clone
cd clone
`

// releaseCheck is a shell script that runs the program that the release has installed.
const releaseCheck = `
"$GOBIN/consul-exec" -version
"$GOBIN/consul-exec" -demo 'echo it runs'
`

// TestRelease releases the library and the program from a clone, with the commands in
// docs/internals/maintaining.md. It then installs the released program, and runs it.
func TestRelease(t *testing.T) {
	t.Parallel()

	repository, err := filepath.Abs(testutil.RepositoryRoot)
	if err != nil {
		t.Fatal(err)
	}

	script := releaseSetup + documentedReleaseSteps(t, "0.1.0") + releaseCheck
	shell := exec.CommandContext(t.Context(), "sh", "-exc", script, "sh", repository)
	shell.Dir = t.TempDir()
	out, err := shell.CombinedOutput()
	if err != nil {
		t.Fatalf("the release failed: %v\n%s", err, out)
	}

	if want := "\nconsul-exec v0.1.0\n"; !strings.Contains(string(out), want) {
		t.Errorf("got this output, want it to contain %q:\n%s", want, out)
	}
	if n := strings.Count(string(out), ": it runs\n"); n != 3 {
		t.Errorf("the demo ran the command on %d nodes, want 3:\n%s", n, out)
	}
}

// documentedReleaseSteps returns the shell commands with which docs/internals/maintaining.md
// releases this version.
func documentedReleaseSteps(t *testing.T, version string) string {
	t.Helper()

	_, section, _ := strings.Cut(testutil.ReadDoc(t, "docs/internals/maintaining.md"), "\n## Release\n")
	shellBlock := regexp.MustCompile("(?ms)^ *```sh$(.*?)^ *```$")

	var steps strings.Builder
	for _, match := range shellBlock.FindAllStringSubmatch(section, -1) {
		steps.WriteString(strings.ReplaceAll(match[1], "X.Y.Z", version))
	}
	return steps.String()
}
