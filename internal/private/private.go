// Package private gives the program consul-exec what the library does not export. Package consulexec
// sets the variables when it is initialized.
package private

import "context"

// NarrowToNodes returns a consulexec.Option that is like WithNodes, but does not count as a selection
// in the record of an ID. It is for nodes that the program has found by the user's own selection, and
// has to follow the user's options.
var NarrowToNodes func(names ...string) any

// PlanSelection is like the method Plan of a *consulexec.Exec, and returns a *consulexec.Plan. But that
// has all selected nodes, whatever earlier calls with the ID have done, and no batches.
var PlanSelection func(ctx context.Context, exec any) (any, error)
