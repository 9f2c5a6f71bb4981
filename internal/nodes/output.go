package nodes

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"slices"
	"time"
)

// Keep says how much of the nodes' output a set keeps.
type Keep int

const (
	KeepFirst Keep = iota // keptOfNode of each node until it has keptOfAll, then keptAtLeast
	KeepAll
	KeepNone
)

const (
	keptOfNode  = 1 << 20
	keptOfAll   = 256 << 20
	keptAtLeast = 4 << 10
	maxHead     = 512
)

// Output is what has come of a node's output.
type Output struct {
	Kept      []byte    // its first bytes, as Keep says
	Head      []byte    // the same, but maxHead bytes with KeepNone: they say why a command could not start
	Bytes     int64     // how many have come in all
	Truncated bool      // whether Kept is not all that the command printed
	Stderr    []byte    // its standard error, if that came apart and is not empty
	sum       hash.Hash // of all that has come; nil if Head has all of that
}

// Sum returns the SHA-256 of all output that has come, or nothing if all is kept.
func (o *Output) Sum() string {
	switch {
	case o.Bytes == int64(len(o.Kept)):
		return ""
	case o.sum == nil:
		return fmt.Sprintf("%x", sha256.Sum256(o.Head))
	}
	return fmt.Sprintf("%x", o.sum.Sum(nil))
}

// keep adds to the output of a node, and keeps what there is room for.
func (s *Set) keep(o *Output, output []byte) {
	o.Bytes += int64(len(output))
	room := len(output)
	switch s.Keep {
	case KeepFirst:
		room = min(room, keptOfNode-len(o.Kept), max(0, keptOfAll-s.kept, keptAtLeast-len(o.Kept)))
	case KeepNone:
		room = min(room, maxHead-len(o.Head))
	}
	o.Head, s.kept = append(o.Head, output[:room]...), s.kept+room
	if s.Keep != KeepNone {
		o.Kept = o.Head
	}
	o.Truncated = o.Truncated || o.Bytes > int64(len(o.Kept))
	if rest := output[room:]; len(rest) > 0 {
		if o.sum == nil {
			o.sum = sha256.New()
			o.sum.Write(o.Head)
		}
		o.sum.Write(rest)
	}
}

// A stream is the output of a node that one dispatch brings. An offer brings all of it,
// and a question the part from some byte on.
type stream struct {
	dispatch string
	next     int64 // the position of its next byte in the node's output
	asks     bool
	begin    []byte // how the runner's output begins, until that has come
	before   []byte // what has come before that
	notes    trailerFilter
}

// newStream returns the stream of a dispatch, which begins at a byte of the output. What
// the runner prints begins with a mark. Anything before that mark comes from the node's
// shell, such as a warning.
func (s *Set) newStream(dispatch string, from int64, asks bool) *stream {
	n := &stream{dispatch: dispatch, next: from, asks: asks, notes: trailerFilter{mark: s.Mark}}
	if s.Mark != nil {
		n.begin = append(slices.Clone(s.Mark), 0)
	}
	return n
}

// cut returns the part of a chunk that comes from the runner, and whether that has begun.
func (from *stream) cut(chunk []byte) (part []byte, begun bool) {
	if from.begin == nil {
		return chunk, true
	}
	from.before = append(from.before, chunk...)
	from.before, part, begun = bytes.Cut(from.before, from.begin)
	if begun {
		from.begin, from.before = nil, slices.Clone(from.before)
	} else if rest := len(from.before) - len(from.begin); rest > 0 {
		from.before = from.before[rest:]
	}
	return part, begun
}

// find returns a node and what a dispatch brings of its output, or nil if that does not
// count.
func (s *Set) find(name, dispatch string) (*Node, *stream) {
	n := s.byName[name]
	if n == nil {
		n = s.byName[s.name(name)]
	}
	if n != nil && n.active() {
		for _, from := range n.streams {
			if from.dispatch == dispatch {
				return n, from
			}
		}
	}
	return n, nil
}

// drop records that nothing more will come from a stream.
func (n *Node) drop(from *stream) {
	n.streams = slices.DeleteFunc(n.streams, func(other *stream) bool { return other == from })
}

// Output records a chunk of output that a dispatch has brought. An empty chunk is a
// heartbeat. missing says that an earlier chunk is missing.
func (s *Set) Output(name, dispatch string, chunk []byte, missing bool, now time.Time) (news bool) {
	n, from := s.find(name, dispatch)
	switch {
	case from == nil:
		return false
	case missing && s.QueryFor > 0:
		n.drop(from)
		n.suspect(errMissing)
		return true
	case missing && !errors.Is(n.Reason, errMissing):
		n.Truncated = true
		n.addReason(errMissing)
	}
	text, begun := from.cut(chunk)
	n.started = n.started || begun && !from.asks
	if !begun || len(chunk) > 0 && len(text) == 0 {
		return true // no sign of life: otherwise a node that can't answer would be asked for ever
	}
	s.markAlive(n, now)
	before, output := from.notes.add(text)
	if len(chunk) == 0 || len(before)+len(output) > 0 {
		s.take(n, now) // if the node was Unsure
	}
	if len(chunk) == 0 && n.Phase == Running {
		s.report(Heartbeat, n, nil)
	}
	s.print(n, from, before)
	s.print(n, from, output)
	return true
}

// print reports the part of a stream's next bytes that no other stream has brought.
func (s *Set) print(n *Node, from *stream, output []byte) {
	known := min(int64(len(output)), max(0, n.Bytes-from.next))
	from.next += int64(len(output))
	if output = output[known:]; len(output) > 0 {
		s.keep(&n.Output, output)
		s.report(Printed, n, output)
	}
}

// endOutput reports the output of a node that was held back, as no more will come. If all of
// it has a known length, what is held beyond that is half a note.
func (s *Set) endOutput(n *Node, length int64) {
	for _, from := range n.streams {
		held, _ := from.notes.end(s.Stderr)
		if length >= 0 {
			held = held[:min(int64(len(held)), max(0, length-from.next))]
		}
		s.print(n, from, held)
	}
	n.streams = nil
}
