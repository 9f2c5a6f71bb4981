//go:build long

package repository

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// releasedRepository is where TestRelease publishes. Go escapes capital letters in its module cache.
const releasedRepository = "Another-Owner/remote-exec-for-consul"

// releaseSetup is a shell script that commits the working tree in $1 to a new repository, and clones that.
// It writes the file env, whose variables make Git and Go take the new repository for github.com/$2. Other
// modules come from this machine's module cache, which also works as a proxy, and is not written to.
const releaseSetup = `
cat >git.conf <<END
[user]
	name = test
	email = test
[url "$PWD/origin"]
	insteadOf = https://github.com/$2
END

cat >env <<END
export GIT_CONFIG_GLOBAL="$PWD/git.conf"
export GOPROXY="file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)"
export GOPRIVATE="github.com/$2" GOSUMDB=off
export GOMODCACHE="$PWD/modules" GOBIN="$PWD"
export GOFLAGS='-modcacherw -trimpath'
END
. ./env

git init --bare -b main origin
git --git-dir=origin --work-tree="$1" add .
git --git-dir=origin --work-tree="$1" commit -qm 'The working tree'
git clone origin clone
`

const (
	// addFailingTest is a shell script that gives the program a test that fails.
	addFailingTest = `printf '%s\n' 'package main' 'import "testing"' \
		'func TestThatFails(t *testing.T) { t.Fail() }' >cmd/consul-exec/fails_test.go`

	// skipOtherTests makes go test only build the program's other tests, which CI runs anyway.
	skipOtherTests = `GOFLAGS="$GOFLAGS -run=^TestThatFails$"` + "\n"

	// makeReadmeStale is a shell script that commits a README as it is before the first release.
	makeReadmeStale = `echo 'No version is tagged yet.' >>README.md && git commit -am 'Make it stale'`

	// updateReadme is a shell script that stands in for the maintainer's edit of the README.
	updateReadme = `perl -ni -e 'print unless /^No version is tagged yet/' README.md &&
		git commit -am 'Update the README'`

	// findStaleText is a shell script that fails if a page in the tag says that there is no tag yet.
	findStaleText = `git grep -iE 'until (it is tagged|the first tag)|tagged yet' v0.1.0 -- '*.md'
		test $? = 1`

	// listRefs is a shell script that prints the branches and tags of the clone and of its origin.
	listRefs = "git show-ref && git ls-remote origin"
)

// TestRelease changes the module's path in a clone, and releases the library and the program from there, with
// the commands in docs/internals/maintaining.md. It then installs the released program, and runs it.
func TestRelease(t *testing.T) {
	t.Parallel()
	r := newRehearsal(t)

	oldRepository := strings.TrimPrefix(strings.TrimSpace(r.run("go list -m")), "github.com/")
	r.run(r.step("new=github.com/OWNER/NAME"))
	r.run("! git grep -F " + oldRepository)

	reviewAPI := r.step("-- api.txt")
	checkContains(t, r.run(reviewAPI), "func Run(")

	tagLibrary := r.step("git tag vX.Y.Z")
	r.checkStaleReadmeStops(tagLibrary)
	r.run(tagLibrary)
	r.run(findStaleText)

	tagProgram := skipOtherTests + r.step("git tag cmd/consul-exec/vX.Y.Z")
	r.checkFailingTestStops(tagProgram)
	r.run(tagProgram)

	r.run(r.step("Build consul-exec with the library beside it"))
	r.run(r.step("go install"))

	checkContains(t, r.run(`"$GOBIN/consul-exec" -version`), "consul-exec v0.1.0\n")
	demo := r.run(`"$GOBIN/consul-exec" -demo 'echo it runs'`)
	if n := strings.Count(demo, ": it runs\n"); n != 3 {
		t.Errorf("the demo ran the command on %d nodes, want 3:\n%s", n, demo)
	}

	if diff := r.run(reviewAPI); diff != "" {
		t.Errorf("got these changes of the API since the release, want none:\n%s", diff)
	}
}

// A rehearsal is a clone whose origin stands in for releasedRepository.
type rehearsal struct {
	t   *testing.T
	dir string // where releaseSetup has run
}

func newRehearsal(t *testing.T) rehearsal {
	root, err := filepath.Abs(testutil.RepositoryRoot)
	if err != nil {
		t.Fatal(err)
	}

	setup := exec.CommandContext(t.Context(), "sh", "-exc", releaseSetup, "sh", root, releasedRepository)
	setup.Dir = t.TempDir()
	if output, err := setup.CombinedOutput(); err != nil {
		t.Fatalf("the setup has failed: %v\n%s", err, output)
	}
	return rehearsal{t: t, dir: setup.Dir}
}

// step returns the block of maintaining.md that contains substring, with its placeholders filled in.
func (r rehearsal) step(substring string) string {
	r.t.Helper()

	placeholders := strings.NewReplacer(
		"X.Y.Z", "0.1.0",
		"OWNER/NAME", releasedRepository,
		"github.com/consulexec/consulexec", "github.com/"+releasedRepository,
	)
	return placeholders.Replace(testutil.DocBlock(r.t, "docs/internals/maintaining.md", substring))
}

// paste runs a script in the clone. As on a terminal, the shell continues after a line that fails.
func (r rehearsal) paste(script string) (output string, err error) {
	shell := exec.CommandContext(r.t.Context(), "sh", "-c", ". ../env\n"+script)
	shell.Dir = filepath.Join(r.dir, "clone")
	printed, err := shell.CombinedOutput()
	return string(printed), err
}

// run pastes a script that has to succeed, and returns its output.
func (r rehearsal) run(script string) string {
	r.t.Helper()

	output, err := r.paste(script)
	if err != nil {
		r.t.Fatalf("%s\n%v:\n%s", script, err, output)
	}
	return output
}

// checkStaleReadmeStops checks that script tags and pushes nothing while the README says that no version is
// tagged. It then updates the README.
func (r rehearsal) checkStaleReadmeStops(script string) {
	r.t.Helper()
	r.run(makeReadmeStale)
	r.checkStops(script, "No version is tagged yet")
	r.run(updateReadme)
}

// checkFailingTestStops checks that script commits, tags and pushes nothing if a test of the program fails.
func (r rehearsal) checkFailingTestStops(script string) {
	r.t.Helper()
	r.run(addFailingTest)
	r.checkStops(script, "FAIL: TestThatFails")
	r.run("rm cmd/consul-exec/fails_test.go")
}

// checkStops checks that script prints reason, fails, and changes no branch or tag.
func (r rehearsal) checkStops(script, reason string) {
	r.t.Helper()
	before := r.run(listRefs)

	output, err := r.paste(script)

	checkContains(r.t, output, reason)
	if after := r.run(listRefs); err == nil || after != before {
		r.t.Fatalf("got the error %v and these references:\n%swant an error, and still these:\n%s",
			err, after, before)
	}
}

func checkContains(t *testing.T, output, want string) {
	t.Helper()
	if !strings.Contains(output, want) {
		t.Errorf("got this output, want it to contain %q:\n%s", want, output)
	}
}
