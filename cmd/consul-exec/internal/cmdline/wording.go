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
	"github.com/consulexec/consulexec/internal/private"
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
	"WithGate":            "-confirm",
	"WithID":              "-id",
	"WithArgs":            "the command",
	"WithStdin":           "-stdin-file",
}

var capitalPattern = regexp.MustCompile(`[A-Z]`)

// The errors of the library name flags in place of options, everywhere in this process.
func init() {
	private.Wording.Option = spellFlag
	private.Wording.Address = "-http-addr"
	private.Wording.TinyDuration = "is less than a millisecond: want a duration such as 30s or 5m"
	private.Wording.Conflict = func(conflict any) string {
		safeguards, _ := conflict.(*consulexec.SafeguardError)
		return describeConflict(safeguards)
	}
}

// maxSpelledNames is how many nodes a flag shows in a message. Folded, they usually fit into a line.
const maxSpelledNames = 100

// spellFlag returns -node=a for the option WithNodeRegexp and the argument "a", or just the flag if
// there is no value.
func spellFlag(option string, args ...any) string {
	var values []string
	for _, arg := range args {
		values = append(values, spellValue(arg))
	}

	value := strings.Join(values, ",")
	if value == "" {
		return flagForOption(option)
	}
	return flagForOption(option) + "=" + value
}

// spellValue returns the argument of an option as a user would type it.
func spellValue(arg any) string {
	switch arg := arg.(type) {
	case private.Names:
		return nodeset.BriefN(arg, maxSpelledNames)
	case []string:
		return spellValue(strings.Join(arg, ","))
	case string:
		isUnprintable := func(r rune) bool { return r == utf8.RuneError || !unicode.IsPrint(r) }
		if strings.ContainsFunc(arg, isUnprintable) {
			return strconv.Quote(arg)
		}
		return ShellQuote(arg)
	default:
		return fmt.Sprint(arg)
	}
}

// flagForOption returns -max-nodes for WithMaxNodes, and -without-down for WithoutDown. Other
// names, such as "command", stay as they are.
func flagForOption(option string) string {
	if name, found := irregularFlags[option]; found {
		return name
	}
	name := strings.ToLower(capitalPattern.ReplaceAllString(option, "-$0"))
	return strings.Replace(name, "-with-", "-", 1)
}

// safeguardTexts has the manual's words for each safeguard.
var safeguardTexts = map[consulexec.Safeguard]string{
	consulexec.SafeguardSelection:      "selection",
	consulexec.SafeguardBound:          "limit on nodes",
	consulexec.SafeguardFailureLimit:   "failure limit",
	consulexec.SafeguardMinHealthyTime: "minimum healthy time",
}

// describeConflict says which safeguards a call has left out, and which flags earlier calls had.
func describeConflict(conflict *consulexec.SafeguardError) string {
	var missing []string
	for _, safeguard := range conflict.Missing {
		missing = append(missing, safeguardTexts[safeguard])
	}

	text := fmt.Sprintf("this call has no %s, but an earlier call with the ID had %s: "+
		"repeat or change these flags", strings.Join(missing, " and no "), FlagsOf(conflict.Options))

	lacks := func(s consulexec.Safeguard) bool { return slices.Contains(conflict.Missing, s) }
	if lacks(consulexec.SafeguardSelection) {
		text += "; -node=. selects all nodes"
	}
	if lacks(consulexec.SafeguardBound) || lacks(consulexec.SafeguardFailureLimit) {
		text += "; -batches=100% with a sufficient -max-failures starts all the rest at once"
	}
	return text
}

// FlagsOf returns options from the record of an ID as flags, quoted for a shell. They may have
// control characters.
func FlagsOf(options []consulexec.OptionValue) string {
	var flags []string
	for _, option := range options {
		value := strings.Join(option.Values, ",")
		if option.Name == "WithNodes" {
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
