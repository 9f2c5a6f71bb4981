package nodes

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

// printed returns the output that was reported since the last call.
func (g *game) printed() (text string) {
	for r := range g.Reports {
		text += string(r.Output)
	}
	return text
}

// TestStreams lets an offer and a question bring parts of a node's output.
func TestStreams(t *testing.T) {
	g := play(t, Config{QueryFor: time.Minute}, "a")
	g.act()
	offer := g.last("a")
	g.does("a", "ack")
	g.does("a", "0123")
	g.does("a", "exit") // without a note
	g.at(1).act()
	question := g.last("a")
	output := func(dispatch, text string) { g.Output("a", dispatch, []byte(text), false, g.now) }
	begin := string(runner.Begin("id"))
	output(question, "sh: can't fork\n"+begin[:5])
	output(question, begin[5:]+"45")
	output(offer, "4567") // it goes on
	g.does("a", "6789"+string(runner.Trailer{Status: 255, Length: 10}.Text("id")))
	if n := g.is("a", Exited); g.printed() != "0123456789" || n.Output.Bytes != 10 || n.ExitCode != 255 || n.Output.Truncated || n.Reason != nil {
		t.Errorf("got %+v", n)
	}
}

// TestMissing has output that does not come, at the end or in the middle.
func TestMissing(t *testing.T) {
	note := string(runner.Trailer{Length: 5}.Text("id"))
	for _, test := range []struct {
		name  string
		plain bool
		do    func(g *game)
	}{
		{"at the end", false, func(g *game) {
			g.does("a", "0123"+note)
			if _, asked := g.act(); asked != nil {
				g.t.Error("asked at once: the agent may hold it")
			}
			g.at(1).act()
			g.does("a", string(runner.Begin("id"))+note)
		}},
		{"in the middle", true, func(g *game) {
			g.does("a", "01")
			g.Output("a", g.last("a"), []byte("23"), true, g.now)
			g.does("a", "exit")
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := Config{QueryFor: time.Minute}
			if test.plain {
				c.QueryFor = 0
			}
			g := play(t, c, "a")
			g.act()
			g.does("a", "ack")
			test.do(g)
			if n := g.is("a", Exited); !n.Output.Truncated || n.Reason == nil || string(n.Output.Kept) != "0123" {
				t.Errorf("got %+v", n)
			}
		})
	}
}

// TestHole has a hole in what an agent of the runner wrote. The node is asked for the rest.
func TestHole(t *testing.T) {
	g := play(t, Config{QueryFor: time.Minute}, "a")
	g.act()
	g.does("a", "ack")
	g.does("a", "01")
	g.Output("a", g.last("a"), []byte("56"), true, g.now)
	if _, asked := g.act(); asked == nil {
		t.Fatal("not asked")
	}
	g.does("a", string(runner.Begin("id"))+"23456"+string(runner.Trailer{Length: 7}.Text("id")))
	if n := g.is("a", Exited); string(n.Output.Kept) != "0123456" || n.Output.Truncated {
		t.Errorf("got %+v", n)
	}
}

// TestKept has nodes that print 2 MiB each, when others have nearly used up the room.
func TestKept(t *testing.T) {
	piece := strings.Repeat("x", 2<<20/8)
	sum := fmt.Sprintf("%x", sha256.Sum256([]byte(strings.Repeat(piece, 8))))
	for keep, want := range map[Keep][]int{KeepFirst: {1 << 20, 5000, 4096}, KeepAll: {2 << 20}, KeepNone: {0}} {
		g := play(t, Config{Keep: keep})
		g.keptBytes = 255<<20 - 5000
		for i, length := range want {
			name := fmt.Sprint(i)
			g.does(name, "ack")
			for range 8 {
				g.does(name, piece)
			}
			if n, cut := g.Node(name), keep != KeepAll; len(n.Output.Kept) != length || n.Output.Bytes != 2<<20 || n.Output.Truncated != cut || cut && n.Output.Sum() != sum || len(n.Output.Head) != max(length, maxHead) {
				t.Errorf("keep %d: %d of %d bytes, want %d; truncated %v, sum %s", keep, len(n.Output.Kept), n.Output.Bytes, length, n.Output.Truncated, n.Output.Sum())
			}
		}
	}
}

// TestRefused has a node that can't start the command. If errors come apart, the reason is one.
func TestRefused(t *testing.T) {
	const why = "consulexec: not run: there is no /proc\n"
	for _, apart := range []bool{false, true} {
		g := play(t, Config{QueryFor: time.Minute, Stderr: apart}, "a")
		g.act()
		g.does("a", "ack")
		g.does("a", why+string(runner.Trailer{Status: 126, Length: -1, StartFailed: true}.Text("id")))
		output, errors := why, ""
		if apart {
			output, errors = errors, output
		}
		if n := g.is("a", Exited); string(n.Output.Kept) != output || string(n.Output.Stderr) != errors || n.Reason == nil || n.Reason.Error() != "not run: there is no /proc" {
			t.Errorf("apart %v: output %q, errors %q, reason %v", apart, n.Output.Kept, n.Output.Stderr, n.Reason)
		}
	}
}
