package app

import (
	"context"
	"io"
	"path/filepath"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
)

func TestRepeatedDeployOnlyMentionsThatTheOutputIsGone(t *testing.T) {
	const flags = "-id=a -nodes=web-1 -deploy-group=web x"
	withFleet(t, func(t *testing.T, p program) {
		p.mustEndWith(t, 0, flags)
		p.cluster.RebootWithoutState("web-1")

		got := p.mustEndWith(t, 0, flags)
		fixture.CheckContains(t, "stderr", got.stderr, "output is missing: web-1 ran ")
	})
}

func TestRepeatedCallFailsIfTheOutputIsGone(t *testing.T) {
	const (
		flags = "-id=a -nodes=web-1 "
		gone  = "replayed: web-1 …\nconsulexec: …web-1…\n"
	)
	withFleet(t, func(t *testing.T, p program) {
		dir := t.TempDir()
		p.mustEndWith(t, 0, flags+"-output-dir="+dir+" x")
		p.cluster.RebootWithoutState("web-1")

		p.check(t,
			call{flags: flags, status: 3, stdout: anyText, stderr: gone},
			call{flags: flags + "-output-dir=" + dir, status: 3, stdout: anyText, stderr: gone},
			call{flags: flags + "-format=raw", status: 255, stderr: gone},
			call{flags: flags + "-format=json", status: 3, stdout: `……["output_missing"]……`, stderr: gone},
			call{flags: flags + "-only-new"},
			call{flags: flags + "-only-new -output-dir=" + dir},
			call{
				flags:  flags + "-only-new -nodes=web-2 -output-dir=" + dir,
				stdout: web2Text + twoCompleted,
			},
			call{
				flags:  flags + "-only-new -nodes=fails -output-dir=" + dir,
				status: 2,
				stdout: failsText + twoCompleted,
				stderr: "consulexec: 1 of 2 nodes failed: fails: exit status 7\n",
			},
		)
		saved := fixture.ReadFile(t, filepath.Join(dir, "web-1.stdout"))
		fixture.CheckMatches(t, "the file of the first call", saved, "up\n")
	})
}

func TestRepeatedRolloutSucceedsIfTheOutputIsGone(t *testing.T) {
	const line = "-id=a -nodes=web-1 -batches=1 x"

	withFleet(t, func(t *testing.T, p program) {
		p.mustEndWith(t, 0, line)
		p.cluster.RebootWithoutState("web-1")

		got := p.mustEndWith(t, 0, line)

		fixture.CheckContains(t, "stderr", got.stderr, "output is missing: web-1 ran the command")
	})
}

func TestCutStderrIsSavedAndIsAnError(t *testing.T) {
	floods := func(_ context.Context, job *exectest.Job) int {
		io.WriteString(job.Stderr, "first\n"+strings.Repeat(longLine, 500)+"last\n")
		return 0
	}
	withFleet(t, func(t *testing.T, p program) {
		for _, call := range []string{"first call", "repeated call"} {
			dir := t.TempDir()

			got := p.mustEndWith(t, 3, "-id=a -nodes=floods -output-dir="+dir+" x")

			fixture.CheckContains(t, call, got.stderr, "floods (stderr): last\n", "standard error is cut")
			fixture.CheckOmits(t, call, got.stderr, "can't repeat its output")
			saved := fixture.ReadFile(t, filepath.Join(dir, "floods.stderr"))
			fixture.CheckContains(t, call, saved, "first\n", "last\n")
			fixture.CheckMatches(t, call, fixture.ReadFile(t, filepath.Join(dir, "floods.stdout")), "")
		}
	}, exectest.Node("floods", exectest.Run(floods)))
}
