package nodeset

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"
)

func parseNames(text string) ([]string, error) {
	list, err := Parse(text, 0)
	return list.Names, err
}

func TestParseExpandsLists(t *testing.T) {
	tests := []struct {
		name string
		list string
		want string // separated by spaces
	}{
		{name: "empty", list: "", want: ""},
		{name: "lines", list: "a\nb\n", want: "a b"},
		{name: "file from Windows", list: "\ufeffa\r\nb\r\n", want: "a b"},
		{
			name: "separators and comments",
			list: "a b\tc,d, e\n\n  f  # and others\n# g\nh#i",
			want: "a b c d e f h#i",
		},
		{
			name: "padded ranges",
			list: "web-[08-10,12].x db[1]",
			want: "web-08.x web-09.x web-10.x web-12.x db1",
		},
		{name: "old Mac line ends", list: "a # c\rb\r", want: "a b"},
		{name: "concatenated files", list: "\ufeffa\n\ufeff# c\nb\ufeffd", want: "a b d"},
		{name: "no-break space", list: "a\u00a0b\u00a0# c", want: "a b"},
		{name: "comment after a comma", list: "a,# c d\nb # \xe9", want: "a b"},
		{name: "two ranges in a name", list: "r[1-2]-n[3-4]", want: "r1-n3 r1-n4 r2-n3 r2-n4"},
		{name: "growing width", list: "[98-101]", want: "98 99 100 101"},
		{name: "largest number", list: fmt.Sprintf("[%d]", math.MaxInt), want: fmt.Sprint(math.MaxInt)},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			got, err := parseNames(test.list)
			if want := strings.Fields(test.want); err != nil || !slices.Equal(got, want) {
				t.Errorf("Parse(%q) = %q, %v; want %q", test.list, got, err, want)
			}
		})
	}
}

func TestParseRefusesBadLists(t *testing.T) {
	tests := []struct {
		name    string
		list    string
		wantErr string
	}{
		{name: "open bracket", list: "a\nb[1-\n", wantErr: `"b[1-"`},
		{name: "stray bracket", list: "a c]", wantErr: `"c]"`},
		{name: "letter in a range", list: "web-[1,a]", wantErr: `"web-[1,a]"`},
		{name: "empty brackets", list: "web-[]", wantErr: `"web-[]"`},
		{name: "empty range", list: "web-[1,]", wantErr: `"" is not a range`},
		{name: "descending range", list: "web-[10-8]", wantErr: `"10-8" is not a range`},
		{name: "overflow", list: "web-[1-99999999999999999999]", wantErr: "not a range"},
		{name: "huge product", list: "web-[1-9999][1-9999]", wantErr: "100000"},
		{name: "many ranges", list: strings.Repeat("w[1-9999] ", 5000), wantErr: "100000 in total"},
		{name: "many names", list: strings.Repeat("w\n", 1e6), wantErr: "line 100001"},
		{name: "long name", list: strings.Repeat("[1]", 2000), wantErr: "1024 bytes"},
		{
			name:    "Latin-1",
			list:    "a\r\ngr\xfcn\r\n",
			wantErr: `line 2: "gr\xfcn": has a NUL byte or is not UTF-8`,
		},
		{name: "huge range", list: "web-[1-999999999]", wantErr: "100000"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			got, err := parseNames(test.list)
			if got != nil || err == nil || !strings.Contains(err.Error(), test.wantErr) {
				t.Errorf("Parse(%q) = %q, %v; want an error with %q", test.list, got, err, test.wantErr)
			}
		})
	}
}

func TestFoldAbbreviatesNames(t *testing.T) {
	folded := map[string]string{ // by the names, which are separated by spaces
		"":                 "",
		"web":              "web",
		"web-1":            "web-1",
		"web-1 web-2":      "web-[1-2]",
		"web-2 web-1":      "web-[1-2]",
		"db web-1 web-2":   "db,web-[1-2]",
		"db db":            "db,db",
		"1 2 3":            "[1-3]",
		"web- web-1":       "web-,web-1",
		"web- web-1 web-2": "web-,web-[1-2]",
		"a-1 a-2 b-1 b-2":  "a-[1-2],b-[1-2]",

		"web-01 web-02 web-03 web-04 web-05 web-07": "web-[01-05,07]",
		"web-1 web-10 web-11 web-2 web-3 web-9":     "web-[1-3,9-11]",
		"web-8 web-9 web-10 web-08 web-09":          "web-[8-9,08-10]",
		"web-099 web-100 web-101":                   "web-[099-101]",
		"web-98 web-99 web-100":                     "web-[98-100]",
		"web-999 web-1000":                          "web-[999-1000]",
		"web-00 web-01":                             "web-[00-01]",

		"web-1.example.com web-2.example.com web-3.example.com": "web-[1-3].example.com",
		"web-1.dc2.example.com web-2.dc2.example.com":           "web-[1-2].dc2.example.com",
		"r1-n1 r1-n2 r2-n1 r2-n2":                               "r1-n[1-2],r2-n[1-2]",
		"ip-10-0-0-7 ip-10-0-1-7 ip-10-0-2-7":                   "ip-10-0-[0-2]-7",
		"web-99999999999999999998 web-99999999999999999999":     "web-999999999999999999[98-99]",
	}
	for list, want := range folded {
		names := strings.Fields(list)
		if got := Fold(names); got != want {
			t.Errorf("Fold(%q) = %q, want %q", names, got, want)
		}
		checkRoundTrip(t, names)
	}
}

