package format

import (
	"bytes"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// chunkSize is the size of the largest chunk that an agent sends.
const chunkSize = 4096

func newLineAssembler() *Assembler {
	return NewAssembler(&cmdline.Config{Lines: true}, &screen.Screen{})
}

func newTerminalAssembler() *Assembler {
	return NewAssembler(&cmdline.Config{Format: cmdline.FormatText}, &screen.Screen{StdoutIsTerminal: true})
}

// addInChunks passes output to an Assembler in chunks of the given size. It returns the parts that
// Add returned, and the number of warnings.
func addInChunks(assembler *Assembler, node, output string, size int) (parts []string, numWarnings int) {
	for chunk := range slices.Chunk([]byte(output), size) {
		ready, warning := assembler.Add(node, chunk)
		for _, part := range ready {
			parts = append(parts, string(part))
		}
		if warning != nil {
			numWarnings++
		}
	}
	return parts, numWarnings
}

func lengthsOf(parts []string) []int {
	var lengths []int
	for _, part := range parts {
		lengths = append(lengths, len(part))
	}
	return lengths
}

func TestAssemblerReturnsAllOutputInCompleteUnits(t *testing.T) {
	for _, output := range []string{"ä€😀\n\nx\n", "no end ä", "\xff\xe2\x82", "a\r\nb\nc"} {
		for size := 1; size <= len(output); size++ {
			for _, wholeLines := range []bool{false, true} {
				assembler := NewAssembler(&cmdline.Config{Lines: wholeLines}, &screen.Screen{})

				parts, _ := addInChunks(assembler, "a", output, size)

				for _, part := range parts {
					if partialRuneLength([]byte(part)) > 0 || (wholeLines && !strings.HasSuffix(part, "\n")) {
						t.Errorf("Add returned %q, want whole characters, and whole lines: %t",
							part, wholeLines)
					}
				}
				if got := strings.Join(parts, "") + string(assembler.Flush("a")); got != output {
					t.Errorf("all parts together = %q, want %q", got, output)
				}
				if len(assembler.held) > 0 || assembler.heldBytes != 0 {
					t.Errorf("%d bytes are held after Flush, want none", assembler.heldBytes)
				}
			}
		}
	}
}

func TestAssemblerSplitsOnlyLinesBeyondItsLimit(t *testing.T) {
	longest := strings.Repeat("x", maxLineBytes)
	tests := []struct {
		name         string
		output       string
		wantLengths  []int
		wantWarnings int
	}{
		{name: "at the limit", output: longest + "\n", wantLengths: []int{maxLineBytes + 1}},
		{
			name:        "a chunk ends inside the line end",
			output:      longest[:chunkSize-2] + "\n" + longest + "\r\n",
			wantLengths: []int{chunkSize - 1, maxLineBytes + 2},
		},
		{
			name:         "one byte more",
			output:       longest + "x\nnext\n",
			wantLengths:  []int{maxLineBytes, len("x\nnext\n")},
			wantWarnings: 1,
		},
		{
			name:         "a character at the limit",
			output:       longest[2:] + "€" + longest + "\n",
			wantLengths:  []int{maxLineBytes - 2, maxLineBytes, len("xxx\n")},
			wantWarnings: 1,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			parts, numWarnings := addInChunks(newLineAssembler(), "a", test.output, chunkSize)

			if got := lengthsOf(parts); !slices.Equal(got, test.wantLengths) {
				t.Errorf("the parts have the lengths %v, want %v", got, test.wantLengths)
			}
			if strings.Join(parts, "") != test.output {
				t.Error("the parts differ from the output")
			}
			if numWarnings != test.wantWarnings {
				t.Errorf("got %d warnings, want %d", numWarnings, test.wantWarnings)
			}
		})
	}
}

func TestAssemblerBoundsTheLinesOfAllNodes(t *testing.T) {
	// The nodes that use up the total share their memory.
	assembler := newLineAssembler()
	longest := heldOutput{text: make([]byte, maxLineBytes)}
	for i := range maxHeldBytes / maxLineBytes {
		assembler.put(strconv.Itoa(i), longest)
	}
	short := strings.Repeat("x", shortLineBytes) + "\n"
	long := strings.Repeat("ä", shortLineBytes/2+chunkSize/2) + "\n"

	check := func(node, line string, wantLengths []int, wantWarnings int) {
		t.Helper()

		parts, numWarnings := addInChunks(assembler, node, line, chunkSize)
		if got := lengthsOf(parts); !slices.Equal(got, wantLengths) || numWarnings != wantWarnings {
			t.Errorf("%s: got parts of %v bytes and %d warnings, want %v and %d",
				node, got, numWarnings, wantLengths, wantWarnings)
		}
	}
	check("short", short, []int{len(short)}, 0)
	check("long", long, []int{len(long) - len("ä\n"), len("ä\n")}, 1)

	assembler.Flush("0")
	check("long, with room", long, []int{len(long)}, 0)
}

func TestAssemblerDoesNotCopyALongLineForEachChunk(t *testing.T) {
	const maxCopies = 16 // a slice that grows by a quarter each time is copied about five times

	assembler := newTerminalAssembler()
	chunk := bytes.Repeat([]byte("x"), chunkSize)

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range maxLineBytes / chunkSize {
		assembler.Add("a", chunk)
		assembler.Unfinished("a")
	}
	runtime.ReadMemStats(&after)

	if copies := (after.TotalAlloc - before.TotalAlloc) / maxLineBytes; copies > maxCopies {
		t.Errorf("allocated %d times the size of the line, want at most %d", copies, maxCopies)
	}
}

func TestAssemblerDropsOldVersionsOfAProgressBar(t *testing.T) {
	assembler := newTerminalAssembler()
	version := "\r" + strings.Repeat("#", 99)

	parts, _ := addInChunks(assembler, "a", strings.Repeat(version, 10_000)+"\r2%", chunkSize)

	if len(parts) > 0 || assembler.heldBytes > shortLineBytes {
		t.Errorf("got %d parts, and %d bytes are held; want only the last versions to be held",
			len(parts), assembler.heldBytes)
	}
	if got := screen.TrimOverwritten(assembler.Unfinished("a")); got != "2%" {
		t.Errorf("the unfinished line shows %.20q, want the last version", got)
	}
}

func TestAssemblerSplitsNoColorOnATerminal(t *testing.T) {
	assembler := newTerminalAssembler()

	addInChunks(assembler, "a", strings.Repeat("x", maxLineBytes-3)+"\x1b[31mred", chunkSize)

	if got, want := assembler.Unfinished("a"), "\x1b[31mred"; got != want {
		t.Errorf("the unfinished line is %.20q, want %q", got, want)
	}
}
