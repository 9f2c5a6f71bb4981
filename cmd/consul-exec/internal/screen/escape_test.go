package screen

import (
	"encoding/json"
	"strings"
	"testing"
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
