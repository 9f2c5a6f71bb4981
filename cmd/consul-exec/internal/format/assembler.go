package format

import (
	"bytes"
	"slices"
	"unicode/utf8"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// maxHeldBytes limits how much of an incomplete line is held back, so that a line that never ends
// cannot exhaust memory. The value is the same as the limit in [bufio.Scanner].
const maxHeldBytes = 64 << 10

// An Assembler reassembles the output of nodes, which agents may split into chunks at any byte. It
// holds back the end of each node's output until the last character is complete or, if whole lines
// are needed, until the last line is.
type Assembler struct {
	wholeLines bool
	onTerminal bool              // whether the lines are printed as text on a terminal
	held       map[string][]byte // by node
}

// NewAssembler returns an Assembler for the [Printer] that [New] creates from cfg and s.
func NewAssembler(cfg *cmdline.Config, s *screen.Screen) *Assembler {
	return &Assembler{
		wholeLines: wantsWholeLines(cfg, s),
		onTerminal: IsTextOnTerminal(cfg, s),
		held:       make(map[string][]byte),
	}
}

// Add adds a chunk of a node's output, and returns the output that is now ready to print. The
// result may be empty.
func (a *Assembler) Add(node string, chunk []byte) []byte {
	output := slices.Concat(a.held[node], chunk)

	// A progress bar may redraw itself for hours without ending its line. Drop the overwritten
	// versions, so that they do not count towards maxHeldBytes.
	if a.onTerminal && len(output) >= maxHeldBytes && !bytes.Contains(output, []byte("\n")) {
		output = []byte(screen.TrimOverwritten(string(output)))
	}

	end := a.completeLength(output)
	a.held[node] = bytes.Clone(output[end:])
	return output[:end]
}

// Held returns the output that is being held back for node, without any incomplete character at the
// end.
func (a *Assembler) Held(node string) string {
	held := a.held[node]
	return string(held[:len(held)-partialRuneLength(held)])
}

// Flush removes and returns all the output that is being held back for node. Call it when the
// node's output has ended.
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
