package scenarios

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// TestKept has nodes that print as much as the Result keeps, and more. It says what is cut,
// and still knows which outputs are equal.
func TestKept(t *testing.T) {
	kept := strings.Repeat("0123456789abcde\n", 1<<16)
	prints := func(text string) exectest.Handler { return exectest.Answer(text, 0) }
	nodes := []nodeSpec{on("a", prints(kept)), on("b", prints(kept+"b")), on("c", prints(kept+"c")), on("d", prints(kept+"b"))}
	in(t, nodes, func(t *testing.T, w *world) {
		result, err := w.run()
		if err != nil {
			t.Fatal(err)
		}
		for _, n := range result.Nodes {
			if string(n.Output) != kept || n.Truncated == (n.Node == "a") {
				t.Errorf("%s: %d of %d bytes, truncated: %v", n.Node, len(n.Output), n.OutputBytes, n.Truncated)
			}
		}
		var groups []string
		for _, g := range result.Groups() {
			groups = append(groups, strings.Join(g.Nodes, "+"))
		}
		if got := strings.Join(groups, " "); got != "b+d a c" {
			t.Errorf("groups of equal output: %s", got)
		}
	})
}

// TestStderr has commands that print a document, and errors beside it. Both come whole,
// whatever happens meanwhile, and callbacks get the document alone.
func TestStderr(t *testing.T) {
	const document = `{"a": 1}`
	long := strings.Repeat("what follows is no note: \x00consulexec-x 3-99\x00\n", 5000)
	short := "warning\x00" + string(long[:100])
	fails := func(errors string) exectest.Handler {
		return func(ctx context.Context, j *exectest.Job) int {
			io.WriteString(j.Output, document[:4])
			io.WriteString(j.Stderr, errors[:len(errors)/2])
			sleeps(10*time.Second)(ctx, j)
			io.WriteString(j.Stderr, errors[len(errors)/2:])
			io.WriteString(j.Output, document[4:])
			return 3
		}
	}
	recovers := consulexec.WithRecovery(time.Minute)
	for name, test := range map[string]struct {
		options options
		happens func(*world)
		calls   int
	}{
		"nothing happens":  {nil, func(*world) {}, 1},
		"the session goes": {options{recovers}, (*world).endSessions, 1},
		"agents restart": {options{recovers}, func(w *world) {
			for _, name := range w.names {
				w.Kill(name)
				w.Start(name)
			}
		}, 1},
		"two calls with an ID": {options{consulexec.WithID("x", time.Hour)}, (*world).endSessions, 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			in(t, []nodeSpec{on("long", fails(long)), on("none", exectest.Answer(document, 0)), on("short", fails(short))}, func(t *testing.T, w *world) {
				soon(test.happens)(w)
				for range test.calls {
					heard := make(map[string]string)
					result, _ := w.run(append(test.options, consulexec.WithStderr(), consulexec.OnOutput(func(node string, output []byte) { heard[node] += string(output) }))...)
					for _, n := range result.Nodes {
						want := map[string]string{
							"short": short, "long": long[:32<<10] + fmt.Sprintf("\n... omitting %d bytes ...\n", len(long)-64<<10) + long[len(long)-32<<10:],
						}[n.Node]
						if string(n.Output) != document || heard[n.Node] != document || n.Truncated || string(n.Stderr) != want || (n.Stderr == nil) != (want == "") {
							t.Errorf("%s: output %.100q, heard %.100q, errors %.100q, want %.100q", n.Node, n.Output, heard[n.Node], n.Stderr, want)
						}
					}
				}
			})
		})
	}
	in(t, []nodeSpec{on("a", fails("warning"))}, func(t *testing.T, w *world) {
		if result, _ := w.run(); string(result.Nodes[0].Output) != `{"a"warning: 1}` || result.Nodes[0].Stderr != nil {
			t.Errorf("without the option: %+v", result.Nodes[0])
		}
	})
}
