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
)

// irregularFlags has the flags whose names do not follow from those of their options.
var irregularFlags = map[string]string{
	"WithNodeRegexp":      "-node",
	"WithServiceIDRegexp": "-service",
	"WithService":         "-service-name",
	"WithTagRegexp":       "-tag",
	"WithHeartbeat":       "-wait",
	"WithoutNodes":        "-exclude",
	"WithLiveOutput":      "-live",
	"WithClient":          "-http-addr",
	"WithGate":            "-confirm",
	"WithID":              "-id",
	"WithArgs":            "the command",
	"WithStdin":           "-stdin-file",
}

var capitalPattern = regexp.MustCompile(`[A-Z]`)

// WithFlagNames returns the option with which the errors of the library name flags.
func WithFlagNames() consulexec.Option {
	return consulexec.WithFlagNames(spellFlag)
}

// spellFlag returns -node=a for the option WithNodeRegexp and the argument "a", or just the flag if
// there is no value.
func spellFlag(option consulexec.OptionValue) string {
	if len(option.Values)+option.Omitted == 0 {
		return flagForOption(option.Name)
	}

	value := strings.Join(option.Values, ",")
	isUnprintable := func(r rune) bool { return r == utf8.RuneError || !unicode.IsPrint(r) }
	if !strings.ContainsFunc(value, isUnprintable) {
		return FlagsOf([]consulexec.OptionValue{option})
	}

	// The value may come from a record, and a shell would expand these between double quotes.
	escaper := strings.NewReplacer("$", `\$`, "`", "\\`", "!", `\x21`)
	return flagForOption(option.Name) + "=" + escaper.Replace(strconv.Quote(value))
}

// flagForOption returns -max-nodes for WithMaxNodes, and -without-down for WithoutDown.
func flagForOption(option string) string {
	if name, found := irregularFlags[option]; found {
		return name
	}
	name := strings.ToLower(capitalPattern.ReplaceAllString(option, "-$0"))
	return strings.Replace(name, "-with-", "-", 1)
}

// FlagsOf returns options from the record of an ID as flags, quoted for a shell. They may have
// control characters.
func FlagsOf(options []consulexec.OptionValue) string {
	var flags []string
	for _, option := range options {
		value := strings.Join(option.Values, ",")
		if option.Name == "WithNodes" || option.Name == "WithoutNodes" {
			value = nodeset.Fold(option.Values)
		}

		flag := ShellQuote(flagForOption(option.Name)) + "=" + ShellQuote(value)
		if option.Omitted > 0 {
			flag += fmt.Sprintf(" (and %d more)", option.Omitted)
		}
		flags = append(flags, flag)
	}
	return strings.Join(flags, " ")
}
