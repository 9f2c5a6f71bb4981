package nodes

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/runner"
)

// filterInChunks passes text through a trailerFilter. chunkSize returns the size of the
// next chunk, given how many bytes are left.
func filterInChunks(text string, chunkSize func(left int) int) (output, stderr string, _ *runner.Trailer) {
	f := trailerFilter{mark: runner.Mark(runID)}
	for text != "" {
		chunk := []byte(text[:chunkSize(len(text))])
		text = text[len(chunk):]

		released, fresh := f.add(chunk)
		output += string(released) + string(fresh)
		clear(chunk) // the receiver of the output may modify it
	}

	_, trailer := f.trailer()
	held, heldStderr := f.flush(true)
	return output + string(held), string(heldStderr), trailer
}

func TestTrailerFilterDoesNotDependOnChunking(t *testing.T) {
	status := runner.Trailer{Status: 3, Length: 9}
	trailer := trailerText(status)
	mark := string(runner.Mark(runID))

	// framed returns standard error as the runner prints it.
	framed := func(stderr string) string {
		return fmt.Sprintf("%sstderr %d\x00%s", mark, len(stderr), stderr)
	}
	long := []byte(strings.Repeat("0123456789\x00", 400_000))
	longestStderr, _ := runner.ShortenStderr(long, runner.ActionStart)

	// The job prints output, then stderr if it is set, and then the trailer.
	tests := []struct {
		name           string
		output         string
		stderr         string
		hasEmptyStderr bool
		hasNoTrailer   bool
		brokenSuffix   string // follows the output in place of stderr and the trailer
	}{
		{name: "nothing", hasNoTrailer: true},
		{name: "only output", output: "up\n", hasNoTrailer: true},
		{name: "only a trailer"},
		{name: "output and a trailer", output: "up\n"},
		{name: "output is a NUL", output: "\x00"},
		{name: "output is a mark", output: mark},
		{name: "output is a trailer", output: trailer},
		{name: "output follows a trailer", output: trailer + "x", hasNoTrailer: true},
		{name: "incomplete trailer", output: trailer[:len(trailer)-1], hasNoTrailer: true},
		{name: "output ends with a mark", output: "a" + mark, hasNoTrailer: true},
		{name: "invalid trailer", output: mark + "x\x00", hasNoTrailer: true},
		{name: "overlong trailer", output: mark + strings.Repeat("x", 200), hasNoTrailer: true},
		{name: "output has parts of marks", output: "\x00con\x00consul"},
		{name: "empty stderr", hasEmptyStderr: true},
		{name: "stderr has a NUL", output: "up\n", stderr: "no\x00\n"},
		{name: "stderr is a trailer", output: "up", stderr: trailer},
		{name: "stderr ends with part of a mark", output: "up", stderr: trailer + trailer[:5]},
		{name: "stderr is a whole suffix", stderr: framed("a") + trailer},
		{name: "output is framed like stderr", output: framed("a"), stderr: "b"},
		{name: "output follows a frame", output: framed("a") + "b"},
		{name: "output is the header of a frame", output: mark + "stderr 99\x00"},
		{name: "output is the header of a huge frame", output: mark + "stderr 99999999\x00"},
		{name: "longest stderr", output: "up", stderr: string(longestStderr)},
		{
			name:         "the job breaks off in stderr",
			output:       "up",
			brokenSuffix: framed("half of the errors")[:25],
			hasNoTrailer: true,
		},
		{
			name:         "the job breaks off in the trailer",
			output:       "up",
			brokenSuffix: framed("the errors") + trailer[:len(trailer)/2],
			hasNoTrailer: true,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			text := test.output + test.brokenSuffix
			if test.stderr != "" || test.hasEmptyStderr {
				text += framed(test.stderr)
			}
			if !test.hasNoTrailer {
				text += trailer
			}

			rng := rand.New(rand.NewPCG(1, 2))
			for try := range 50 {
				output, stderr, got := filterInChunks(text, func(left int) int {
					if try == 0 {
						return left
					}
					return 1 + rng.IntN(left)
				})

				if output != test.output {
					t.Fatalf("try %d: output = %.200q, want %.200q", try, output, test.output)
				}
				found := got != nil && *got == status
				if found == test.hasNoTrailer {
					t.Fatalf("try %d: trailer = %+v, want one: %v", try, got, !test.hasNoTrailer)
				}
				if found && stderr != test.stderr {
					t.Fatalf("try %d: stderr = %.200q, want %.200q", try, stderr, test.stderr)
				}
			}
		})
	}
}

// Whatever a command prints, and wherever its agent cuts that into chunks, the filter returns the
// command's output, its standard error and the runner's trailer.
func FuzzTrailerFilterReturnsWhatTheCommandPrinted(f *testing.F) {
	status := runner.Trailer{Status: 3, Length: 9}
	mark := string(runner.Mark(runID))

	texts := []string{
		"",
		"up\n",
		"\x00" + mark[:5],
		mark + mark,
		trailerText(runner.Trailer{}),
		"no" + trailerText(runner.Trailer{StartFailed: true}),
		string(runner.StderrFrame(runID, []byte("a"))),
		mark + "stderr 99\x00",
	}
	for _, output := range texts {
		for _, stderr := range texts {
			f.Add(output, stderr, []byte{0})
			f.Add(output, stderr, []byte{byte(len(output) - 1), 6})
		}
	}

	f.Fuzz(func(t *testing.T, output, stderr string, sizes []byte) {
		if len(stderr) > runner.MaxStderr {
			return // the runner would shorten it
		}

		text := output
		if stderr != "" {
			text += string(runner.StderrFrame(runID, []byte(stderr)))
		}

		// A command can pass off the end of its own output as standard error, with a frame whose length
		// reaches exactly to the trailer. The runner would print the same bytes for that.
		for i := range len(output) {
			frame, hasMark := strings.CutPrefix(text[i:], mark)
			if !hasMark {
				continue
			}
			if body, length := runner.ParseStderr([]byte(frame)); length == len(body) {
				return
			}
		}
		text += trailerText(status)

		gotOutput, gotStderr, got := filterInChunks(text, cycleThrough(sizes))
		if gotOutput != output || gotStderr != stderr {
			t.Errorf("got the output %q and stderr %q, want %q and %q", gotOutput, gotStderr, output, stderr)
		}
		if got == nil || *got != status {
			t.Errorf("trailer = %+v, want %+v", got, status)
		}
	})
}

// cycleThrough returns a chunkSize for filterInChunks. Each chunk has one byte more than the next of the
// sizes. Without sizes, there is a single chunk.
func cycleThrough(sizes []byte) func(left int) int {
	numChunks := 0
	return func(left int) int {
		if len(sizes) == 0 {
			return left
		}
		size := 1 + int(sizes[numChunks%len(sizes)])
		numChunks++
		return min(size, left)
	}
}
