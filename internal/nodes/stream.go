package nodes

import (
	"bytes"
	"slices"
)

// unknownLength stands for the length of an output that is not known, as it does in
// runner.Trailer.Length.
const unknownLength = -1

// maxPreamble is how many bytes a stream keeps from the end of its preamble. That is enough for
// [runner.Trailer.OutcomeFrame], which a query may print there to confirm its trailer, and for the
// begin marker that follows the frame.
const maxPreamble = 256

// A stream is what the job of one dispatch prints on one node. An offer's stream contains all of
// the command's output, and a query's stream contains the output from some offset on. A node's
// streams may therefore overlap.
//
// Under the runner, a stream has these parts:
//
//	preamble  begin marker  output  [standard error]  trailer
//
// The preamble is mostly what the node's shell prints as it starts, such as warnings. The trailer
// says how the command ended. The stream of a plain job contains only the output.
type stream struct {
	dispatch string
	isQuery  bool
	offset   int64 // the position of the stream's next byte in the node's output

	// predatesKill says that the dispatch is older than the kill. Activity on such a stream does
	// not show that the node received the kill.
	predatesKill bool

	beginMarker []byte // the marker to look for; nil once it has arrived, and for a plain job
	preamble    []byte // the end of the preamble
	filter      trailerFilter
}

// newOfferStream returns the stream of a dispatch that starts the command.
func (s *Set) newOfferStream(dispatch string) *stream {
	mark := s.config.Mark
	st := &stream{dispatch: dispatch, filter: trailerFilter{mark: mark}}
	if mark != nil {
		st.beginMarker = append(slices.Clone(mark), 0) // see runner.Begin
	}
	return st
}

// newQueryStream returns the stream of a query for the output from an offset on.
func (s *Set) newQueryStream(dispatch string, offset int64) *stream {
	st := s.newOfferStream(dispatch)
	st.isQuery = true
	st.offset = offset
	return st
}

// hasBegun reports whether the stream is past its preamble and begin marker.
func (st *stream) hasBegun() bool {
	return st.beginMarker == nil
}

// skipPreamble consumes the stream's next chunk, and returns the part of the chunk that
// follows the begin marker.
func (st *stream) skipPreamble(chunk []byte) []byte {
	if st.hasBegun() {
		return chunk
	}

	// The marker may span chunks, so include the saved end of the preamble in the search.
	preamble, rest, found := bytes.Cut(slices.Concat(st.preamble, chunk), st.beginMarker)
	if found {
		st.beginMarker = nil
	}

	// Without the copy, the whole chunk would stay in memory.
	st.preamble = bytes.Clone(preamble[max(0, len(preamble)-maxPreamble):])
	return rest
}

// findStream returns the node with the given name, as an agent spells it, and that node's
// stream for a dispatch. The stream is nil if there is no such node, the node is not
// active, or it has no such stream.
func (s *Set) findStream(name, dispatch string) (*Node, *stream) {
	n := s.byName[name]
	if n == nil {
		n = s.byName[s.resolveName(name)]
	}
	if n == nil || !n.isActive() {
		return n, nil
	}

	for _, st := range n.Output.streams {
		if st.dispatch == dispatch {
			return n, st
		}
	}
	return n, nil
}

// dropStream forgets a stream, so that anything that arrives on it later is ignored.
func (n *Node) dropStream(st *stream) {
	n.Output.streams = slices.DeleteFunc(n.Output.streams, func(other *stream) bool {
		return other == st
	})
}

// closeStreams delivers the output that a node's streams were holding back, and forgets the
// streams. length is the length of the command's complete output, or unknownLength. Any held bytes
// beyond that length are the beginning of a trailer, and are dropped.
func (s *Set) closeStreams(n *Node, length int64) {
	for _, st := range n.Output.streams {
		held, _ := st.filter.flush(s.config.Stderr)
		if length >= 0 {
			remaining := max(0, length-st.offset)
			held = held[:min(int64(len(held)), remaining)]
		}
		s.deliver(n, st, held)
	}
	n.Output.streams = nil
	s.budget.recount(n)
}
