package cmdline

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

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
	"WithGate":            "-confirm",
	"WithID":              "-id",
	"WithStdin":           "-stdin-file",
}

// quotedText is the expression for what the verb %q prints.
const quotedText = `"(?:[^"\\]|\\.)*"`

var (
	// optionPattern matches the name of an option and its optional value, as in WithShell,
	// WithMaxNodes(3) and WithNodeRegexp("("). It also matches any other quoted text, such as an
	// ID, so that no option is found within that.
	optionPattern = regexp.MustCompile(
		`\b(With(?:out)?[A-Z]\w*)(?:\(([^()"]*|` + quotedText + `)\))?|` + quotedText)

	capitalPattern = regexp.MustCompile(`[A-Z]`)
)

// ErrorText returns the text of an error of the library, with flags in place of options:
// -node="a" instead of WithNodeRegexp("a"). For a nil error it returns "".
func ErrorText(err error) string {
	if err == nil {
		return ""
	}

	// The conflict is worded anew from its fields. Its text only says where it stands in err.
	var conflict *consulexec.SafeguardError
	if errors.As(err, &conflict) {
		before, after, _ := strings.Cut(err.Error(), conflict.Error())
		return withFlags(before) + describeConflict(conflict) + withFlags(after)
	}

	// The output of a health check may have a word such as WithTimeout, which is no option.
	var unhealthy *consulexec.UnhealthyError
	if errors.As(err, &unhealthy) {
		parts := strings.Split(err.Error(), unhealthy.Error())
		for i, part := range parts {
			parts[i] = withFlags(part)
		}
		return strings.Join(parts, unhealthy.Error())
	}
	return withFlags(err.Error())
}

// withFlags replaces the options in a text of the library by flags.
func withFlags(text string) string {
	text = strings.ReplaceAll(text, "the address of WithClient's client", "-http-addr")
	return optionPattern.ReplaceAllStringFunc(text, func(call string) string {
		if strings.HasPrefix(call, `"`) {
			return call
		}
		match := optionPattern.FindStringSubmatch(call)
		name, value := flagForOption(match[1]), match[2]
		if value == "" {
			return name
		}
		return name + "=" + value
	})
}

// flagForOption returns -max-nodes for WithMaxNodes, and -without-down for WithoutDown.
func flagForOption(option string) string {
	if name, found := irregularFlags[option]; found {
		return name
	}
	name := strings.ToLower(capitalPattern.ReplaceAllString(option, "-$0"))
	return strings.Replace(name, "-with-", "-", 1)
}

// describeConflict says which safeguards a call has left out, and which flags earlier calls had.
func describeConflict(conflict *consulexec.SafeguardError) string {
	text := fmt.Sprintf("this call has no %s, but an earlier call with the ID had %s: "+
		"repeat or change these flags", strings.Join(conflict.Missing, " and no "), FlagsOf(conflict.Options))

	if slices.Contains(conflict.Missing, "selection") {
		text += "; -node=. selects all nodes"
	}
	if slices.Contains(conflict.Missing, "bound") || slices.Contains(conflict.Missing, "failure limit") {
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
