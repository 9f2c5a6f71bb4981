package app

import (
	"context"
	"errors"
	"io"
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

// printsOnStderr is a node that prints "conf" as its output, and then stderr.
func printsOnStderr(name, stderr string) exectest.Option {
	return exectest.Node(name, exectest.Run(func(_ context.Context, job *exectest.Job) int {
		io.WriteString(job.Output, "conf\n")
		io.WriteString(job.Stderr, stderr)
		return 0
	}))
}

func TestGroupAndDiffCompareStderr(t *testing.T) {
	const (
		old     = "==> old-[1-2] (2)" + exited0
		conf    = "    conf\n"
		label   = "  standard error:\n"
		theSame = "    (the same output as old-[1-2])\n"
	)
	calls := []call{
		{
			flags: "-format=group -stderr -nodes=old-[1-2],new,quiet",
			stdout: old + conf + label + "    v1\n" +
				"==> new (1)" + exited0 + conf + label + "    v2\n" +
				"==> quiet (1)" + exited0 + conf + "4 / 4 …\n",
			stderr: anyText,
		},
		{
			flags: "-format=diff -output-dir=" + t.TempDir() + " -nodes=old-[1-2],new,quiet",
			stdout: old +
				"==> new (1)" + exited0 + theSame + label + "    --- old-[1-2]\n…\n…\n    -v1\n    +v2\n" +
				"==> quiet (1)" + exited0 + theSame + label + "    --- old-[1-2]\n…\n…\n    -v1\n4 / 4 …\n",
			stderr: anyText,
		},
		{
			name:   "no differences",
			flags:  "-format=diff -stderr -nodes=old-[1-2]",
			stdout: old + "no differences: … the same output and standard error\n" + twoCompleted,
			stderr: anyText,
		},
		{
			name:   "a node that is down makes no difference",
			flags:  "-format=group -stderr -nodes=old-[1-2],down-1",
			status: 3,
			stdout: old + conf + "==> down-1 (1): down\n…\n",
			stderr: anyText,
		},
		{flags: "-id=a -stderr -nodes=new", stdout: anyText, stderr: anyText},
		{
			name:   "withheld",
			flags:  "-id=a -stderr -nodes=new,old-[1-2] -only-new -format=group",
			stdout: old + conf + "3 / 3 …\n",
			stderr: anyText,
		},
	}
	withFleet(t, func(t *testing.T, p program) { p.check(t, calls...) },
		printsOnStderr("old-1", "v1\n"), printsOnStderr("old-2", "v1\n"),
		printsOnStderr("new", "v2\n"), printsOnStderr("quiet", ""))
}

// A fullDisk fails every write, even an empty one, as /dev/full does.
type fullDisk struct{}

func (fullDisk) Write([]byte) (int, error) { return 0, errors.New("no space left on device") }

func TestLostStderrOfANodeFailsTheProgram(t *testing.T) {
	withFleet(t, func(t *testing.T, p program) {
		p.stderr = fullDisk{}

		for _, format := range []string{"text", "group", "diff"} {
			flags := "-stderr -format=" + format
			p.check(t,
				call{
					name:   "the run goes on",
					flags:  flags + " -nodes=noisy,web-1 -batches=1",
					status: 1,
					stdout: "……" + twoCompleted,
				},
				call{flags: flags + " -nodes=noisy -only-new -id=" + format, status: 1, stdout: anyText},
				call{name: "only own messages", flags: flags + " -nodes=web-1 -verbose", stdout: anyText},
				call{name: "only own messages", flags: flags + " -nodes=fails", status: 2, stdout: anyText},
			)
		}
		p.check(t,
			call{flags: "-format=raw -nodes=noisy", status: 255, stdout: "conf\n"},
			call{flags: "-format=raw -nodes=web-1 -verbose", stdout: "up\n"},
			call{flags: "-format=json -nodes=noisy", stdout: anyText},
		)
	}, printsOnStderr("noisy", "careful\n"))
}

func TestFailureOfTheRunWinsOverLostStderr(t *testing.T) {
	withFleet(t, func(t *testing.T, p program) {
		p.stderr = fullDisk{}
		p.check(t,
			call{flags: "-stderr -nodes=warns", status: 2, stdout: anyText},
			call{flags: "-stderr -nodes=noisy,fails -format=group", status: 2, stdout: anyText},
			call{flags: "-stderr -nodes=noisy,down-1", status: 3, stdout: anyText},
			call{flags: "-format=raw -nodes=warns", status: 3, stdout: binaryOutput},
		)
	}, printsOnStderr("noisy", "careful\n"))
}
