package format

import (
	"bytes"
	"slices"
	"unicode/utf8"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// maxHeldBytes keeps a line that never ends from filling memory. It is the limit of
// [bufio.Scanner].
const maxHeldBytes = 64 << 10

// An Assembler holds back the end of each node's output until its last character, or its
// last line, is complete. Agents cut output into chunks at any byte.
type Assembler struct {
	wholeLines bool
	onTerminal bool              // the lines are printed as text on a terminal
	held       map[string][]byte // by node
}

// NewAssembler returns the Assembler for the [Printer] that [New] returns.
func NewAssembler(cfg *cmdline.Config, s *screen.Screen) *Assembler {
	return &Assembler{
		wholeLines: wantsWholeLines(cfg, s),
		onTerminal: IsTextOnTerminal(cfg, s),
		held:       make(map[string][]byte),
	}
}

// Add adds a chunk of a node's output, and returns the output that is complete now. That
// may be none.
func (a *Assembler) Add(node string, chunk []byte) []byte {
	output := slices.Concat(a.held[node], chunk)

	// A progress bar may redraw itself for hours, and is still one line.
	if a.onTerminal && len(output) >= maxHeldBytes && !bytes.Contains(output, []byte("\n")) {
		output = []byte(screen.TrimOverwritten(string(output)))
	}

	end := a.completeLength(output)
	a.held[node] = bytes.Clone(output[end:])
	return output[:end]
}

// Held returns the complete characters that are held back for a node.
func (a *Assembler) Held(node string) string {
	held := a.held[node]
	return string(held[:len(held)-partialRuneLength(held)])
}

// Flush returns what is held back for a node whose output has ended.
func (a *Assembler) Flush(node string) []byte {
	rest := a.held[node]
	delete(a.held, node)
	return rest
}

// completeLength returns how many bytes at the start of output can be printed.
func (a *Assembler) completeLength(output []byte) int {
	if a.wholeLines {
		endOfLines := bytes.LastIndexByte(output, '\n') + 1
		if len(output)-endOfLines < maxHeldBytes {
			return endOfLines
		}
	}
	if a.onTerminal {
		output = output[:len(output)-screen.PartialSequenceLength(output)]
	}
	return len(output) - partialRuneLength(output)
}

// partialRuneLength returns how many bytes at the end of output are the start of an
// incomplete UTF-8 character.
func partialRuneLength(output []byte) int {
	for n := 1; n < utf8.UTFMax && n <= len(output); n++ {
		end := output[len(output)-n:]
		if !utf8.RuneStart(end[0]) {
			continue
		}
		if utf8.FullRune(end) {
			return 0
		}
		return n
	}
	return 0
}
