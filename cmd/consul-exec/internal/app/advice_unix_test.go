//go:build unix

package app

import (
	"os"
	"os/exec"
	"strings"
	"testing"
	"unicode"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// userShells are the command lines of shells into which people paste advice. They read no profile.
var userShells = [][]string{
	{"sh"},
	{"bash", "-o", "history", "-o", "histexpand"},
	{"zsh", "-f"},
	{"fish", "--no-config"},
	{"tcsh", "-f"},
}

func TestPastedAdviceHasTheSameIDInEveryShell(t *testing.T) {
	ids := []string{`a\';touch ran;#`, `a\\';touch ran;#`, "!#;touch ran;#", "a != b", "(touch ran)"}
	chars := strings.Split(`\'"!={$ a`, "")
	for _, first := range chars {
		for _, second := range chars {
			for _, third := range chars {
				ids = append(ids, first+second+third)
			}
		}
	}
	ids = append(ids, `\ü'`)

	var words []string
	for _, id := range ids {
		words = append(words, idFlag("-stop", id))
	}

	forEachUserShell(t, func(t *testing.T, shell []string) {
		lines := strings.Split(paste(t, shell, words...), "\n")

		for i, id := range ids {
			if want := "-stop=" + id; lines[i] != want {
				t.Fatalf("the shell reads %s as %q, want %q", words[i], lines[i], want)
			}
		}
	})
}

// Not every shell can read such an ID, but none may execute it.
func TestPastedAdviceWithAControlCharacterRunsNothing(t *testing.T) {
	ids := []string{"\x1b\\';touch ran;#", "\n(:>ran)", "\x1b!#;:>ran;#", "\\\x7f';touch ran;#", "\t"}

	forEachUserShell(t, func(t *testing.T, shell []string) {
		for _, id := range ids {
			word := idFlag("-stop", id)
			if strings.ContainsFunc(word, unicode.IsControl) {
				t.Errorf("got %q, want nothing that a terminal takes for a key", word)
			}
			paste(t, shell, word)
		}
	})
}

func TestPastedAdviceRunsNothingIfAnInvisibleCharacterIsNotCopied(t *testing.T) {
	const zeroWidthSpace = "\u200b"
	word := idFlag("-stop", `\`+zeroWidthSpace+`';touch ran;#`)

	forEachUserShell(t, func(t *testing.T, shell []string) {
		paste(t, shell, strings.ReplaceAll(word, zeroWidthSpace, ""))
	})
}

func forEachUserShell(t *testing.T, test func(t *testing.T, shell []string)) {
	for _, shell := range userShells {
		t.Run(shell[0], func(t *testing.T) {
			testenv.RequireProgram(t, shell[0])
			test(t, shell)
		})
	}
}

// paste has a shell print each word on a line, and returns its output. The test fails if that creates a file.
func paste(t *testing.T, shell []string, words ...string) string {
	t.Helper()

	cmd := exec.CommandContext(t.Context(), shell[0], shell[1:]...)
	cmd.Dir = t.TempDir()
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + t.TempDir()}

	var script strings.Builder
	for _, word := range words {
		script.WriteString(`printf '%s\n' ` + word + "\n")
	}
	cmd.Stdin = strings.NewReader(script.String())

	output, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil { // a syntax error shows in the output
		t.Fatal(err)
	}
	if files, _ := os.ReadDir(cmd.Dir); len(files) > 0 {
		t.Errorf("the shell has executed a part of %.200q", &script)
	}
	return string(output)
}
