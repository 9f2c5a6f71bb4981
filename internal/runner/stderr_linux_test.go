package runner

import (
	"fmt"
	"strings"
	"testing"
)

// TestStderr has standard error apart from the output. It may be anything, and a question gets
// it again.
func TestStderr(t *testing.T) {
	numbers := func(from, to int) string {
		var text strings.Builder
		for n := from; n <= to; n++ {
			fmt.Fprintf(&text, "%07d\n", n)
		}
		return text.String()
	}
	seq := look("seq") + " -f %07.0f "
	note := string(Trailer{Status: 9, Length: 99}.Text("ID"))
	for _, test := range []struct {
		name, command  string
		output, errors string
		status         int
	}{
		{"no errors", "echo {}", "{}\n", "", 0},
		{"both", "echo 1; echo 2 >&2; echo 3; echo 4 >&2; exit 3", "1\n3\n", "2\n4\n", 3},
		{"a note and NULs", `printf '\000%s%b' x '` + strings.ReplaceAll(note, "\x00", `\0000`) + `\0000' >&2; echo {}`, "{}\n", "\x00x" + note + "\x00", 0},
		{"half of what is kept", seq + "4096 >&2", "", numbers(1, 4096), 0},
		{"all that is kept", seq + "8192 >&2", "", numbers(1, 8192), 0},
		{"more", seq + "25000 >&2; echo {}", "{}\n", numbers(1, 4096) + "\n... omitting 134464 bytes ...\n" + numbers(20905, 25000), 0},
		{"a child outlives the command", "(sleep 0.5; echo late; echo later >&2) & echo early; exit 4", "early\nlate\n", "later\n", 4},
		{"a child has only stderr", "(sleep 0.5; echo late >&2) >/dev/null & echo early", "early\n", "late\n", 0},
		{"a closed one", "exec 2>&-; echo {}; exit 5", "{}\n", "", 5},
		{"killed", "echo {}; echo no >&2; kill -9 $$", "{}\n", "no\n", 137},
	} {
		t.Run(test.name, func(t *testing.T) {
			eachShell(t, func(t *testing.T, sh shell) {
				a, id := newAgent(t, sh, "SHELL=/bin/sh"), runID()
				s := a.start(kept(Spec{Command: strings.ReplaceAll(test.command, "ID", id), Stderr: true}).Job(id, "start"))
				want := strings.ReplaceAll(test.errors, "ID", id)
				for _, r := range []result{s.wait(), s.tell(0).wait()} {
					if r.output != test.output || r.errors != want || !r.noted || r.note.Status != test.status {
						t.Errorf("output %.200q, %d bytes of errors %.200q, note %+v", r.output, len(r.errors), r.errors, r.note)
					}
				}
				a.nothingLeft()
			})
		})
	}
}

// TestStderrNoise has utilities that print warnings, or speak a language in which dd's report does
// not begin with a number. The end of long errors is kept.
func TestStderrNoise(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		for _, env := range []string{"LD_PRELOAD=/no/such.so", "LANGUAGE=zh_CN"} {
			r := newAgent(t, sh, "LANG=C.UTF-8", env).run(Spec{Command: "seq 15000 >&2", Stderr: true}).wait()
			if !strings.HasSuffix(r.errors, "\n15000\n") || r.note.OutputLost {
				t.Errorf("%s: %d bytes of errors, note %+v", env, len(r.errors), r.note)
			}
		}
	})
}

// TestStderrFullDisk has no room for errors. The command does not notice, and the note says that
// something is lost.
func TestStderrFullDisk(t *testing.T) {
	eachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, "SHELL=/bin/sh")
		a.mount(a.tmp, "size=16k")
		r := a.run(Spec{Command: look("seq") + " 20000 >&2; echo $?", Stderr: true}).wait()
		if r.output != "0\n" || len(r.errors) > 16<<10 || !r.note.OutputLost || r.note.Status != 0 {
			t.Errorf("output %q, %d bytes of errors, note %+v", r.output, len(r.errors), r.note)
		}
	})
}
