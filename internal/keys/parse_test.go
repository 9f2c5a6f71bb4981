package keys

import (
	"fmt"
	"math/big"
	"path"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"
)

const testSession = "session"

func TestParseReadsKeysOfProtocol(t *testing.T) {
	output := func(node string, chunk int) Key {
		return Key{Node: node, Kind: Output, Chunk: chunk}
	}

	tests := []struct {
		name string
		key  string
		want Key
	}{
		{name: "job", key: "job", want: Key{Kind: Job}},
		{name: "ack", key: "web-1/ack", want: Key{Node: "web-1", Kind: Ack}},
		{name: "exit", key: "web-1/exit", want: Key{Node: "web-1", Kind: Exit}},
		{name: "first chunk", key: "web-1/out/00000", want: output("web-1", 0)},
		{name: "chunk in hex", key: "web-1/out/0000a", want: output("web-1", 10)},
		{name: "last chunk of five digits", key: "web-1/out/fffff", want: output("web-1", 0xfffff)},
		{name: "chunk of six digits", key: "web-1/out/100000", want: output("web-1", 0x100000)},

		{name: "later job", key: "2/session/job", want: Key{Dispatch: "2", Kind: Job}},
		{name: "later exit", key: "2/session/a/exit", want: Key{Dispatch: "2", Node: "a", Kind: Exit}},

		{name: "node with an escape", key: "web.1%2F/ack", want: Key{Node: "web.1%2F", Kind: Ack}},
		{name: "node with a slash", key: "rack/web-1/ack", want: Key{Node: "rack/web-1", Kind: Ack}},
		{name: "node called job", key: "job/ack", want: Key{Node: "job", Kind: Ack}},
		{name: "node called out", key: "out/ack", want: Key{Node: "out", Kind: Ack}},
		{name: "output of a node called out", key: "out/out/00001", want: output("out", 1)},
		{name: "node called exit", key: "exit/exit", want: Key{Node: "exit", Kind: Exit}},
		{name: "node called ack", key: "ack/ack", want: Key{Node: "ack", Kind: Ack}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got := Parse(test.key, testSession); got != test.want {
				t.Errorf("Parse(%q) = %+v, want %+v", test.key, got, test.want)
			}
		})
	}
}

func TestParseRejectsOtherKeys(t *testing.T) {
	tests := []struct {
		name string
		key  string
	}{
		{name: "empty", key: ""},
		{name: "only a slash", key: "/"},
		{name: "ack without a node", key: "ack"},
		{name: "ack of an empty node", key: "/ack"},
		{name: "exit without a node", key: "exit"},
		{name: "only a node", key: "web-1"},
		{name: "folder of a node", key: "web-1/"},
		{name: "job of a node", key: "web-1/job"},
		{name: "output without a chunk", key: "web-1/out"},
		{name: "folder of output", key: "web-1/out/"},
		{name: "output without a node", key: "out/00000"},
		{name: "output of an empty node", key: "/out/00000"},
		{name: "chunk with too few digits", key: "web-1/out/0000"},
		{name: "chunk with an extra zero", key: "web-1/out/000000"},
		{name: "chunk in upper case", key: "web-1/out/0000A"},
		{name: "chunk that is not hex", key: "web-1/out/0000g"},
		{name: "chunk with a sign", key: "web-1/out/+0001"},
		{name: "chunk beyond 1 TB of output", key: "web-1/out/10000000"},
		{name: "name too long for a transaction", key: strings.Repeat("a", MaxLen) + "/ack"},
		{name: "dispatch too long for a transaction", key: strings.Repeat("2", MaxLen) + "/session/a/ack"},
		{name: "name with a parent folder", key: "x/../web-1/ack"},
		{name: "name with a final slash", key: "web-1//ack"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got := Parse(test.key, testSession); got != (Key{}) {
				t.Errorf("Parse(%q) = %+v, want the zero Key", test.key, got)
			}
		})
	}
}

func TestParseExitReadsNumbers(t *testing.T) {
	for value, want := range map[string]int{"0": 0, "3": 3, "127": 127, "255": 255, "-1": -1} {
		got, err := ParseExit([]byte(value))
		if got != want || err != nil {
			t.Errorf("ParseExit(%q) = %d, %v, want %d", value, got, err, want)
		}
	}
}

