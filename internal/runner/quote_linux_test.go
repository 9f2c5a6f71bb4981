package runner

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// wordsWithPartialCharacters returns all short combinations of the bytes that begin a character in
// some encoding, and of those that it could swallow.
func wordsWithPartialCharacters() []string {
	parts := []string{"", "\x81", "\x8e", "\xa1", "中", "玡", "1", "'", `"`, `\`, "$0", "\n"}

	var words []string
	for _, first := range parts {
		for _, second := range parts {
			for _, third := range parts {
				words = append(words, first+second+third)
			}
		}
	}
	return words
}

// useEncoding gives the agent a locale with this encoding.
func (a *agent) useEncoding(encoding string) {
	a.t.Helper()
	locale := filepath.Join(a.root, "xx_XX."+encoding)

	// A warning makes localedef fail too.
	output, err := exec.Command("localedef", "-f", encoding, "-i", "C", locale).CombinedOutput()
	if !exists(locale, "LC_CTYPE") {
		testenv.Unavailable(a.t, "localedef cannot build the locale: %v: %s", err, output)
	}
	a.setenv("LOCPATH", a.root)
	a.setenv("LANG", filepath.Base(locale))
}

func TestValuesAreDataInEveryLocale(t *testing.T) {
	t.Parallel()

	attacks := []string{"it's 中$(: >ran)", "it's 中`: >ran`", "中1';: >ran;'", "a玡';: >ran;'"}
	attack := strings.Join(attacks, " ")
	args := slices.Concat(attacks, wordsWithPartialCharacters())
	printedArgs := strings.Join(args, "|") + "|"

	for _, encoding := range []string{"GBK", "GB18030", "BIG5", "SHIFT_JIS", "EUC-TW"} {
		t.Run(encoding, func(t *testing.T) {
			if encoding != "GBK" {
				testenv.RequireLong(t) // a locale takes seconds to build
			}
			t.Parallel()
			bash := requireShell(t, "bash")
			a := newAgent(t, bash)
			a.useEncoding(encoding)
			a.wrapUtility("logger", `printf %s "$6" >logging; mv logging logged; exit`)

			quoted := a.start(Job{Args: []string{bash.path, "-c", `printf '%s|'` + quoteAll(args)}})
			if got := quoted.wait().output; got != printedArgs {
				t.Errorf("bash reads them as %s, want %s", abbreviate(got), abbreviate(printedArgs))
			}

			job := a.startCommand(Spec{
				Command: `printf '%s|' "$A" "$@"`,
				Args:    args,
				Env:     map[string]string{"A": attack},
				Reason:  attack,
			})
			job.checkExit(0, attack+"|"+printedArgs)

			a.awaitFile("logged")
			if got, err := os.ReadFile(filepath.Join(a.dir, "logged")); string(got) != attack {
				t.Errorf("the system log has %q (%v), want %q", got, err, attack)
			}
			a.checkHasNotRun()
			a.checkNothingIsLeft()
		})
	}
}

func TestQuotedWordsSurviveJSONDecodingAndEveryShell(t *testing.T) {
	words := wordsWithPartialCharacters()
	for _, word := range words {
		quoted := quote(word)
		if got, rest := unquote(quoted); got != word || rest != "" {
			t.Errorf("unquote(%q) = %q, %q, want %q", quoted, got, rest, word)
		}
		if utf8.ValidString(word) && !utf8.ValidString(quoted) {
			t.Errorf("quote(%q) = %q, want valid UTF-8", word, quoted)
		}
	}

	forEachShell(t, func(t *testing.T, sh shell) {
		job := newAgent(t, sh).startCommand(Spec{Command: `printf '%s|' "$@"`, Args: words})
		job.checkExit(0, strings.Join(words, "|")+"|")
	})
}
