package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/fatih/color"

	"github.com/consulexec/consulexec"
)

// A format prints a run. Of each node's output it gets pieces that are whole: see
// pieces.
type format interface {
	event(consulexec.Event)
	end(result *consulexec.Result, err error, status int)
}

func newFormat(job *job, screen *screen, steps *steps) format {
	switch job.format {
	case "json":
		return jsonFormat{screen}
	case "group":
		return groupFormat{screen, make(map[string]*output), make(map[string]string)}
	case "raw":
		return rawFormat{screen}
	}
	return textFormat{screen, job.verbose, job.lines || screen.onTerminal, steps}
}

// textFormat prints what consul exec prints. On standard error it adds what consul exec
// does not report.
type textFormat struct {
	screen  *screen
	verbose bool
	lines   bool // whether output comes in whole lines
	steps   *steps
}

func (f textFormat) event(event consulexec.Event) {
	node := "==> " + label(event.Node) + ": "
	switch event.Type {
	case consulexec.EventSubmit:
		f.detail(f.steps.String())
	case consulexec.EventAck:
		f.detail(node + "acknowledged")
	case consulexec.EventHeartbeat:
		f.detail(node + "heartbeat received")
	case consulexec.EventOutput:
		f.output(event.Node, string(event.Output))
	case consulexec.EventExit:
		line := fmt.Sprintf("%sfinished with exit code %d", node, event.ExitCode)
		f.screen.out(stateColor(event.State, event.ExitCode).Sprint(line) + "\n")
	case consulexec.EventLost:
		f.screen.lose(event.Node, inFlags(event.Err))
	}
}

func (f textFormat) detail(text string) {
	if f.verbose {
		f.screen.out(faint.Sprint(text) + "\n")
	}
}

// output prints a piece of a node's output with the name before each line. If the
// piece ends with a newline, consul exec prints one more line with the name alone.
func (f textFormat) output(node, piece string) {
	name := nodeColor.Sprintf("    %s:", label(node)) + " "
	if !f.lines {
		text := name + strings.ReplaceAll(piece, "\n", "\n"+name)
		f.screen.out(strings.TrimRightFunc(text, unicode.IsSpace) + "\n")
		return
	}
	var text strings.Builder
	for line := range strings.Lines(piece) {
		text.WriteString(name + f.screen.line(strings.TrimSuffix(line, "\n")) + "\n")
	}
	f.screen.out(text.String())
}

func (f textFormat) end(result *consulexec.Result, err error, _ int) {
	f.screen.out(f.screen.completed(result, err))
	f.detail(fmt.Sprintf("Completed in %.2f seconds", result.Ended.Sub(result.Started).Seconds()))
}

// completed returns the last line of the text format: that of consul exec, or one that
// names the nodes that did not complete. It is empty if the job failed before any node
// had it.
func (s *screen) completed(result *consulexec.Result, err error) string {
	failed := !result.Submitted || !result.Done && len(result.Nodes) == 0
	if failed && !errors.Is(err, consulexec.ErrNoTargets) {
		return ""
	}
	acked, exited, all := 0, 0, 0
	missing := make(map[consulexec.State][]string)
	for _, n := range result.Nodes {
		if !n.Acked.IsZero() {
			acked++
		}
		switch {
		case n.State == consulexec.StateExited:
			exited++
		case n.Err != nil:
			missing[n.State] = append(missing[n.State], n.Node)
		default:
			continue // -max-nodes did not need it
		}
		all++
	}
	if len(missing) == 0 {
		return fmt.Sprintf("%d / %d node(s) completed / acknowledged\n", exited, acked)
	}
	line := fmt.Sprintf("%d of %d completed", exited, all)
	for state := consulexec.StateNoResponse; state <= consulexec.StateKilled; state++ {
		if missing[state] != nil {
			line += fmt.Sprintf("; %v: %s", state, s.names(missing[state]))
		}
	}
	return line + "\n"
}

// stateColor returns the colour for the state and exit code of a node.
func stateColor(state consulexec.State, code int) *color.Color {
	switch {
	case state != consulexec.StateExited:
		return warning
	case code != 0:
		return bad
	}
	return good
}

// groupFormat prints each output once, below the names of its nodes.
type groupFormat struct {
	screen  *screen
	outputs map[string]*output // of each node that had an event
	blocks  map[string]string  // equal blocks of all nodes are in memory once
}

// An output is all that a node has printed.
type output struct {
	blocks []string
	last   []byte // the beginning of the next block
}

const blockSize = 16 << 10

// cut makes a block of the next n bytes of an output.
func (f groupFormat) cut(o *output, n int) {
	block, known := f.blocks[string(o.last[:n])]
	if !known {
		block = string(o.last[:n])
		f.blocks[block] = block
	}
	o.blocks, o.last = append(o.blocks, block), bytes.Clone(o.last[n:])
}

func (f groupFormat) event(event consulexec.Event) {
	o := f.outputs[event.Node]
	if o == nil {
		o = new(output)
		f.outputs[event.Node] = o
	}
	switch event.Type {
	case consulexec.EventOutput:
		for o.last = append(o.last, event.Output...); len(o.last) >= blockSize; {
			f.cut(o, blockSize)
		}
	case consulexec.EventExit, consulexec.EventLost:
		f.cut(o, len(o.last))
	}
}

