package format

import (
	"bytes"
	"fmt"
	"slices"
	"unicode/utf8"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// maxPreviewBytes is how much a Preview keeps of the end of each node's output. It is enough to
// fill several screens, and adds up to 16 MiB for a batch of 1,000 nodes.
const maxPreviewBytes = 16 << 10

// A Preview shows the results so far, before -confirm asks whether to start the next batch. It
// prints on standard error, because standard output may be redirected.
type Preview struct {
	screen *screen.Screen
	shows  Streams
	old    OldNodes
	tails  map[string][]byte // the end of the output of each node not yet shown
	shown  map[string]bool
}

// Streams selects among the streams of a command.
type Streams struct {
	Output bool
	Stderr bool // standard error, if it is separate from the output
}

// NewPreview returns a Preview that shows the given streams. Leave out a stream if the run's format
// will already have shown it to the user by the time -confirm asks.
func NewPreview(s *screen.Screen, shows Streams, old OldNodes) *Preview {
	return &Preview{
		screen: s,
		shows:  shows,
		old:    old,
		tails:  make(map[string][]byte),
		shown:  make(map[string]bool),
	}
}

// Record saves the output in event, if any, for [Preview.Show].
func (p *Preview) Record(event consulexec.Event) {
	if !p.shows.Output || event.Type != consulexec.EventOutput {
		return
	}
	p.tails[event.Node] = bytes.Clone(previewedEnd(slices.Concat(p.tails[event.Node], event.Output)))
}

// previewedEnd returns the end of output that a Preview shows.
func previewedEnd(output []byte) []byte {
	if excess := len(output) - maxPreviewBytes; excess > 0 {
		return withoutPartialRune(output[excess:])
	}
	return output
}

// withoutPartialRune removes from the start of tail any bytes left over from a UTF-8 character that
// was cut in two.
func withoutPartialRune(tail []byte) []byte {
	start := 0
	for start < min(len(tail), utf8.UTFMax-1) && !utf8.RuneStart(tail[start]) {
		start++
	}
	return tail[start:]
}

// Show prints the output of the nodes that were not shown before, followed by a summary of all
// nodes so far.
func (p *Preview) Show(soFar *consulexec.Result) {
	if len(soFar.Nodes) == 0 {
		return
	}

	for _, group := range soFar.Groups() {
		group.Nodes = slices.DeleteFunc(group.Nodes, func(name string) bool { return p.shown[name] })
		if len(group.Nodes) == 0 || isUnstarted(group.State) {
			continue
		}

		if p.shows.Output {
			p.showOutput(soFar, group)
		}
		for _, name := range group.Nodes {
			if p.shows.Stderr {
				node, _ := soFar.Node(name)
				p.showEnd(StderrPrefix(name), previewedEnd(node.Stderr), int64(len(node.Stderr)))
			}
			p.shown[name] = true
			delete(p.tails, name)
		}
	}
	p.screen.LogOutput("so far: ", summary(soFar.Nodes))
}

func (p *Preview) showOutput(soFar *consulexec.Result, group consulexec.OutcomeGroup) {
	outcome := groupOutcome(soFar, group) + p.old.note(p.screen, group)
	p.screen.Log(fmt.Sprintf("==> %s (%d): %s", nodeset.Brief(group.Nodes), len(group.Nodes), outcome))
	p.showEnd(indent, p.tails[group.Nodes[0]], group.OutputBytes)
}

// showEnd prints the end of a stream that has numBytes in all, with prefix before each line.
func (p *Preview) showEnd(prefix string, end []byte, numBytes int64) {
	if omitted := numBytes - int64(len(end)); omitted > 0 {
		p.screen.Log(fmt.Sprintf("%s... %d bytes are not shown", prefix, omitted))
	}
	p.screen.LogOutput(prefix, string(end))
}
