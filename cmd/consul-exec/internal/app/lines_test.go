package app

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
)

func TestTextInAPipeHasWholeLines(t *testing.T) {
	const line = "a line of the log: connection refused \n"

	exit := func(node string) string { return "==> " + node + ": finished with exit code 0\n" + oneCompleted }
	calls := []call{
		{
			name:   "many chunks",
			flags:  "-node=log",
			stdout: strings.Repeat("    log: "+line, 2000) + "    log:\n" + exit("log"),
		},
		{
			name:   "white space at the end of a chunk",
			flags:  "-node=spaces",
			stdout: "    spaces: a  b\n    spaces: \n    spaces: c\t \n" + exit("spaces"),
		},
	}
	withFleet(t, func(t *testing.T, p program) { p.check(t, calls...) },
		fixture.AnsweringNode("log", strings.Repeat(line, 2000), 0),
		exectest.Node("spaces", printsSlowly("a ", " b\n", "\n", "c\t ")))
}

// A writeLog records each write separately.
type writeLog []string

func (l *writeLog) Write(text []byte) (int, error) {
	*l = append(*l, string(text))
	return len(text), nil
}

// pipeBuf is the size of the largest write that a pipe of Linux keeps together.
const pipeBuf = 4096

// largeWrites returns the writes with several lines that another process's write could split.
func (l writeLog) largeWrites() []string {
	var large []string
	for _, text := range l {
		if len(text) > pipeBuf && strings.Count(text, "\n") > 1 {
			large = append(large, text)
		}
	}
	return large
}

// printsToBoth is a command that prints the same text on both streams.
func printsToBoth(text string) exectest.NodeOption {
	return exectest.Run(func(_ context.Context, job *exectest.Job) int {
		io.WriteString(job.Output, text)
		io.WriteString(job.Stderr, text)
		return 0
	})
}

func TestTextWritesWhatASharedPipeKeepsTogether(t *testing.T) {
	shortLines := strings.Repeat("a short line\n", 6000)
	output := shortLines + strings.Repeat("x", 2*pipeBuf) + "\n" + shortLines

	withFleet(t, func(t *testing.T, p program) {
		for _, flags := range []string{"", "-lines", "-only-new -id=a"} {
			var stdout, stderr writeLog
			p.stdout = &stdout
			p.stderr = &stderr
			p.mustEndWith(t, 0, "-node=log -stderr "+flags+" x")

			for stream, writes := range map[string]writeLog{"stdout": stdout, "stderr": stderr} {
				if n := strings.Count(strings.Join(writes, ""), ": a short line\n"); n != 12000 {
					t.Errorf("%q: %s has %d short lines, want 12000", flags, stream, n)
				}
				if n := len(writes.largeWrites()); n > 0 {
					t.Errorf("%q: %s has %d large writes of several lines, want none", flags, stream, n)
				}
				for _, text := range writes {
					if !strings.HasSuffix(text, "\n") {
						t.Errorf("%q: a write to %s ends within a line: %.40q", flags, stream, text)
					}
				}
			}
		}
	}, exectest.Node("log", printsToBoth(output)))
}

// On a terminal, another call's output could come between the pieces of a block.
func TestOtherFormatsKeepTheirLargeWrites(t *testing.T) {
	withFleet(t, func(t *testing.T, p program) {
		for _, format := range []string{"group", "raw"} {
			var stdout, stderr writeLog
			p.stdout = &stdout
			p.stderr = &stderr
			p.mustEndWith(t, 0, "-nodes=log -stderr -format="+format+" x")

			if stderr.largeWrites() == nil {
				t.Errorf("%s: stderr is written in small pieces, want it in large ones", format)
			}
			if format == "group" && stdout.largeWrites() == nil {
				t.Error("a group is written in small pieces, want it in large ones")
			}
		}
	}, exectest.Node("log", printsToBoth(strings.Repeat("a short line\n", 1000))))
}

func TestLongLineStaysWhole(t *testing.T) {
	line := strings.Repeat("x", 2<<20)

	withFleet(t, func(t *testing.T, p program) {
		p.check(t, call{flags: "-node=long -lines", stdout: "long: " + line + "\n"})

		got := p.mustEndWith(t, 0, "-node=long x")
		fixture.CheckContains(t, "the pipe", got.stdout, "    long: "+line+"\n")

		got = p.onTerminal().mustEndWith(t, 0, "-node=long x")
		fixture.CheckContains(t, "the terminal", got.stdout, "    long: "+line+"\n")

		got = p.mustEndWith(t, 0, "-node=long -lines -format=json x")
		if n := strings.Count(got.stdout, `"type":"output"`); n != 1 {
			t.Errorf("the JSON has %d output events, want 1", n)
		}
	}, fixture.AnsweringNode("long", line+"\n", 0))
}

func TestLineBeyond16MiBIsSplitWithAWarning(t *testing.T) {
	const warning = "a line of long is printed in pieces, because it is longer than 16 MiB"
	piece := strings.Repeat("x", 16<<20)

	withFleet(t, func(t *testing.T, p program) {
		p.check(t, call{
			flags:  "-node=long -lines -verbose",
			stdout: "long: " + piece + "\nlong: rest\n",
			stderr: "……\nwarning: " + warning + "\n……",
		})
		if testing.Short() {
			return
		}

		got := p.mustEndWith(t, 0, "-node=long -lines -format=json x")
		fixture.CheckContains(t, "the JSON", got.stdout, `{"type":"warning","node":"long",`, warning)
	}, fixture.AnsweringNode("long", piece+"rest\n", 0))
}
