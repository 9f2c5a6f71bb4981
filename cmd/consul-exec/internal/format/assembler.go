package format

import (
	"bytes"
	"fmt"
	"unicode/utf8"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// A line stays in memory until its end arrives. These limits keep endless lines from exhausting the
// memory. A line that exceeds them is printed in pieces.
const (
	// maxLineBytes is the length of the longest line that stays whole, without its "\n" or "\r\n".
	maxLineBytes = 16 << 20

	// Once the unfinished lines of all nodes total maxHeldBytes, a line stays whole only up to
	// shortLineBytes. So the long lines of some nodes cannot split the ordinary lines of others.
	maxHeldBytes   = 256 << 20
	shortLineBytes = 64 << 10
)

// maxUnfinishedBytes limits what [Assembler.Unfinished] returns, because the screen formats that
// text again after each chunk. The limit is still several rows of a terminal.
const maxUnfinishedBytes = 2 << 10

// An Assembler reassembles the output of nodes, which agents may split into chunks at any byte. It
// holds back the end of each node's output until the last character is complete or, if whole lines
// are needed, until the last line is. Its running time is linear in the size of the output.
type Assembler struct {
	wholeLines bool
	onTerminal bool // whether the lines are printed as text on a terminal

	held      map[string]heldOutput // by node
	heldBytes int                   // the length of all held text
	warned    map[string]bool       // the nodes for which Add has returned a warning
}

// A heldOutput is the end of a node's output, which is not ready to print.
type heldOutput struct {
	text          []byte // contains no newline
	trimmedLength int    // the length of text after the last call of trimOverwritten, or 0
}

// NewAssembler returns an Assembler for the [Printer] that [New] creates from cfg and s.
func NewAssembler(cfg *cmdline.Config, s *screen.Screen) *Assembler {
	return &Assembler{
		wholeLines: wantsWholeLines(cfg),
		onTerminal: IsTextOnTerminal(cfg, s),
		held:       make(map[string]heldOutput),
		warned:     make(map[string]bool),
	}
}

// Add adds a chunk of a node's output, and returns the parts of the output that are now ready to
// print. No part is empty. If whole lines are needed, a part either ends with a newline or is a
// piece of a line that is too long. Along with a node's first piece, Add returns a warning for the
// user.
func (a *Assembler) Add(node string, chunk []byte) (parts [][]byte, warning error) {
	held := a.take(node)
	held.append(chunk)

	// cutOff moves the first n bytes of the held text to parts. It copies the rest, which would
	// otherwise keep the whole array in memory.
	cutOff := func(n int) {
		if n > 0 {
			parts = append(parts, held.text[:n])
			held = heldOutput{text: bytes.Clone(held.text[n:])}
		}
	}

	if !a.wholeLines {
		cutOff(a.pieceLength(held.text))
		a.put(node, held)
		return parts, nil
	}

	// Only the chunk can contain a newline, so do not search the rest of the text. The chunk is too
	// small to contain a whole line that is too long.
	_, afterFirstLine, hasNewline := bytes.Cut(chunk, []byte("\n"))
	if a.onTerminal && !hasNewline {
		held.trimOverwritten()
	}

	var whySplit string
	if lineLength(held.text[:len(held.text)-len(afterFirstLine)]) > maxLineBytes {
		cutOff(a.pieceLength(held.text[:maxLineBytes]))
		whySplit = "it is longer than 16 MiB"
	}
	if hasNewline {
		cutOff(bytes.LastIndexByte(held.text, '\n') + 1)
	}

	length := lineLength(held.text)
	if length > shortLineBytes && a.heldBytes+length > maxHeldBytes {
		// Keep the last character. If the line ends there, its last piece would be empty otherwise.
		cutOff(a.pieceLength(held.text[:length-1]))
		whySplit = "the unfinished lines of all nodes exceed 256 MiB"
	}

	a.put(node, held)
	if whySplit == "" || a.warned[node] {
		return parts, nil
	}
	a.warned[node] = true
	return parts, fmt.Errorf("a line of %s is printed in pieces, because %s", nodeset.Escape(node), whySplit)
}

// Unfinished returns the line that is being held back for node, without any incomplete character at
// the end. The beginning of a long line is replaced by "...".
func (a *Assembler) Unfinished(node string) string {
	line := a.held[node].text
	line = line[:len(line)-partialRuneLength(line)]
	if excess := len(line) - maxUnfinishedBytes; excess > 0 {
		return "..." + string(withoutPartialRune(line[excess:]))
	}
	return string(line)
}

// Flush removes and returns all the output that is being held back for node. Call it when the
// node's output has ended.
func (a *Assembler) Flush(node string) []byte {
	return a.take(node).text
}

// take removes and returns what is held for node.
func (a *Assembler) take(node string) heldOutput {
	held := a.held[node]
	delete(a.held, node)
	a.heldBytes -= len(held.text)
	return held
}

// put is the reverse of take.
func (a *Assembler) put(node string, held heldOutput) {
	a.held[node] = held
	a.heldBytes += len(held.text)
}

// pieceLength returns how many bytes at the start of output can be printed without splitting a
// character or, on a terminal, a colour sequence.
func (a *Assembler) pieceLength(output []byte) int {
	if a.onTerminal {
		output = output[:len(output)-screen.PartialSequenceLength(output)]
	}
	return len(output) - partialRuneLength(output)
}

// append adds chunk to the text. It doubles the buffer, because the built-in append would copy a
// long line about five times.
func (h *heldOutput) append(chunk []byte) {
	if len(h.text)+len(chunk) > cap(h.text) {
		size := min(2*len(h.text), maxLineBytes) + len(chunk)
		h.text = append(make([]byte, 0, size), h.text...)
	}
	h.text = append(h.text, chunk...)
}

// trimOverwritten drops the overwritten versions of a progress bar, which may redraw itself for
// hours without ending its line. Trimming reads the whole line, so it happens only when the line
// has doubled in length.
func (h *heldOutput) trimOverwritten() {
	if len(h.text) < max(shortLineBytes, 2*h.trimmedLength) {
		return
	}

	// Half a colour sequence would count as text, and so as a new version of the line.
	complete := h.text[:len(h.text)-screen.PartialSequenceLength(h.text)]
	if overwritten := len(complete) - len(screen.TrimOverwritten(string(complete))); overwritten > 0 {
		h.text = bytes.Clone(h.text[overwritten:])
	}
	h.trimmedLength = len(h.text)
}

// lineLength returns the length of line without its "\n" or "\r\n". A final "\r" does not count
// either, because the next chunk may begin with "\n".
func lineLength(line []byte) int {
	line = bytes.TrimSuffix(line, []byte("\n"))
	return len(bytes.TrimSuffix(line, []byte("\r")))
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
