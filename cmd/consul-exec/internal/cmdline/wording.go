package cmdline

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

var capitalPattern = regexp.MustCompile(`[A-Z]`)

// editingKeyEscaper escapes Tab and DEL, the control characters that [screen.Escape] leaves
// unchanged. When pasted into a terminal, they act as keystrokes: Tab triggers completion, which
// can add a closing quote, and DEL erases the previous character, which may be a quote.
var editingKeyEscaper = strings.NewReplacer("\t", `\t`, "\x7f", `\x7f`)

// WithFlagNames returns an option that makes the library's errors name this program's flags instead
// of the library's options.
func (c *Config) WithFlagNames() consulexec.Option {
	return consulexec.WithFlagNames(func(option consulexec.OptionValue) string {
		// -stop needs a command line of its own, so spell that out in full. To follow advice about
		// another flag, the user edits the current command line.
		if option.Name == "Stop" {
			return c.CommandLine(spellFlag(option))
		}
		return spellFlag(option)
	})
}

// spellFlag returns the flag that corresponds to option, such as -node=a for WithNodeRegexp("a").
// If the option has no value, it returns just the flag.
func spellFlag(option consulexec.OptionValue) string {
	if !hasValue(option) {
		return flagForOption(option.Name)
	}
	return flagWithValue(option, quoteForMessage)
}

func hasValue(option consulexec.OptionValue) bool {
	return len(option.Values)+option.Omitted > 0
}

// quoteForMessage quotes a value so that it is safe to print, and to paste into a shell.
func quoteForMessage(value string) string {
	isUnprintable := func(r rune) bool { return r == utf8.RuneError || !unicode.IsPrint(r) }

	// strconv.Quote uses double quotes, between which a shell would still expand $, ` and !. The
	// value may come from a forged record, so that would be unsafe. A double quote in the value is
	// unsafe too, because in csh it ends the string even after a backslash.
	mayExpand := strings.ContainsAny(value, "$`!\"")
	if strings.ContainsFunc(value, isUnprintable) && !mayExpand {
		return strconv.Quote(value)
	}
	return screen.Escape(ShellQuote(value))
}

// flagForOption returns the flag that corresponds to the named option of the library. For example,
// it returns -max-nodes for WithMaxNodes, -without-down for WithoutDown, and -stop for Stop.
func flagForOption(option string) string {
	if option == "WithArgs" {
		return "the command"
	}
	for _, f := range Flags() {
		if f.option != "" && f.option == option {
			return "-" + f.Name
		}
	}

	name := strings.ToLower(capitalPattern.ReplaceAllString(option, "-$0"))
	return strings.Replace(name, "-with-", "-", 1)
}

// FlagsOf formats the options stored in a run's record as flags, quoted for a shell. The result may
// contain control characters, so the caller must escape it before printing.
func FlagsOf(options []consulexec.OptionValue) string {
	var flags []string
	for _, option := range options {
		flags = append(flags, flagWithValue(option, ShellQuote))
	}
	return strings.Join(flags, " ")
}

// flagWithValue formats option as a flag. If the option has a value, the value is passed through
// quote.
func flagWithValue(option consulexec.OptionValue, quote func(string) string) string {
	flag := ShellQuote(flagForOption(option.Name))
	if !hasValue(option) {
		return flag
	}

	value := strings.Join(option.Values, ",")
	switch option.Name {
	case "WithNodes":
		value = foldInOrder(option.Values)
	case "WithoutNodes":
		value = nodeset.Fold(option.Values)
	}

	flag += "=" + editingKeyEscaper.Replace(quote(value))
	if option.Omitted > 0 {
		flag += fmt.Sprintf(" (and %d more)", option.Omitted)
	}
	return flag
}

// foldInOrder is like [nodeset.Fold], but spells out a short list whose order folding would change. Whoever
// copies the flag would otherwise start the nodes in another order.
func foldInOrder(names []string) string {
	const maxSpelledOut = 20

	folded := nodeset.Fold(names)
	if len(names) > maxSpelledOut {
		return folded
	}
	if list, err := nodeset.Parse(folded, 0); err != nil || slices.Equal(list.Names, names) {
		return folded
	}

	var escaped []string
	for _, name := range names {
		escaped = append(escaped, nodeset.Escape(name))
	}
	return strings.Join(escaped, ",")
}
