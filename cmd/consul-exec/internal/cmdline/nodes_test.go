package cmdline

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

// A listWriter writes random lists of nodes, in the ways in which people do.
type listWriter struct {
	*rand.Rand
}

func (w listWriter) pick(choices ...string) string {
	return choices[w.IntN(len(choices))]
}

// entry returns an entry of a list, and the names that it stands for.
func (w listWriter) entry() (text string, names []string) {
	prefix, suffix := w.pick("web-", "db", "grün_", "R2-n"), w.pick("", ".example.com")
	number := w.pick("%d", "%02d", "%03d")
	first := w.IntN(110)
	last := first + w.IntN(3)
	for n := first; n <= last; n++ {
		names = append(names, prefix+fmt.Sprintf(number, n)+suffix)
	}

	if w.IntN(2) == 0 {
		return strings.Join(names, w.pick(",", ", ", " ", "\t", "\u00a0")), names
	}
	return prefix + fmt.Sprintf("["+number+"-"+number+"]", first, last) + suffix, names
}

// lines returns the lines of a list, and its names. Its comments name the node "other".
func (w listWriter) lines() (lines, names []string) {
	for range 1 + w.IntN(6) {
		if w.IntN(3) == 0 {
			lines = append(lines, w.pick("", "  ", "# other", "#other,", "\t# é; [other"))
		}
		text, some := w.entry()
		indent := w.pick("", " ", "\t")
		lines = append(lines, indent+text+w.pick("", " ", ",", " # other", "\t#other", ",# other"))
		names = append(names, some...)
	}
	return lines, names
}

// save returns the content of a file with these lines.
func (w listWriter) save(lines []string) string {
	if w.IntN(4) == 0 {
		return fixture.InUTF16(strings.Join(lines, "\n") + "\n")
	}
	end := w.pick("\n", "\r\n", "\r")
	return w.pick("", "\ufeff") + strings.Join(lines, end) + w.pick("", end, end+end)
}

func forRandomLists(t *testing.T, check func(w listWriter, lines, names []string) error) {
	t.Helper()

	for seed := range uint64(300) {
		w := listWriter{rand.New(rand.NewPCG(seed, 0))}
		lines, names := w.lines()
		if err := check(w, lines, names); err != nil {
			t.Fatalf("seed %d, lines %q: %v", seed, lines, err)
		}
	}
}

func TestRandomListsMeanTheirNamesHoweverTheyAreSaved(t *testing.T) {
	forRandomLists(t, func(w listWriter, lines, names []string) error {
		cfg, err := Parse([]string{"-nodes-file=-", "x"}, strings.NewReader(w.save(lines)))
		if err != nil || !slices.Equal(cfg.Nodes, names) || len(cfg.OddNames)+len(cfg.CommentWords) > 0 {
			return fmt.Errorf("got %q, %v, %v and %w; want only %q",
				cfg.Nodes, cfg.OddNames, cfg.CommentWords, err, names)
		}
		return nil
	})
}

func TestForeignSyntaxInRandomListsIsFoundWithItsLine(t *testing.T) {
	forRandomLists(t, func(w listWriter, lines, _ []string) error {
		i := w.IntN(len(lines) + 1)
		foreign := w.pick("; ", ";", "// ", "//", "-", "- ", "-- ", "!", "! ", "a# ", "a#", "/* ", "^", "~")
		lines = slices.Insert(lines, i, foreign+"other")

		cfg, err := Parse([]string{"-nodes-file=-", "x"}, strings.NewReader(w.save(lines)))
		want := fmt.Sprintf("-nodes-file=-: line %d", i+1)
		if err != nil || len(cfg.OddNames) != 1 || cfg.OddNames[0].Source != want {
			return fmt.Errorf("got %v and %w, want one odd name at %s", cfg.OddNames, err, want)
		}
		return nil
	})
}

func TestJoiningTheLinesOfRandomListsHidesNoName(t *testing.T) {
	forRandomLists(t, func(w listWriter, lines, names []string) error {
		cfg, err := Parse([]string{"-exclude=first," + strings.Join(lines, w.pick(",", " ", "\n")), "x"}, nil)
		if err != nil {
			return err
		}

		seen := cfg.Excluded
		for _, word := range cfg.CommentWords {
			seen = append(seen, word.Text)
		}
		for _, name := range names {
			if !slices.Contains(seen, name) {
				return fmt.Errorf("%s is neither excluded nor noted for the check of comments", name)
			}
		}
		return nil
	})
}