func (f groupFormat) end(result *consulexec.Result, err error, _ int) {
	for _, g := range result.Groups() {
		g.Truncated = slices.ContainsFunc(g.Nodes, func(name string) bool {
			n, _ := result.Node(name)
			return isIncomplete(n)
		})
		g.Nodes = slices.DeleteFunc(g.Nodes, func(name string) bool {
			n, _ := result.Node(name)
			return n.Replayed && f.outputs[name] == nil // it is no news
		})
		if len(g.Nodes) > 0 {
			f.print(g)
		}
	}
	f.screen.out(f.screen.completed(result, err))
}

func (f groupFormat) print(g consulexec.Group) {
	fate := g.State.String()
	if g.State == consulexec.StateExited {
		fate = fmt.Sprintf("finished with exit code %d", g.ExitCode)
	}
	line := fmt.Sprintf("==> %s (%d): %s", f.screen.names(g.Nodes), len(g.Nodes), fate)
	out := bufio.NewWriter(f.screen)
	defer out.Flush()
	fmt.Fprintln(out, stateColor(g.State, g.ExitCode).Sprint(line))
	var blocks []io.Reader
	if o := f.outputs[g.Nodes[0]]; o != nil {
		f.cut(o, len(o.last))
		for _, block := range o.blocks {
			blocks = append(blocks, strings.NewReader(block))
		}
	}
	lines := bufio.NewReader(io.MultiReader(blocks...))
	for line, _ := lines.ReadString('\n'); line != ""; line, _ = lines.ReadString('\n') {
		out.WriteString("    ")
		out.WriteString(f.screen.line(strings.TrimSuffix(line, "\n")))
		out.WriteByte('\n')
	}
	if g.Truncated {
		fmt.Fprintln(out, warning.Sprint("    ... and more, which is missing"))
	}
}

// isIncomplete reports whether the command has printed more than has come. Truncated
// alone does not say so, because the Result keeps no output.
func isIncomplete(n consulexec.NodeResult) bool {
	return n.Truncated && (n.OutputBytes == 0 || n.Err != nil && strings.Contains(n.Err.Error(), "output is missing"))
}

// rawFormat prints standard output and standard error of one node as they are.
type rawFormat struct{ screen *screen }

func (f rawFormat) event(event consulexec.Event) {
	switch event.Type {
	case consulexec.EventOutput:
		f.screen.out(string(event.Output))
	case consulexec.EventExit:
		f.screen.stderr.Write(event.Stderr)
	}
}

func (f rawFormat) end(result *consulexec.Result, _ error, _ int) {
	for _, n := range result.Nodes {
		if n.State == consulexec.StateKilled { // which has no event
			f.screen.stderr.Write(n.Stderr)
		}
		if lacksOutput(n) {
			f.screen.err("output is missing: " + label(n.Node) + " ran the command for another call, and does not answer now")
		}
	}
}

// jsonFormat prints one JSON object a line. The comment at the top of main.go
// has the schema.
type jsonFormat struct{ screen *screen }

func (f jsonFormat) event(event consulexec.Event) { printJSON(f.screen, event) }

func (f jsonFormat) end(result *consulexec.Result, err error, status int) {
	head := toJSON(f.screen, summary{
		Type: "summary", Time: result.Ended.UTC(), Status: status, Replayed: result.Replayed, Retryable: result.Retryable, Error: inFlags(err),
		Seconds: result.Ended.Sub(result.Started).Seconds(), Nodes: []consulexec.NodeResult{},
	})
	// The nodes follow one by one, as the whole line would take several times their memory.
	f.screen.out(strings.TrimSuffix(head, "]}"))
	var cut []string
	for i, n := range result.Nodes {
		if i > 0 {
			f.screen.out(",")
		}
		f.screen.out(toJSON(f.screen, n))
		if n.OutputBytes > int64(len(n.Output)) {
			cut = append(cut, n.Node)
		}
	}
	f.screen.out("]}\n")
	if cut != nil {
		f.screen.err(fmt.Sprintf("the summary has at most the first MiB of the output of %s; the events have all of it", brief(cut)))
	}
}

type summary struct {
	Type      string                  `json:"type"`
	Time      time.Time               `json:"time"`
	Status    int                     `json:"status"`
	Replayed  bool                    `json:"replayed,omitempty"`
	Retryable bool                    `json:"retryable,omitempty"`
	Error     string                  `json:"error,omitempty"`
	Seconds   float64                 `json:"seconds"`
	Nodes     []consulexec.NodeResult `json:"nodes"`
}

func printJSON(screen *screen, object any) { screen.out(toJSON(screen, object) + "\n") }

func toJSON(screen *screen, object any) string {
	var line bytes.Buffer
	encoder := json.NewEncoder(&line)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(object); err != nil {
		panic(err) // every field of the objects can be encoded
	}
	return screen.line(strings.TrimSuffix(line.String(), "\n"))
}
