package main

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

func TestParseNames(t *testing.T) {
	for _, test := range []struct {
		list string
		want string // between "|"
		err  string
	}{
		{list: "a\nb\n", want: "a|b"},
		{list: "\ufeffa\r\nb\r\n", want: "a|b"},
		{list: "a b\tc,d, e\n\n  f  # and others\n# g\nh#i", want: "a|b|c|d|e|f|h#i"},
		{list: "web-[08-10,12].x db[1]", want: "web-08.x|web-09.x|web-10.x|web-12.x|db1"},
		{list: "r[1-2]-n[3-4]", want: "r1-n3|r1-n4|r2-n3|r2-n4"},
		{list: "[98-101]", want: "98|99|100|101"},
		{list: fmt.Sprintf("[%d]", math.MaxInt), want: fmt.Sprint(math.MaxInt)},
		{list: "", want: ""},
		{list: "a\nb[1-\n", err: `"b[1-"`},
		{list: "a c]", err: `"c]"`},
		{list: "web-[1,a]", err: `"web-[1,a]"`},
		{list: "web-[]", err: `"web-[]"`},
		{list: "web-[1,]", err: `"" is no range`},
		{list: "web-[10-8]", err: `"10-8" is no range`},
		{list: "web-[1-99999999999999999999]", err: "no range"},
		{list: "web-[1-9999][1-9999]", err: "100000"},
		{list: "web-[1-999999999]", err: "100000"},
	} {
		names, err := parseNames(test.list)
		if (err != nil) != (test.err != "") || err != nil && !strings.Contains(err.Error(), test.err) {
			t.Errorf("%q: error %v, want %q", test.list, err, test.err)
		}
		if got := strings.Join(names, "|"); got != test.want {
			t.Errorf("%q: %q, want %q", test.list, got, test.want)
		}
	}
}

func TestBrief(t *testing.T) {
	var names []string
	for i := range 1000 {
		names = append(names, fmt.Sprintf("web-%04d", i))
	}
	if got := brief(names); got != "web-[0000-0999]" {
		t.Error(got)
	}
	for i := range names {
		names[i] = strings.Repeat(string(rune('a'+i%26)), 1+i/26)
	}
	if got := brief(names); len(got) > 520 || !strings.HasPrefix(got, "a,b,c,") || !strings.HasSuffix(got, " more") {
		t.Error(got)
	}
}

func TestFold(t *testing.T) {
	for _, test := range []struct{ names, want string }{
		{"", ""},
		{"web", "web"},
		{"web-1", "web-1"},
		{"web-1 web-2", "web-[1-2]"},
		{"web-2 web-1", "web-[1-2]"},
		{"web-01 web-02 web-03 web-04 web-05 web-07", "web-[01-05,07]"},
		{"web-1 web-10 web-11 web-2 web-3 web-9", "web-[1-3,9-11]"},
		{"web-8 web-9 web-10 web-08 web-09", "web-[8-9,08-10]"},
		{"web-099 web-100 web-101", "web-[099-101]"},
		{"web-999 web-1000", "web-[999-1000]"},
		{"web-00 web-01", "web-[00-01]"},
		{"web-1.example.com web-2.example.com web-3.example.com", "web-[1-3].example.com"},
		{"web-1.dc2.example.com web-2.dc2.example.com", "web-[1-2].dc2.example.com"},
		{"a-1 a-2 b-1 b-2", "a-[1-2],b-[1-2]"},
		{"r1-n1 r1-n2 r2-n1 r2-n2", "r1-n[1-2],r2-n[1-2]"},
		{"ip-10-0-0-7 ip-10-0-1-7 ip-10-0-2-7", "ip-10-0-[0-2]-7"},
		{"db web-1 web-2", "db,web-[1-2]"},
		{"1 2 3", "[1-3]"},
		{"web-99999999999999999998 web-99999999999999999999", "web-999999999999999999[98-99]"},
		{"web- web-1", "web-,web-1"},
		{"web- web-1 web-2", "web-,web-[1-2]"},
	} {
		names := strings.Fields(test.names)
		got := fold(names)
		if got != test.want {
			t.Errorf("fold(%q) = %q, want %q", names, got, test.want)
		}
		if back, err := parseNames(got); err != nil || !sameNames(back, names) {
			t.Errorf("%q is read as %q, error %v, want %q", got, back, err, names)
		}
	}
}

// TestLabel wants a list to have a name only if -nodes reads the same one, and no other node
// in its place.
func TestLabel(t *testing.T) {
	for _, name := range []string{"web-1", "h#i", "a.b_c", "grün", "", "#a", "a b", "a,b", "x b y", "a\nb", "a[1]", "a[1-2]", "a]", "\ufeffa", "\u202ea", "a\u2028b", "a\u00a0b", "\x7f"} {
		names, err := parseNames("a\n" + label(name) + "\nb")
		if plain := name != "" && label(name) == name; err != nil || name != "" && len(names) != 3 || plain && names[1] != name {
			t.Errorf("%q is printed as %s, and read as %q, error %v", name, label(name), names, err)
		}
		if odd := !strings.Contains("web-1 h#i a.b_c grün", name); odd == (label(name) == name) {
			t.Errorf("%q is printed as %s", name, label(name))
		}
	}
}

// TestFoldBack folds random lists and wants the same names back.
func TestFoldBack(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		set := make(map[string]bool)
		for range random.IntN(12) {
			layout := []string{"a%d", "a%02d", "%da", "b-%03d.c2", "%d-7", "a"}[random.IntN(6)]
			name, _, _ := strings.Cut(fmt.Sprintf(layout, random.IntN(120)), "%!")
			set[name] = true
		}
		names := slices.Sorted(maps.Keys(set))
		folded := fold(names)
		if back, err := parseNames(folded); err != nil || !sameNames(back, names) {
			t.Fatalf("fold(%q) = %q, which is read as %q, error %v", names, folded, back, err)
		}
	}
}

func sameNames(a, b []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}
