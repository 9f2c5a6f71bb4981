package nodes

import (
	"bytes"
	"slices"

	"github.com/consulexec/consulexec/internal/runner"
)

// A trailerFilter removes what the runner adds to the end of what a job prints: errors if they
// come apart, and the note. Output that could be the beginning of that ending is held back
// until more comes or the job ends. The zero noteFilter removes nothing.
type trailerFilter struct {
	mark []byte // how a note begins, or nil
	held []byte // the last bytes of the output, if they may belong to the ending
}

// add takes the next chunk. It returns held output that was not part of an ending after
// all, and then the output in chunk. Each may be empty.
func (f *trailerFilter) add(chunk []byte) (before, output []byte) {
	if f.mark == nil || len(chunk) == 0 {
		return nil, chunk
	}
	held := f.held
	f.held = slices.Concat(held, chunk) // a copy, as the receiver of the output may change chunk
	if _, note := f.note(); note != nil && note.StartFailed && len(held) == 0 {
		return nil, nil // the runner says why, which may belong to the errors
	}
	from := f.find(f.held, runner.MayEnd)
	if i := bytes.LastIndexByte(f.held, 0); i >= 0 && bytes.HasPrefix(f.mark, f.held[i:]) {
		from = min(from, i)
	}
	if f.held = f.held[from:]; from <= len(held) {
		return held[:from], nil
	}
	return held, chunk[:from-len(held)]
}

// find returns the position of the first mark whose rest of the text fits, or else the
// text's length.
func (f *trailerFilter) find(text []byte, fits func(rest []byte) bool) int {
	for rest, found := text, true; found; {
		if _, rest, found = bytes.Cut(rest, f.mark); found && fits(rest) {
			return len(text) - len(rest) - len(f.mark)
		}
	}
	return len(text)
}

// note returns the note that has come last, or nil if anything has come since, and what
// is held before it. The command may have printed it.
func (f *trailerFilter) note() (before []byte, _ *runner.Trailer) {
	if i := bytes.LastIndex(f.held, f.mark); i >= 0 {
		if note, ok := runner.ParseTrailer(f.held[i+len(f.mark):]); ok {
			return f.held[:i], &note
		}
	}
	return f.held, nil
}

// end ends the output. It returns what was held before the note: output, and errors if
// they come apart. Without a note, these may be incomplete.
func (f *trailerFilter) end(apart bool) (output, errors []byte) {
	text, note := f.note()
	if f.held = nil; !apart {
		return text, nil
	} else if note != nil && note.StartFailed {
		return nil, text
	}
	from := f.find(text, func(rest []byte) bool {
		rest, length := runner.ParseStderr(rest)
		return length == len(rest) || length >= 0 && note == nil
	})
	errors, _ = runner.ParseStderr(text[min(from+len(f.mark), len(text)):])
	return text[:from], errors
}
