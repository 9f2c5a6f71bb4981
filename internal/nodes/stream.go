package nodes

import (
	"bytes"
	"slices"
)

// unknownLength stands for the length of an output that is not known, as it does in
// runner.Trailer.Length.
const unknownLength = -1

// maxPreamble is how many bytes a stream keeps of the end of its preamble. That is enough for the
// frame with the outcome, and the begin marker after it.
const maxPreamble = 256

// A stream is what the job of one dispatch prints on one node. The stream of an offer has
// all of the command's output, and that of a query has the output from some offset on. A
// node's streams may overlap.
//
// Under the runner, a stream has these parts:
//
//	preamble  begin marker  output  [standard error]  trailer
//
// The preamble is mostly what the node's shell prints as it starts, such as warnings. The
// stream of a plain job has only the output.
type stream struct {
	dispatch string
	isQuery  bool
	offset   int64 // of the stream's next byte in the node's output

	// predatesKill says that the dispatch is older than the kill. It cannot show that the node has got that.
	predatesKill bool

	beginMarker []byte // nil once it has arrived, and for a plain job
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

// skipPreamble takes the stream's next chunk, and returns the part of it that follows the
// begin marker.
func (st *stream) skipPreamble(chunk []byte) []byte {
	if st.hasBegun() {
		return chunk
	}

	// The marker may span chunks, so it is searched for in the preamble's end too.
	preamble, rest, found := bytes.Cut(slices.Concat(st.preamble, chunk), st.beginMarker)
	if found {
		st.beginMarker = nil
	}

	// Without the copy, the whole chunk would stay in memory.
	st.preamble = bytes.Clone(preamble[max(0, len(preamble)-maxPreamble):])
	return rest
}

// findStream returns the node that an agent calls name, and its stream for a dispatch. The
// stream is nil if there is no such node, the node is not active, or it has no such stream.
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

// dropStream forgets a stream, so that anything more from it is ignored.
func (n *Node) dropStream(st *stream) {
	n.Output.streams = slices.DeleteFunc(n.Output.streams, func(other *stream) bool {
		return other == st
	})
}

// closeStreams delivers the output that a node's streams have held back, and forgets them.
// length is that of the command's complete output, or unknownLength. Whatever is held
// beyond it is the beginning of a trailer, and is dropped.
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
