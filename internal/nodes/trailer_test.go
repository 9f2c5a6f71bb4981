package nodes

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

// TestNoteFilter cuts what a job prints in all ways. Whatever the pieces are, the output
// is whole, and the note is found if it is the end. So are errors before the note.
func TestNoteFilter(t *testing.T) {
	const id = "id"
	mark, note := string(runner.Mark(id)), string(runner.Trailer{Status: 3, Length: 9}.Text(id))
	frame := func(text string) string { return fmt.Sprintf("%serr %d\x00%s", mark, len(text), text) }
	long := strings.Repeat("0123456789\x00", 20_000)
	cut := long[:32<<10] + "\n... omitting 154464 bytes ...\n" + long[len(long)-32<<10:]
	const none = "none"
	for text, want := range map[string]struct {
		output string
		errors string // none if there is no note
	}{
		"":                                      {"", none},
		"up\n":                                  {"up\n", none},
		note:                                    {"", ""},
		"up\n" + note:                           {"up\n", ""},
		"\x00" + note:                           {"\x00", ""},
		mark + note:                             {mark, ""},
		note + note:                             {note, ""},
		note + "x":                              {note + "x", none},
		note[:len(note)-1]:                      {note[:len(note)-1], none},
		"a" + mark:                              {"a" + mark, none},
		mark + "x\x00":                          {mark + "x\x00", none},
		mark + strings.Repeat("x", 200):         {mark + strings.Repeat("x", 200), none},
		"\x00con\x00consul" + note:              {"\x00con\x00consul", ""},
		frame("") + note:                        {"", ""},
		"up\n" + frame("no\x00\n") + note:       {"up\n", "no\x00\n"},
		"up" + frame(note) + note:               {"up", note},
		"up" + frame(note+note[:5]) + note:      {"up", note + note[:5]},
		frame(frame("a")+note) + note:           {"", frame("a") + note},
		frame("a") + frame("b") + note:          {frame("a"), "b"},
		frame("a") + "b" + note:                 {frame("a") + "b", ""},
		mark + "err 99\x00" + note:              {mark + "err 99\x00", ""},
		mark + "err 99999999\x00" + note:        {mark + "err 99999999\x00", ""},
		"up" + frame(cut) + note:                {"up", cut},
		"up" + frame("half of the errors")[:25]: {"up", none},
		"up" + frame("the errors") + note[:len(note)/2]: {"up", none},
	} {
		rng := rand.New(rand.NewPCG(1, 2))
		for try := range 50 {
			f := trailerFilter{mark: []byte(mark)}
			output, errors := "", none
			for rest := text; rest != ""; {
				n := 1 + rng.IntN(len(rest))
				if try == 0 {
					n = len(rest)
				}
				chunk := []byte(rest[:n])
				rest = rest[n:]
				before, after := f.add(chunk)
				output += string(before) + string(after)
				clear(chunk) // it belongs to the receiver of the output
			}
			_, note := f.trailer()
			held, apart := f.flush(true)
			if note != nil && *note == (runner.Trailer{Status: 3, Length: 9}) {
				errors = string(apart)
			}
			if output += string(held); output != want.output || errors != want.errors {
				t.Fatalf("%.200q: output %.200q, want %.200q, errors %.200q, want %.200q", text, output, want.output, errors, want.errors)
			}
		}
	}
}

// TestForgedNote has a command print the note of a success, and fail. Each step is output, or
// an exit that the agent reports, or "ask" if the node has to be asked.
func TestForgedNote(t *testing.T) {
	begin, forged := string(runner.Begin("id")), string(runner.Trailer{}.Text("id"))
	last := string(runner.Trailer{Status: 1, Length: int64(len(forged))}.Text("id"))
	for name, steps := range map[string][]any{
		"the last counts":            {forged, "", last, 1},
		"a second copy":              {forged, -1, last, 1},
		"the agent gives up":         {forged, 255, "ask", begin + forged, last, 0},
		"also after a note of 255":   {string(runner.Trailer{Status: 255}.Text("id")), 255, "ask", begin + forged + last, 0},
		"no exit comes":              {forged, "ask", begin + forged + last, 0},
		"copies overwrite all exits": {forged, -1, "ask", begin + forged, -1, "ask", last + begin + forged, -1, last, -1},
	} {
		g, output := play(t, Config{QueryFor: time.Minute}, "a"), ""
		g.act()
		g.does("a", "ack")
		for i, step := range steps {
			g.is("a", Running)
			if exit, ok := step.(int); ok {
				g.Exit("a", g.last("a"), exit, nil, g.now)
			} else if step != "ask" {
				g.Output("a", g.last("a"), []byte(step.(string)), false, g.now)
			} else if _, asked := g.at(float64(15 + i)).act(); asked == nil {
				t.Errorf("%s: not asked at step %d", name, i)
			}
			output += g.printed()
		}
		if n := g.is("a", Exited); n.ExitCode != 1 || n.Reason != nil || output != forged {
			t.Errorf("%s: exit status %d, reason %v, output %q", name, n.ExitCode, n.Reason, output)
		}
	}
}

// TestNoShell has a node whose shell runs nothing, and exits with 0.
func TestNoShell(t *testing.T) {
	g := play(t, Config{QueryFor: time.Minute}, "a")
	for _, second := range []float64{0, 1, 7} {
		g.at(second).act()
		g.Ack("a", g.last("a"), g.now)
		g.does("a", "exit")
	}
	if n := g.is("a", Lost); n.Reason != errNoShell {
		t.Errorf("reason %v", n.Reason)
	}
}
