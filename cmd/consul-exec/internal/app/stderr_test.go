package app

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
)

func TestOutputDirSeparatesStderrInEveryFormat(t *testing.T) {
	withFleet(t, func(t *testing.T, p program) {
		for _, format := range cmdline.Formats {
			dir := t.TempDir()
			stdoutFile, stderrFile := filepath.Join(dir, "warns.stdout"), filepath.Join(dir, "warns.stderr")
			args := []string{"-nodes=warns", "-format=" + string(format), "-output-dir=" + dir}

			got := p.run(t, append(args, "x")...)

			fixture.CheckMatches(t, "the saved output", fixture.ReadFile(t, stdoutFile), binaryOutput)
			fixture.CheckMatches(t, "the saved stderr", fixture.ReadFile(t, stderrFile), "no\r\n")
			if format.IsForPeople() {
				fixture.CheckContains(t, "stderr", got.stderr, "warns (stderr): no\n")
			}

			p.run(t, append(args, "-stderr=false", "x")...)

			fixture.CheckMatches(t, "both streams", fixture.ReadFile(t, stdoutFile), binaryOutput+"no\r\n")
			if _, err := os.Stat(stderrFile); err == nil {
				t.Errorf("%s: the stderr of the first run is still there, want it removed", format)
			}
		}
	})
}

func TestStderrFlagOverridesTheDefault(t *testing.T) {
	const failure = "consulexec: 1 of 1 nodes failed: warns: exit status 3\n"

	withFleet(t, func(t *testing.T, p program) {
		p.check(t, call{
			flags:  "-nodes=warns -format=raw -stderr=false",
			status: 3,
			stdout: binaryOutput + "no\r\n",
		})

		for _, format := range []string{"text", "group", "diff"} {
			merged := p.mustEndWith(t, 2, "-nodes=warns -format="+format+" x")
			fixture.CheckContains(t, "merged stdout", merged.stdout, "no\r\n")

			separate := p.mustEndWith(t, 2, "-nodes=warns -stderr -format="+format+" x")
			fixture.CheckOmits(t, "separate stdout", separate.stdout, "no\r\n")
			fixture.CheckMatches(t, "separate stderr", separate.stderr, "warns (stderr): no\n"+failure)
		}
	})
}

func TestMergedStreamsNeedNoRunner(t *testing.T) {
	withFleet(t, func(t *testing.T, p program) {
		for _, flag := range []string{"-format=json", "-format=raw", "-output-dir=" + t.TempDir()} {
			if got := p.run(t, "-nodes=plain", flag, "x"); got.status == 0 {
				t.Errorf("%s: got %+v, want the node to refuse the runner", flag, got)
			}
			if got := p.run(t, "-nodes=plain", flag, "-stderr=false", "x"); got.status != 0 {
				t.Errorf("%s -stderr=false: got %+v, want a success", flag, got)
			}
		}
	}, exectest.Node("plain", printsSlowly("up\n"), exectest.RefuseJobs("there is no /proc")))
}
