package nodes

import (
	"bytes"
	"slices"

	"github.com/consulexec/consulexec/internal/runner"
)

// A trailerFilter separates a command's output from the suffix that the runner appends to
// it: standard error, if that is sent separately, and then the trailer. Both begin with
// the mark.
//
// The command can print the mark too. So output that could be the beginning of the suffix
// is held back until more output disproves that, or the job ends.
//
// The zero value passes everything through.
type trailerFilter struct {
	mark []byte // see Config.Mark
	held []byte // the last bytes of the stream, if they may belong to the suffix
}

// add takes the stream's next chunk, and returns the output that is now certain, in two
// parts: bytes that were held back before, and bytes of chunk. Either may be empty.
func (f *trailerFilter) add(chunk []byte) (released, output []byte) {
	if f.mark == nil || len(chunk) == 0 {
		return nil, chunk
	}

	// Concat copies, which matters because the receiver of the output may modify chunk.
	previous := f.held
	f.held = slices.Concat(previous, chunk)

	// If the command could not start, the text before the trailer is the runner's
	// explanation. It is held back, as flush may have to return it as standard error.
	if _, trailer := f.trailer(); trailer != nil && trailer.StartFailed && len(previous) == 0 {
		return nil, nil
	}

	start := f.possibleSuffixStart()
	f.held = bytes.Clone(f.held[start:]) // do not keep the whole chunk in memory
	if start <= len(previous) {
		return previous[:start], nil
	}
	return previous, chunk[:start-len(previous)]
}

// possibleSuffixStart returns the first position in the held bytes at which the suffix
// could begin, or their length if there is none.
func (f *trailerFilter) possibleSuffixStart() int {
	start := f.indexMark(f.held, runner.MayEnd)

	// The bytes may also end in the middle of a mark, whose only NUL is its first byte.
	if i := bytes.LastIndexByte(f.held, 0); i >= 0 && bytes.HasPrefix(f.mark, f.held[i:]) {
		start = min(start, i)
	}
	return start
}

// indexMark returns the position of the first mark in text for which accept is true of
// the text after it, or len(text) if there is none.
func (f *trailerFilter) indexMark(text []byte, accept func(rest []byte) bool) int {
	rest := text
	for {
		_, after, found := bytes.Cut(rest, f.mark)
		if !found {
			return len(text)
		}
		if accept(after) {
			return len(text) - len(after) - len(f.mark)
		}
		rest = after
	}
}

// trailer returns the trailer with which the stream currently ends, or nil, and the held
// bytes before it. The command may have forged that trailer: see Trailer.IsAuthentic.
func (f *trailerFilter) trailer() (before []byte, _ *runner.Trailer) {
	i := bytes.LastIndex(f.held, f.mark)
	if i < 0 {
		return f.held, nil
	}

	trailer, ok := runner.ParseTrailer(f.held[i+len(f.mark):])
	if !ok {
		return f.held, nil
	}
	return f.held[:i], &trailer
}

// flush ends the stream, and returns the held bytes without the trailer. They are split
// into output and standard error, whether or not this call has asked for that: an earlier
// call with the same ID may have. Without a trailer, both may be incomplete.
//
// separateStderr says where the runner's reason for not starting the command belongs.
func (f *trailerFilter) flush(separateStderr bool) (output, stderr []byte) {
	text, trailer := f.trailer()
	f.held = nil // on every path, because closeStreams flushes the stream once more

	if f.mark == nil {
		return text, nil
	}
	if trailer != nil && trailer.StartFailed && separateStderr {
		return nil, text
	}

	// Standard error has a header with its length, which must reach exactly to the
	// trailer. If the stream broke off before the trailer, any header will do.
	start := f.indexMark(text, func(rest []byte) bool {
		body, length := runner.ParseStderr(rest)
		return length == len(body) || (length >= 0 && trailer == nil)
	})
	if start == len(text) {
		return text, nil
	}

	stderr, _ = runner.ParseStderr(text[start+len(f.mark):])
	return text[:start], stderr
}
