package nodes

import (
	"bytes"
	"slices"

	"github.com/consulexec/consulexec/internal/runner"
)

// A trailerFilter separates a command's output from the suffix that the runner appends to it. The
// suffix consists of standard error, if that is sent separately, and then the trailer, which says
// how the command ended. Both parts begin with the mark (Config.Mark).
//
// The command can print the mark too. So the filter holds back any bytes that could be the
// beginning of the suffix, until later bytes show that they are ordinary output, or the job ends.
//
// The zero value passes everything through.
type trailerFilter struct {
	mark []byte // see Config.Mark
	held []byte // the last bytes of the stream, if they may belong to the suffix

	// stderrHead is nil until discardRestOfStderr is called, and then holds the standard error that
	// had arrived. From then on, held is only long enough for the trailer.
	stderrHead []byte
}

// add consumes the stream's next chunk, and returns the bytes that are now certain to be
// output. released contains bytes that were held back before, and output contains bytes of
// chunk. Either may be empty.
func (f *trailerFilter) add(chunk []byte) (released, output []byte) {
	if f.mark == nil || len(chunk) == 0 {
		return nil, chunk
	}

	// append copies, which matters because the receiver of the output may modify chunk.
	numHeld := len(f.held)
	f.held = append(f.held, chunk...)
	if f.isDiscarding() {
		f.keepOnlyLastFrame()
		return nil, nil
	}

	// If the command could not start, the text before the trailer is the runner's explanation. Hold
	// that text back, because flush may have to return it as standard error.
	if numHeld == 0 {
		if _, trailer := f.trailer(); trailer != nil && trailer.StartFailed {
			return nil, nil
		}
	}

	start := f.possibleSuffixStart()
	released = slices.Clip(f.held[:min(start, numHeld)])
	output = chunk[:max(0, start-numHeld)]

	// Copy what remains if it is the smaller part, so that the rest does not stay in memory. Copying
	// it for every chunk would take quadratic time while a long standard error arrives.
	f.held = f.held[start:]
	if len(f.held) <= start {
		f.held = bytes.Clone(f.held)
	}
	return released, output
}

// announcedStderr returns the bytes that follow the header of standard error, and the length that
// the header announces. The length is negative unless the held bytes begin with such a header.
func (f *trailerFilter) announcedStderr() (rest []byte, length int) {
	frame, hasMark := bytes.CutPrefix(f.held, f.mark)
	if !hasMark {
		return nil, -1
	}
	return runner.ParseStderr(frame)
}

// heldStderr returns the part of standard error that the filter holds.
func (f *trailerFilter) heldStderr() []byte {
	if f.isDiscarding() {
		return f.stderrHead
	}
	rest, length := f.announcedStderr()
	return rest[:min(len(rest), max(0, length))]
}

// isReceivingStderr reports whether the filter holds a part of standard error, and wants the rest.
func (f *trailerFilter) isReceivingStderr() bool {
	rest, length := f.announcedStderr()
	return !f.isDiscarding() && len(rest) < length
}

// discardRestOfStderr makes the filter discard everything from here to the trailer, if it is receiving
// standard error. If the command has forged the header, that discards output, but the length in the
// trailer then reveals the loss.
func (f *trailerFilter) discardRestOfStderr() {
	if f.isReceivingStderr() {
		f.stderrHead = bytes.Clone(f.heldStderr())
		f.keepOnlyLastFrame()
	}
}

// isDiscarding reports whether discardRestOfStderr has taken effect.
func (f *trailerFilter) isDiscarding() bool {
	return f.stderrHead != nil
}

func (f *trailerFilter) keepOnlyLastFrame() {
	f.held = bytes.Clone(f.held[max(0, len(f.held)-runner.MaxFrameLen):])
}

// possibleSuffixStart returns the first position in f.held at which the suffix could begin, or
// len(f.held) if there is no such position.
func (f *trailerFilter) possibleSuffixStart() int {
	start := f.indexMark(f.held, runner.MayEnd)

	// The held bytes may also end in the middle of a mark. A mark begins with a NUL and contains no
	// other, so a partial mark can only begin at the last NUL.
	end := f.held[max(0, len(f.held)-len(f.mark)):]
	if i := bytes.LastIndexByte(end, 0); i >= 0 && bytes.HasPrefix(f.mark, end[i:]) {
		start = min(start, len(f.held)-len(end)+i)
	}
	return start
}

// indexMark returns the position of the first mark in text that satisfies accept, or len(text) if
// no mark does. accept is called with the text that follows the mark.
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

// trailer returns the trailer with which the stream currently ends, and the held bytes before it.
// If the stream does not end with a trailer, the result is all held bytes and nil. The command may
// have forged the trailer: see [runner.Trailer.IsAuthentic].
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

// flush ends the stream, and returns the held bytes without the trailer, split into output and
// standard error. It splits them even if this call did not ask for a separate standard error,
// because an earlier call with the same ID may have asked. If the stream has no trailer, both parts
// may be incomplete.
//
// If the runner could not start the command, flush returns the runner's explanation as stderr if
// separateStderr is true, and as output otherwise.
func (f *trailerFilter) flush(separateStderr bool) (output, stderr []byte) {
	text, trailer := f.trailer()
	stderrHead := f.stderrHead
	*f = trailerFilter{mark: f.mark} // on every path, because closeStreams flushes the stream once more

	if stderrHead != nil {
		return nil, stderrHead
	}
	if f.mark == nil {
		return text, nil
	}
	if trailer != nil && trailer.StartFailed && separateStderr {
		return nil, text
	}

	// Standard error begins with a header that states its length. Accept a header only if that length
	// reaches exactly to the trailer. If the stream broke off before the trailer, accept any header.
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
