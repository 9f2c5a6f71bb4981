// Package private gives the program consul-exec what the library does not export. Package consulexec
// sets the functions when it is initialized.
package private

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/consulexec/consulexec/internal/nodes"
)

// NarrowToNodes returns a consulexec.Option that is like WithNodes, but does not count as a selection
// in the record of an ID. It is for nodes that the program has found by the user's own selection, and
// has to follow the user's options.
var NarrowToNodes func(names ...string) any

// PlanSelection is like the method Plan of a *consulexec.Exec, and returns a *consulexec.Plan. But that
// has all selected nodes, whatever earlier calls with the ID have done, and no batches.
var PlanSelection func(ctx context.Context, exec any) (any, error)

// OnOutlook returns a consulexec.Option that calls fn with what the run has before it. That happens on
// the run's goroutine, just before EventTargets, each EventBatch and each call of the gate. fn must
// not block.
var OnOutlook func(fn func(nodes.Outlook)) any

// HasLeft reports whether err is that of a node that has left the catalog before its turn.
var HasLeft func(err error) bool

// Wording has the parts of the library's errors that depend on how its user gives the options. The
// program replaces them when it is initialized, so that errors name its flags.
var Wording = struct {
	// Option names an option, such as "WithMaxNodes", with its arguments if there are any. An argument
	// is a string, a []string, [Names], or a value that package fmt prints as it should appear.
	Option func(name string, args ...any) string

	// Address names the option that sets the address of Consul.
	Address string

	// TinyDuration says what is wrong with a duration of less than a millisecond.
	TinyDuration string

	// Conflict returns the text of a *consulexec.SafeguardError. It is nil for the library's own.
	Conflict func(conflict any) string
}{
	Option:       goCall,
	Address:      "the address of WithClient's client",
	TinyDuration: "want a unit, as in 5*time.Second",
}

// Names are the names of nodes as the argument of an option. There may be thousands.
type Names []string

// maxListLength is how many bytes a list of names may have in a Go call. A longer one is only counted.
const maxListLength = 60

// goCall returns a text such as "WithMaxNodes(3)", or only the name if there are no arguments.
func goCall(name string, args ...any) string {
	if len(args) == 0 {
		return name
	}

	var texts []string
	for _, arg := range args {
		texts = append(texts, goArgument(arg))
	}
	return name + "(" + strings.Join(texts, ", ") + ")"
}

// goArgument returns an argument of Wording.Option as Go code would spell it.
func goArgument(arg any) string {
	switch arg := arg.(type) {
	case nil:
		return "nil"
	case string:
		return strconv.Quote(arg)
	case Names:
		list := goArgument([]string(arg))
		if len(arg) > 1 && len(list) > maxListLength {
			return fmt.Sprintf("%d names", len(arg))
		}
		return list
	case []string:
		var quoted []string
		for _, text := range arg {
			quoted = append(quoted, strconv.Quote(text))
		}
		return strings.Join(quoted, ", ")
	default:
		return fmt.Sprint(arg)
	}
}
