package cmdline

import (
	"regexp"
	"strings"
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

var (
	// optionPattern matches the name of an option and its optional value, as in WithShell,
	// WithMaxNodes(3) and WithNodeRegexp("(").
	optionPattern = regexp.MustCompile(
		`\b(With(?:out)?[A-Z]\w*)(?:\(([^()"]*|"(?:[^"\\]|\\.)*")\))?`)

	capitalPattern = regexp.MustCompile(`[A-Z]`)
)

// ErrorText returns the text of an error of the library, with flags in place of options:
// -node="a" instead of WithNodeRegexp("a"). For a nil error it returns "".
func ErrorText(err error) string {
	if err == nil {
		return ""
	}

	text := strings.ReplaceAll(err.Error(), "the address of WithClient's client", "-http-addr")
	return optionPattern.ReplaceAllStringFunc(text, func(call string) string {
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
