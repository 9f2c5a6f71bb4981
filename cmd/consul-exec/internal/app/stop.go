package app

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/format"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
)

// stop carries out -stop, and returns the exit status.
func (a *App) stop(ctx context.Context) int {
	result, err := consulexec.Stop(ctx, a.Config.StopID, a.options...)

	if a.Config.Format == cmdline.FormatJSON {
		format.PrintJSON(a.Screen, result)
	} else {
		for _, node := range result.Nodes {
			outcome := format.NodeOutcome(node)
			a.Screen.Print(fmt.Sprintf("==> %s: %s\n", nodeset.Escape(node.Node), outcome))
		}
	}
	if err == nil {
		return statusOK
	}

	a.Screen.Log(err.Error())
	isOnlyTypo := errors.As(err, new(*consulexec.OptionError)) && !slices.ContainsFunc(result.Nodes, mayRun)
	if ctx.Err() == nil && result.Submitted && !isOnlyTypo {
		return statusIncomplete // the command may still be running somewhere
	}
	return statusError
}

// mayRun reports whether the command may still be running on a node.
func mayRun(node consulexec.NodeResult) bool {
	hasNotEnded := node.State == consulexec.StateRunning || node.State == consulexec.StateLost
	return hasNotEnded || errors.Is(node.Err, consulexec.ErrSurvivors)
}
