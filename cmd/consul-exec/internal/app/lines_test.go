package app

import (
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
