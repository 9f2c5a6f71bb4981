package runner

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
)

// A Trailer ends the output of each job of this package. It says what became of the run on
// the node. If a job ends without a note that counts, the node has to be asked.
type Trailer struct {
	Status int   // of the command, if it has ended
	Length int64 // how many bytes of output the node has passed on; -1 if that is not known

	NeverStarted bool // the command has not started and never will
	RunnerDied   bool // the program that ran the command is gone without a status
	Killed       bool // a caller has ended the command
	TimedOut     bool // the timeout has
	OutputHeld   bool // other processes held the output; what they print later is thrown away
	Survivors    bool // processes of the command could not be killed
	OverLimit    bool // the command printed more than MaxOutput
	OutputLost   bool // some of the output is lost
	StartFailed  bool // the command could not start; the output says why
}

// words returns the parts of a note that are words, in their order.
func (n *Trailer) words() []word {
	return []word{{"end", &n.Killed}, {"timeout", &n.TimedOut}, {"held", &n.OutputHeld}, {"left", &n.Survivors}, {"more", &n.OverLimit}, {"cut", &n.OutputLost}, {"refused", &n.StartFailed}}
}

type word struct {
	text string
	is   *bool
}

// Mark returns how each note of a run begins.
func Mark(id string) []byte { return []byte("\x00consulexec-" + id + " ") }

// Begin returns how the output of each job begins. The runner has not printed what comes
// before it.
func Begin(id string) []byte { return append(Mark(id), 0) }

// maxNote is more bytes than a note has, with its mark.
const maxNote = 200

// IsAuthentic reports whether the note at the end of a job's output is the runner's, and not
// something that the command has printed. The job's exit shows that, but agents that give
// up report 255. A second copy may overwrite the exit with -1. So if the run is over, an
// answer also has the outcome before its output begins.
func (n Trailer) IsAuthentic(exit int, before []byte) bool {
	return exit == 0 || exit == n.Status%255 && exit > 0 || exit == -1 && bytes.HasSuffix(before, []byte(" "+n.Outcome()+"\x00"))
}

// Outcome returns the note without its words.
func (n Trailer) Outcome() string {
	switch {
	case n.NeverStarted:
		return "never"
	case n.RunnerDied:
		return "killed"
	case n.Length < 0:
		return fmt.Sprintf("%d-", n.Status)
	}
	return fmt.Sprintf("%d-%d", n.Status, n.Length)
}

// Text returns the note as it is in the output of the run with this ID.
func (n Trailer) Text(id string) []byte {
	text := n.Outcome()
	for _, w := range n.words() {
		if *w.is {
			text += "," + w.text
		}
	}
	return append(append(Mark(id), text...), 0)
}

// StderrLimit is how many bytes the node keeps of the beginning and of the end of standard
// error, if that comes apart. It may contain anything, also a note, so its length comes first.
const StderrLimit = 32 << 10

// ParseStderr reads what follows the mark. If that is the head of errors, it returns what
// follows the head, and their length. Otherwise the length is negative.
func ParseStderr(text []byte) (rest []byte, length int) {
	head, rest, ended := bytes.Cut(text, []byte{0})
	number, begins := strings.CutPrefix(string(head), "err ")
	length, err := strconv.Atoi(number)
	if !begins || !ended || err != nil || length > 2*StderrLimit+maxNote {
		return nil, -1
	}
	return rest, length
}

// MayEnd reports whether what follows a mark could be errors and a note, a note, or the
// beginning of either.
func MayEnd(text []byte) bool {
	if rest, length := ParseStderr(text); length >= 0 {
		return len(rest) <= length+maxNote
	}
	end := bytes.IndexByte(text, 0)
	return len(text) <= maxNote && (end < 0 || end == len(text)-1)
}

// ParseTrailer reads what follows the mark, up to the byte that ends it.
func ParseTrailer(text []byte) (n Trailer, ok bool) {
	all, ended := strings.CutSuffix(string(text), "\x00")
	end, words, _ := strings.Cut(all, ",")
	n = Trailer{Length: -1, NeverStarted: end == "never", RunnerDied: end == "killed"}
	for _, w := range n.words() {
		words, *w.is = strings.CutPrefix(words, w.text)
		words = strings.TrimPrefix(words, ",")
	}
	if !ended || words != "" {
		return Trailer{}, false
	}
	if n.NeverStarted || n.RunnerDied {
		return n, true
	}
	status, length, found := strings.Cut(end, "-")
	var err, errLength error
	n.Status, err = strconv.Atoi(status)
	if length != "" {
		n.Length, errLength = strconv.ParseInt(length, 10, 64)
	}
	if !found || err != nil || errLength != nil {
		return Trailer{}, false
	}
	return n, true
}
