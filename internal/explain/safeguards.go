package explain

import (
	"fmt"
	"strings"

	"github.com/consulexec/consulexec/internal/optionname"
)

// MissingSafeguards says that a call has left out these options of an earlier one. id may be empty.
func MissingSafeguards(style optionname.Style, id string, leftOut []optionname.Value) string {
	if len(leftOut) == 0 {
		return "this call leaves out a safeguard of an earlier one"
	}

	run := "the run"
	if id != "" {
		run = fmt.Sprintf("run %q", id)
	}

	noun := "option"
	options := strings.Join(listed(leftOut, optionname.Value.String), ", ")
	if !style.IsGo() {
		noun = "flag"
		options = strings.Join(listed(leftOut, style), " ")
	}

	advice := "repeat that " + noun
	if len(leftOut) > 1 {
		advice = "repeat those " + noun + "s"
	}
	text := fmt.Sprintf("%s was called with %s, which this call leaves out: %s", run, options, advice)
	return Printable(text)
}
