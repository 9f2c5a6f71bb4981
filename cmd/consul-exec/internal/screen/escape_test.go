package screen

import (
	"bytes"
	"encoding/json"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"
)

func TestEscapeReplacesOnlyWhatControlsATerminal(t *testing.T) {
	tests := []struct {
		name string
		text string
		want string
	}{
		{name: "empty", text: "", want: ""},
		{name: "tab and newline", text: "a\tb\n", want: "a\tb\\n"},
		{name: "letters and emoji", text: "grün 😀 👩\u200d🔧", want: "grün 😀 👩\u200d🔧"},
		{name: "carriage returns", text: "1%\r2%\r\n", want: `1%\r2%\r\n`},
		{name: "ASCII controls", text: "\x00\a\b\v\f\x1b[31m\x7f", want: `\x00\a\b\v\f\x1b[31m` + "\x7f"},
		{name: "Unicode controls", text: "\u0085\u009b\u200e\u202e;", want: `\u0085\u009b\u200e\u202e;`},
		{name: "invalid UTF-8", text: "ä\x9b\xe2\x82", want: `ä\x9b\xe2\x82`},
		{name: "replacement character", text: "\ufffd", want: "\ufffd"},
		{name: "line separators", text: "a\u2028b\u2029", want: `a\u2028b\u2029`},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got := Escape(test.text); got != test.want {
				t.Errorf("Escape(%q) = %q, want %q", test.text, got, test.want)
			}
		})
	}
}

func TestEscapeKeepsTheMeaningOfJSON(t *testing.T) {
	var want strings.Builder
	for r := range rune(0x2100) { // includes all characters that Escape replaces
		want.WriteRune(r)
	}
	encoded, err := json.Marshal(want.String())
	if err != nil {
		t.Fatal(err)
	}

	var got string
	err = json.Unmarshal([]byte(Escape(string(encoded))), &got)
	if err != nil || got != want.String() {
		t.Errorf("the escaped JSON decodes to %q, %v; want the original text", got, err)
	}
}

// Whatever a node prints, the escaped text is valid UTF-8 that cannot control a terminal. Text that is
// safe already stays as it is, and valid JSON keeps its meaning.
func FuzzEscapeLeavesNoControlCharacter(f *testing.F) {
	seeds := []string{
		"",
		"grün 😀\t\\\"'",
		"\x1b]0;title\a\x1b[2J\r\n",
		"\u0085\u009b\u061c\u200f\u2028\u202e\u2066",
		"\xc2\x1b\x9b\xe2\x80\xed\xa0\x80",
		`{"a":"\\` + "\u009b\x7f\u202e" + `"}`,
	}
	for _, seed := range seeds {
		f.Add(seed)
	}

	// The characters are spelled out, so that the test does not share a mistake with isControl.
	const (
		controls   = `\x00-\x08\x0a-\x1f\x{80}-\x{9f}`
		separators = `\x{2028}\x{2029}`
		directions = `\x{61c}\x{200e}\x{200f}\x{202a}-\x{202e}\x{2066}-\x{2069}`
	)
	unsafePattern := regexp.MustCompile("[" + controls + separators + directions + "]")
	isSafe := func(text string) bool {
		return utf8.ValidString(text) && !unsafePattern.MatchString(text)
	}

	f.Fuzz(func(t *testing.T, text string) {
		escaped := Escape(text)
		if !isSafe(escaped) {
			t.Errorf("Escape(%q) = %q, want valid UTF-8 without control characters", text, escaped)
		}
		if isSafe(text) && escaped != text {
			t.Errorf("Escape(%q) = %q, want it unchanged", text, escaped)
		}
		if word := Word(text); !isSafe(word) || strings.ContainsFunc(word, unicode.IsSpace) {
			t.Errorf("Word(%q) = %q, want neither control characters nor white space", text, word)
		}

		// Encoders write valid UTF-8, and the program's JSON is on one line.
		var compact bytes.Buffer
		if !utf8.ValidString(text) || json.Compact(&compact, []byte(text)) != nil {
			return
		}
		var got, want any
		if json.Unmarshal(compact.Bytes(), &want) != nil {
			return // a number is too large
		}
		err := json.Unmarshal([]byte(Escape(compact.String())), &got)
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("the escaped JSON decodes to %#v, %v; want %#v", got, err, want)
		}
	})
}
