// Package private gives the program consul-exec what the library does not export. Package consulexec
// sets the functions when it is initialized.
package private

import (
	"context"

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
