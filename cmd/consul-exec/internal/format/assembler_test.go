package format

import (
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

func TestAssemblerReturnsAllOutputInCompleteUnits(t *testing.T) {
	tests := []struct {
		name   string
		output string
	}{
		{name: "characters of all lengths", output: "ä€😀\n\nx\n"},
		{name: "no final newline", output: "no end ä"},
		{name: "invalid UTF-8", output: "\xff\xe2\x82"},
		{name: "very long line", output: strings.Repeat("ä", maxHeldBytes) + "\nx\n"},
	}
	for _, test := range tests {
		t.Run(test.name+", by character", func(t *testing.T) {
			assemble(t, &cmdline.Config{}, test.output)
		})
		t.Run(test.name+", by line", func(t *testing.T) {
			for _, part := range assemble(t, &cmdline.Config{Lines: true}, test.output) {
				if !strings.HasSuffix(part, "\n") && len(part) < maxHeldBytes-utf8.UTFMax {
					t.Errorf("Add returned %.20q, want whole lines", part)
				}
			}
		})
	}
}

// assemble passes output through an Assembler in small chunks, and returns what Add has
// returned. It checks that no character is split, and that nothing is lost.
func assemble(t *testing.T, cfg *cmdline.Config, output string) []string {
	t.Helper()

	assembler := NewAssembler(cfg, &screen.Screen{})
	var parts []string
	for chunk := range slices.Chunk([]byte(output), 1+len(output)/100) {
		part := assembler.Add("a", chunk)
		if partialRuneLength(part) > 0 {
			t.Errorf("Add returned %.20q, want whole characters", part)
		}
		if len(part) > 0 {
			parts = append(parts, string(part))
		}
	}

	if got := strings.Join(parts, "") + string(assembler.Flush("a")); got != output {
		t.Errorf("all parts together = %.20q, want %.20q", got, output)
	}
	if len(assembler.held) > 0 {
		t.Errorf("held after Flush: %q, want nothing", assembler.held)
	}
	return parts
}

func TestAssemblerForATerminalAtItsLimit(t *testing.T) {
	terminal := &screen.Screen{StdoutIsTerminal: true}
	assembler := NewAssembler(&cmdline.Config{Format: cmdline.FormatText}, terminal)

	if got := assembler.Add("bar", []byte(strings.Repeat("\r1%", maxHeldBytes)+"\r2%")); len(got) > 0 {
		t.Errorf("Add returned %.20q of a progress bar, want nothing", got)
	}
	if got := assembler.Held("bar"); got != "2%" {
		t.Errorf("Held returned %.20q of a progress bar, want its last version", got)
	}

	assembler.Add("long", []byte(strings.Repeat("x", maxHeldBytes)+"\x1b[3"))
	if got := assembler.Held("long"); got != "\x1b[3" {
		t.Errorf("Held returned %.20q of a long line, want the start of its colour", got)
	}
}
