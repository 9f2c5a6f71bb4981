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
	for _, option := range leftOut {
		text += wayOn(style, option.Name)
	}
	return Printable(text)
}

// wayOn has advice for whoever has left out an option on purpose, after a canary. With its old value, the
// call would succeed and start no node. It suggests neither a value nor a new ID, which could do harm.
func wayOn(style optionname.Style, name string) string {
	switch name {
	case "WithNodes":
		return style.Text("; to go on to other nodes, name them in %s", name)
	case "WithMaxNodes":
		return style.Text("; to go on to more nodes, raise %s", name)
	default:
		return ""
	}
}
