package app

import (
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
)

// diffNodes print the same, except for cfg-1 and the two nodes that print "half" and more.
var diffNodes = []exectest.Option{
	fixture.AnsweringNode("cfg-1", "a\nc\n", 0),
	fixture.AnsweringNode("cfg-2", "a\nb\n", 0),
	fixture.AnsweringNode("cfg-3", "a\nb\n", 0),
	fixture.AnsweringNode("bad-1", "a\nb\n", 1),
	fixture.AnsweringNode("bad-2", "a\nb\n", 1),
	fixture.AnsweringNode("whole-1", "half and more\n", 0),
	fixture.AnsweringNode("whole-2", "half and more\n", 0),
}

const (
	exited0 = ": finished with exit code 0\n"
	exited1 = ": finished with exit code 1\n"

	sameOutput = "    a\n    b\n"
	cfg1Hunks  = "    +++ cfg-1\n    @@ -1,2 +1,2 @@\n     a\n    -b\n    +c\n"
)

func TestDiffChoosesItsReference(t *testing.T) {
	calls := []call{
		{
			name:   "more nodes are down than agree",
			flags:  "-format=diff -nodes=cfg-[1-3],down-[1-2],unknown",
			status: 3,
			stdout: "==> cfg-[2-3] (2)" + exited0 + "==> down-[1-2],unknown (3): down\n" +
				"==> cfg-1 (1)" + exited0 + "    --- cfg-[2-3]\n" + cfg1Hunks + "3 of 6 completed; …\n",
			stderr: anyText,
		},
		{
			name:   "success wins a tie",
			flags:  "-format=diff -nodes=bad-1,cfg-1",
			status: 2,
			stdout: "==> cfg-1 (1)" + exited0 + "==> bad-1 (1)" + exited1 + "    --- cfg-1\n" + anyText,
			stderr: anyText,
		},
		{
			name:   "output that ends early",
			flags:  "-format=diff -nodes=dies,whole-[1-2]",
			status: 3,
			stdout: "==> whole-[1-2] (2)" + exited0 + "==> dies (1): lost\n" +
				"    (the same output as whole-[1-2], but only its first 4 bytes)\n2 of 3 completed; …\n",
			stderr: anyText,
		},
		{
			name:   "more nodes time out than finish",
			flags:  "-format=diff -nodes=hangs-[1-2],cfg-2 -command-timeout=1s",
			status: 2,
			stdout: "==> cfg-2 (1)" + exited0 + sameOutput + "==> hangs-[1-2] (2): … 124\n3 / 3 …\n",
			stderr: anyText,
		},
	}
	withFleet(t, func(t *testing.T, p program) { p.check(t, calls...) },
		append(diffNodes, fixture.HangingNode("hangs-1"), fixture.HangingNode("hangs-2"))...)
}

func TestDiffSaysThatThereAreNoDifferences(t *testing.T) {
	withFleet(t, func(t *testing.T, p program) {
		p.check(t, call{
			name:  "equal output",
			flags: "-format=diff -nodes=cfg-[2-3]",
			stdout: "==> cfg-[2-3] (2)" + exited0 +
				"no differences: these 2 nodes have printed the same output\n" + twoCompleted,
		})
	}, diffNodes...)
}

func TestDiffShowsThatANodeHasPrintedNothing(t *testing.T) {
	withFleet(t, func(t *testing.T, p program) {
		p.check(t, call{
			name:  "an empty file",
			flags: "-format=diff -nodes=cfg-[2-3],empty",
			stdout: "==> cfg-[2-3] (2)" + exited0 + "==> empty (1)" + exited0 +
				"    --- cfg-[2-3]\n    +++ empty\n    @@ -1,2 +0,0 @@\n    -a\n    -b\n3 / 3 …\n",
		})
	}, append(diffNodes, fixture.AnsweringNode("empty", "", 0))...)
}

func TestDiffPrintsAReferenceThatMatters(t *testing.T) {
	calls := []call{
		{
			name:   "all fail alike",
			flags:  "-format=diff -nodes=bad-[1-2]",
			status: 2,
			stdout: "==> bad-[1-2] (2)" + exited1 + sameOutput + twoCompleted,
			stderr: anyText,
		},
		{
			name:   "most fail",
			flags:  "-format=diff -nodes=bad-[1-2],cfg-1",
			status: 2,
			stdout: "==> bad-[1-2] (2)" + exited1 + sameOutput +
				"==> cfg-1 (1)" + exited0 + "    --- bad-[1-2]\n" + cfg1Hunks + "3 / 3 …\n",
			stderr: anyText,
		},
		{
			name:   "a failure with the same output",
			flags:  "-format=diff -nodes=bad-1,cfg-[2-3]",
			status: 2,
			stdout: "==> cfg-[2-3] (2)" + exited0 + sameOutput +
				"==> bad-1 (1)" + exited1 + "    (the same output as cfg-[2-3])\n3 / 3 …\n",
			stderr: anyText,
		},
		{
			name:   "one node",
			flags:  "-format=diff -nodes=cfg-2",
			stdout: "==> cfg-2 (1)" + exited0 + sameOutput + oneCompleted,
		},
		{
			name:   "lost",
			flags:  "-format=diff -nodes=dies",
			status: 3,
			stdout: "==> dies (1): lost\n    half\n0 of 1 completed; …\n",
			stderr: anyText,
		},
		{name: "early node", flags: "-format=diff -id=x -only-new -nodes=cfg-1", stdout: anyText},
		{
			name:   "late nodes",
			flags:  "-format=diff -id=x -only-new -nodes=cfg-[1-3]",
			stdout: "==> cfg-[2-3] (2)" + exited0 + sameOutput + "3 / 3 …\n",
		},
	}
	withFleet(t, func(t *testing.T, p program) { p.check(t, calls...) }, diffNodes...)
}
