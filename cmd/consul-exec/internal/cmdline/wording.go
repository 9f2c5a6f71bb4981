package cmdline

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

var capitalPattern = regexp.MustCompile(`[A-Z]`)

// editingKeyEscaper escapes the control characters that [screen.Escape] leaves. Pasted into a terminal, they
// act as keys: Tab can complete a quote, and DEL can erase one.
var editingKeyEscaper = strings.NewReplacer("\t", `\t`, "\x7f", `\x7f`)

// WithFlagNames returns the option with which the errors of the library name flags.
func (c *Config) WithFlagNames() consulexec.Option {
	return consulexec.WithFlagNames(func(option consulexec.OptionValue) string {
		// Other flags change this call, but -stop is a new one.
		if option.Name == "Stop" {
			return c.CommandLine(spellFlag(option))
		}
		return spellFlag(option)
	})
}

// spellFlag returns -node=a for the option WithNodeRegexp and the argument "a", or just the flag if
// there is no value.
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

	// The value may come from a record, and a shell would expand these between double quotes.
	// In csh, no backslash keeps a double quote from ending them.
	mayExpand := strings.ContainsAny(value, "$`!\"")
	if strings.ContainsFunc(value, isUnprintable) && !mayExpand {
		return strconv.Quote(value)
	}
	return screen.Escape(ShellQuote(value))
}

// flagForOption returns -max-nodes for WithMaxNodes, -without-down for WithoutDown, and -stop for Stop.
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

// FlagsOf returns options from the record of an ID as flags, quoted for a shell. They may have
// control characters.
func FlagsOf(options []consulexec.OptionValue) string {
	var flags []string
	for _, option := range options {
		flags = append(flags, flagWithValue(option, ShellQuote))
	}
	return strings.Join(flags, " ")
}

// flagWithValue returns an option as a flag whose value, if it has one, has been passed through quote.
func flagWithValue(option consulexec.OptionValue, quote func(string) string) string {
	flag := ShellQuote(flagForOption(option.Name))
	if !hasValue(option) {
		return flag
	}

	value := strings.Join(option.Values, ",")
	if option.Name == "WithNodes" || option.Name == "WithoutNodes" {
		value = nodeset.Fold(option.Values)
	}

	flag += "=" + editingKeyEscaper.Replace(quote(value))
	if option.Omitted > 0 {
		flag += fmt.Sprintf(" (and %d more)", option.Omitted)
	}
	return flag
}