func TestParseExitRejectsOtherValuesWithShortError(t *testing.T) {
	const maxErrorBytes = 100

	tests := []struct {
		name  string
		value string
	}{
		{name: "empty", value: ""},
		{name: "letters", value: "abc"},
		{name: "fraction", value: "1.5"},
		{name: "leading space", value: " 1"},
		{name: "hex", value: "0x1"},
		{name: "overflow", value: "99999999999999999999"},
		{name: "very long", value: strings.Repeat("1", 10_000)},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			_, err := ParseExit([]byte(test.value))
			if err == nil || len(err.Error()) > maxErrorBytes {
				t.Errorf("got error %.200v, want one of at most %d bytes", err, maxErrorBytes)
			}
		})
	}
}

// Parse accepts a key only in the spelling that an agent would give it. Otherwise a forged key could pass
// for that of another node, or a chunk could count twice. It also accepts the ack of every node.
func FuzzParseAcceptsOnlyTheAgentsSpelling(f *testing.F) {
	seeds := []string{
		"job",
		"2/session/job",
		"web-1/ack",
		"a00/session/rack/web-1/exit",
		"out/out/0000a",
		"web-1/out/100000",
		"web-1/out/00000A",
		"web-1/out/0000A",
		"x/../web-1/ack",
		"/web-1//ack",
		"\xff/ack",
	}
	for _, seed := range seeds {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, text string) {
		key := Parse(text, testSession)
		if key.Kind != Unknown && spellAsAgent(key) != testLayout.Folder()+text {
			t.Errorf("Parse(%q) = %+v, which an agent spells %q", text, key, spellAsAgent(key))
		}
		if key.Kind != Unknown && (len(text) > MaxLen || !utf8.ValidString(text)) {
			t.Errorf("Parse(%q) = %+v, but no transaction can have that key", text, key)
		}

		// From here on, the text is the name of a node.
		isPossibleName := utf8.ValidString(text) && !strings.Contains(text, testSession)
		if !isPossibleName || len(text) > MaxNodeLen || NodeName(text) == "" {
			return
		}
		for _, dispatch := range []string{"", LongestDispatch} {
			ack := spellAsAgent(Key{Dispatch: dispatch, Node: text, Kind: Ack})
			if fenced := testLayout.Ack(dispatch, text); fenced != ack {
				t.Errorf("Ack(%q, %q) = %q, want %q", dispatch, text, fenced, ack)
			}

			got := Parse(strings.TrimPrefix(ack, testLayout.Folder()), testSession)
			want := Key{Dispatch: dispatch, Node: NodeName(text), Kind: Ack}
			if got != want {
				t.Errorf("Parse of %q = %+v, want %+v", ack, got, want)
			}
		}
	})
}

// spellAsAgent returns a key in testLayout as Consul's agents build it.
func spellAsAgent(key Key) string {
	last := key.Kind.String()
	if key.Kind == Output {
		last += fmt.Sprintf("/%05x", key.Chunk)
	}
	return path.Join(testLayout.EventPrefix(key.Dispatch), testSession, key.Node, last)
}

// An exit status is the decimal number that the value has. Any other value gives an error that is short
// and safe to print, because it ends up in a node's result.
func FuzzParseExitReadsANumberOrFailsSafely(f *testing.F) {
	seeds := []string{"0", "-1", "255", "010", "", "0x1", "0\n", "\x1b[2J\xff", strings.Repeat("9", 1000)}
	for _, seed := range seeds {
		f.Add([]byte(seed))
	}

	const maxErrorBytes = 400 // each of the 32 characters that it quotes can take ten bytes

	f.Fuzz(func(t *testing.T, value []byte) {
		want, isNumber := new(big.Int).SetString(string(value), 10)

		code, err := ParseExit(value)
		if err == nil {
			if !isNumber || want.Cmp(big.NewInt(int64(code))) != 0 {
				t.Errorf("ParseExit(%q) = %d, want that number or an error", value, code)
			}
			return
		}

		text := err.Error()
		isPrintable := utf8.ValidString(text) && !strings.ContainsFunc(text, unicode.IsControl)
		if !isPrintable || len(text) > maxErrorBytes {
			t.Errorf("got the error %q, want at most %d printable bytes", text, maxErrorBytes)
		}
	})
}
