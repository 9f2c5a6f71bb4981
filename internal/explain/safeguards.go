package explain

import (
	"fmt"
	"slices"
	"strings"

	"github.com/consulexec/consulexec/internal/optionname"
)

// MissingSafeguards says which safeguards a call has left out, which options earlier calls had, and how
// to go without a safeguard. failed has the nodes on which those calls have failed.
func MissingSafeguards(
	style optionname.Style, missing []string, earlier []optionname.Value, failed []string,
) string {
	var safeguards []string
	for _, name := range missing {
		safeguards = append(safeguards, describeSafeguard(style, name))
	}
	text := fmt.Sprintf("this call has no %s, but an earlier call with the ID had %s",
		strings.Join(safeguards, " and no "), adviseToRepeat(style, earlier))

	if slices.Contains(missing, "selection") {
		text += "; " + style.Option("WithNodeRegexp", ".") + " selects all nodes"
	}
	if slices.Contains(missing, "bound") || slices.Contains(missing, "failure_limit") {
		text += fmt.Sprintf("; %s with a sufficient %s starts all the rest at once",
			style.Option("WithBatches", "100%"), style.Option("WithMaxFailures"))
	}

	// That advice would carry the command past the nodes that have failed.
	if len(failed) > 0 {
		text += "; but first find out why earlier calls have failed on " + JoinWithin(failed, MaxNodeBytes)
	}
	return Printable(text)
}

// safeguardTexts has the words for each safeguard, by its name in the record.
var safeguardTexts = map[string]string{
	"selection":        "selection",
	"bound":            "bound",
	"failure_limit":    "failure limit",
	"min_healthy_time": "minimum healthy time",
}

func describeSafeguard(style optionname.Style, name string) string {
	if name == "bound" && !style.IsGo() {
		return "limit on nodes" // as in the program's manual
	}
	return safeguardTexts[name]
}

// adviseToRepeat lists options so that they can be pasted, and says what to do with them.
func adviseToRepeat(style optionname.Style, options []optionname.Value) string {
	if style.IsGo() {
		calls := listed(options, optionname.Value.String)
		return strings.Join(calls, ", ") + ": repeat or change these options"
	}
	flags := listed(options, style)
	return strings.Join(flags, " ") + ": repeat or change these flags"
}
