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
	screen      *screen.Screen
	showsOutput bool // false if the user has already seen the output
	old         OldNodes
	tails       map[string][]byte // the end of the output of each node not yet shown
	shown       map[string]bool
}

// NewPreview returns a new Preview. showsOutput should be false if the run's format will already
// have shown all output to the user by the time -confirm asks.
func NewPreview(s *screen.Screen, showsOutput bool, old OldNodes) *Preview {
	return &Preview{
		screen:      s,
		showsOutput: showsOutput,
		old:         old,
		tails:       make(map[string][]byte),
		shown:       make(map[string]bool),
	}
}

// Record saves the output in event, if any, for [Preview.Show].
func (p *Preview) Record(event consulexec.Event) {
	if !p.showsOutput || event.Type != consulexec.EventOutput {
		return
	}
	tail := slices.Concat(p.tails[event.Node], event.Output)
	if excess := len(tail) - maxPreviewBytes; excess > 0 {
		tail = bytes.Clone(withoutPartialRune(tail[excess:]))
	}
	p.tails[event.Node] = tail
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

	if p.showsOutput {
		for _, group := range soFar.Groups() {
			group.Nodes = slices.DeleteFunc(group.Nodes, func(name string) bool { return p.shown[name] })
			if len(group.Nodes) > 0 && !isUnstarted(group.State) {
				p.showGroup(soFar, group)
			}
		}
	}
	p.screen.LogOutput("so far: ", summary(soFar.Nodes))
}

func (p *Preview) showGroup(soFar *consulexec.Result, group consulexec.OutcomeGroup) {
	outcome := groupOutcome(soFar, group) + p.old.note(p.screen, group)
	p.screen.Log(fmt.Sprintf("==> %s (%d): %s", nodeset.Brief(group.Nodes), len(group.Nodes), outcome))

	tail := p.tails[group.Nodes[0]]
	if omitted := group.OutputBytes - int64(len(tail)); omitted > 0 {
		p.screen.Log(fmt.Sprintf("%s... %d bytes are not shown", indent, omitted))
	}
	p.screen.LogOutput(indent, string(tail))

	for _, name := range group.Nodes {
		p.shown[name] = true
		delete(p.tails, name)
	}
}