func TestFoldKeepsTheWidthOfAPaddedRange(t *testing.T) {
	names, _ := parseNames("web-[01-120]")
	if got, want := Fold(names), "web-[01-99,100-120]"; got != want {
		t.Errorf("Fold = %q, want %q", got, want)
	}
}

func TestParseReversesFoldForRandomNames(t *testing.T) {
	layouts := []string{"a%d", "a%02d", "%da", "b-%03d.c2", "%d-7", "a"}
	random := rand.New(rand.NewPCG(1, 2))

	for range 1000 {
		names := make(map[string]bool)
		for range random.IntN(12) {
			name := layouts[random.IntN(len(layouts))]
			if strings.Contains(name, "%") {
				name = fmt.Sprintf(name, random.IntN(120))
			}
			names[name] = true
		}
		checkRoundTrip(t, slices.Sorted(maps.Keys(names)))
	}
}

func checkRoundTrip(t *testing.T, names []string) {
	t.Helper()

	folded := Fold(names)
	got, err := parseNames(folded)
	slices.Sort(got)
	if want := slices.Sorted(slices.Values(names)); err != nil || !slices.Equal(got, want) {
		t.Fatalf("Parse(%q) = %q, %v; want %q", folded, got, err, want)
	}
}

func TestBriefOmitsNamesOnlyFromLongLists(t *testing.T) {
	var similar, different []string
	for i := range 1000 {
		similar = append(similar, fmt.Sprintf("web-%04d", i))
		different = append(different, strings.Repeat(string(rune('a'+i%26)), 1+i/26))
	}

	if got, want := Brief(similar), "web-[0000-0999]"; got != want {
		t.Errorf("Brief of similar names = %q, want %q", got, want)
	}

	got := Brief(different)
	if len(got) > 520 || !strings.HasPrefix(got, "a,b,c,") || !strings.HasSuffix(got, " more") {
		t.Errorf("Brief of different names = %q, want the first ones and a count, in 520 bytes", got)
	}
}

func TestEscapeKeepsOrdinaryNames(t *testing.T) {
	if got := Escape(""); got != "" {
		t.Errorf(`Escape("") = %q, want ""`, got)
	}
	for _, name := range []string{"web-1", "h#i", "a.b_c", "grün"} {
		if got := Escape(name); got != name {
			t.Errorf("Escape(%q) = %q, want it unchanged", name, got)
		}
		checkRoundTrip(t, []string{name})
	}
}

func TestEscapedNameIsReadAsOneName(t *testing.T) {
	names := []string{
		"#a", "a b", "a,b", "x b y", "a\nb", "a[1]", "a[1-2]", "a]",
		"\ufeffa", "\u202ea", "a\u2028b", "a\u00a0b", "\x7f",
	}
	for _, name := range names {
		escaped := Escape(name)
		if escaped == name {
			t.Errorf("Escape(%q) is unchanged, want escapes", name)
		}

		got, err := parseNames("a\n" + escaped + "\nb")
		if want := []string{"a", escaped, "b"}; err != nil || !slices.Equal(got, want) {
			t.Errorf("a list with %q is read as %q, %v; want %q", name, got, err, want)
		}
	}
}

// Whatever names nodes choose, their folded list has only visible characters, and Parse reads it as their
// escaped names: no name can add, hide or change another one.
func FuzzParseReversesFold(f *testing.F) {
	const separator = "|"

	seeds := []string{
		"web-1|web-2|db",
		"a9|a10|a09|a099|a100|a9",
		"r1-n1|r1-n2|r2-n1",
		"999999999|1000000000|1000000001",
		"#a|x, db-1|1#|2#",
		"a[1-2]|a]|[",
		"\ufeffa|\x1b[2J|\x1c[2J|a\u2028b|a\nb",
	}
	for _, seed := range seeds {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, input string) {
		names := strings.Split(input, separator)
		if !utf8.ValidString(input) || slices.Contains(names, "") {
			return // no node has such a name
		}

		folded := Fold(names)
		isHidden := func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }
		if strings.ContainsFunc(folded, isHidden) {
			t.Errorf("Fold(%q) = %q, want only visible characters", names, folded)
		}

		var want []string
		for _, name := range names {
			want = append(want, Escape(name))
		}
		slices.Sort(want)

		got, err := parseNames(folded)
		slices.Sort(got)
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("Parse(%q) = %q, %v; want %q", folded, got, err, want)
		}
	})
}

// Parse either refuses a list, or returns a bounded number of names in which nothing is left to expand
// or to split.
func FuzzParseReturnsPlainNames(f *testing.F) {
	seeds := []string{
		"\ufeffa b\tc,d # e\r\nf#g",
		"web-[08-10,12].x r[1-2]-n[3-4]",
		"a[1, 2]",
		"a[[1]]",
		"a[1-2-3]",
		"[0-9223372036854775807]",
		"[1-999][1-999]",
	}
	for _, seed := range seeds {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, list string) {
		names, err := parseNames(list)
		if err != nil {
			if names != nil {
				t.Errorf("Parse(%q) returns %d names with the error %v, want none", list, len(names), err)
			}
			return
		}

		if len(names) > MaxNames {
			t.Errorf("Parse(%q) returns %d names, want at most %d", list, len(names), MaxNames)
		}
		for _, name := range names {
			if name == "" || strings.ContainsAny(name, "[], \t\r\n") {
				t.Fatalf("Parse(%q) returns %q, want a name without brackets and separators", list, name)
			}
		}
	})
}
