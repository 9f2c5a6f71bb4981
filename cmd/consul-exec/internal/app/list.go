package app

import (
	"context"
	"fmt"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/format"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// list carries out -list, and returns the exit status.
func (a *App) list(ctx context.Context, exec *consulexec.Exec) int {
	names, err := exec.Targets(ctx)
	unavailable := unavailableNodes(err)

	if a.Config.Format == cmdline.FormatJSON {
		a.printTargetsAsJSON(names, unavailable)
	} else {
		a.printTargets(names, unavailable)
	}
	return a.finishListing(ctx, len(names)+len(unavailable), err)
}

// finishListing prints the error of a listing with so many nodes, and returns the exit status.
func (a *App) finishListing(ctx context.Context, numNodes int, err error) int {
	if err != nil {
		a.Screen.Log(cmdline.ErrorText(err))
	}

	switch {
	case numNodes == 0 || ctx.Err() != nil:
		return statusError
	case err != nil:
		return statusIncomplete
	default:
		return statusOK
	}
}

// printTargets prints a list that -nodes-file can read.
func (a *App) printTargets(names []string, unavailable []unavailableNode) {
	for _, name := range names {
		a.Screen.Print(nodeset.Escape(name) + "\n")
	}
	for _, node := range unavailable {
		a.Screen.Print(nodeset.Escape(node.name) + " # " + screen.Escape(node.reason.Error()) + "\n")
	}
}

// printTargetsAsJSON prints the events with which a run would begin.
func (a *App) printTargetsAsJSON(names []string, unavailable []unavailableNode) {
	format.PrintJSON(a.Screen, consulexec.Event{
		Type:  consulexec.EventTargets,
		Time:  time.Now(),
		Nodes: names,
	})
	for _, node := range unavailable {
		format.PrintJSON(a.Screen, consulexec.Event{
			Type:  consulexec.EventLost,
			Time:  time.Now(),
			Node:  node.name,
			State: consulexec.StateNoResponse,
			Err:   fmt.Errorf("%v (%w)", consulexec.StateNoResponse, node.reason),
		})
	}
}
