package main

import (
	"context"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
)

func TestIgnoredInputIsRefusedAndNotConsumed(t *testing.T) {
	t.Parallel()

	const advice = "nothing ran: …</dev/null…-stdin-file=-…\n"
	refused := outcome{status: 255, stderr: advice}
	ran := outcome{stdout: fixture.AnyText}
	refusedInText := outcome{status: 1, stderr: advice}

	tests := []struct {
		name     string
		format   string
		input    string
		isFile   bool // otherwise a pipe
		keepOpen bool
		want     outcome
	}{
		{name: "raw, data", format: "raw", input: "new\n", want: refused},
		{name: "raw, file", format: "raw", input: "new\n", isFile: true, want: refused},
		{name: "raw, open pipe", format: "raw", keepOpen: true, want: refused},
		{name: "raw, closed pipe", format: "raw", want: ran},
		{name: "raw, empty file", format: "raw", isFile: true, want: ran},
		{name: "text, data", format: "text", input: "new\n", want: refusedInText},
		{name: "json, file", format: "json", input: "new\n", isFile: true, want: refusedInText},
		{name: "json, open pipe", format: "json", keepOpen: true, want: ran},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			input, writer, err := os.Pipe()
			if err != nil {
				t.Fatal(err)
			}
			defer input.Close()
			writer.WriteString(test.input)
			if !test.keepOpen {
				writer.Close()
			}
			if test.isFile {
				input, err = os.Open(fixture.TempFile(t, test.input))
				if err != nil {
					t.Fatal(err)
				}
				defer input.Close()
			}

			cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))
			cmd := newCommand(t, cluster.URL, "-format="+test.format, "x")
			cmd.Stdin = input
			detachFromTerminal(cmd)
			checkOutcome(t, cmd, test.want)

			wantRun := test.want.status == 0
			if hasRun := cluster.Executions("a") > 0; hasRun != wantRun {
				t.Errorf("the command has run: %v, want %v", hasRun, wantRun)
			}
			writer.Close()
			if rest, err := io.ReadAll(input); err != nil || string(rest) != test.input {
				t.Errorf("unread input: %q, %v; want %q", rest, err, test.input)
			}
		})
	}
}

func TestLateInputIsReportedWithoutATerminal(t *testing.T) {
	t.Parallel()

	for _, flags := range []string{"-format=text", "-format=json", "-id=a -only-new"} {
		input, writer, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		defer input.Close()
		defer writer.Close()

		writeInput := func(context.Context, *exectest.Job) int {
			writer.WriteString("new\n")
			return 0
		}
		cluster := exectest.NewServer(exectest.Node("a", exectest.Run(writeInput)))
		defer cluster.Close()

		cmd := newCommand(t, cluster.URL, append(strings.Fields(flags), "x")...)
		cmd.Stdin = input
		detachFromTerminal(cmd)
		want := outcome{status: 3, stdout: fixture.AnyText, stderr: "standard input got data…\n"}
		if flags == "-format=json" {
			want.stdout = `……{"type":"summary",…"status":3,"error":"standard input got data…` + "\n"
		}
		checkOutcome(t, cmd, want)
	}
}
