// Package private gives the program consul-exec what the library does not export. Package consulexec
// sets the functions when it is initialized.
package private

import (
	"context"
	"strings"
)

// NarrowToNodes returns a consulexec.Option that is like WithNodes, but does not count as a selection
// in the record of an ID. It is for nodes that the program has found by the user's own selection, and
// has to follow the user's options.
var NarrowToNodes func(names ...string) any

// PlanSelection is like the method Plan of a *consulexec.Exec, and returns a *consulexec.Plan. But that
// has all selected nodes, whatever earlier calls with the ID have done, and no batches.
var PlanSelection func(ctx context.Context, exec any) (any, error)

// Wording has the parts of the library's errors that depend on how its user gives the options. The
// program replaces them when it is initialized, so that errors name its flags.
var Wording = struct {
	// Option names an option, such as "WithMaxNodes", and its arguments as Go would spell them.
	Option func(name string, args ...string) string

	// Address names the option that sets the address of Consul.
	Address string

	// Conflict returns the text of a *consulexec.SafeguardError. It is nil for the library's own.
	Conflict func(conflict any) string
}{
	Option:  goCall,
	Address: "the address of WithClient's client",
}

// goCall returns a text such as "WithMaxNodes(3)", or only the name if there are no arguments.
func goCall(name string, args ...string) string {
	if len(args) == 0 {
		return name
	}
	return name + "(" + strings.Join(args, ", ") + ")"
}
