package app

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/format"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// briefStop is longer than -stop takes if all commands end at SIGTERM.
const briefStop = 3 * time.Second

// stop carries out -stop, and returns the exit status.
func (a *App) stop(ctx context.Context) int {
	result, err := a.stopPatiently(ctx)
	if result.Started.IsZero() {
		return a.fail(err) // a flag is invalid
	}

	// Only the record has the nodes that never started. It also says whether a failed call has got as
	// far as stopping the ID.
	var status *consulexec.RunStatus
	var statusErr error
	isStopped := err == nil || len(result.Nodes) > 0
	hasTypo := errors.As(err, new(*consulexec.OptionError))
	if isStopped || hasTypo {
		status, statusErr = a.readStatus(ctx, a.Config.StopID)
	}
	if status != nil && status.State == consulexec.RunStopped {
		isStopped = true
	}

	exitStatus := stopStatus(ctx, result, hasTypo)
	excluded := addUnstarted(result, status)
	if a.Config.Format == cmdline.FormatJSON {
		format.PrintJSONSummary(a.Screen, result, exitStatus)
	} else if isStopped {
		format.PrintStop(a.Screen, a.Config.StopID, result.Nodes, excluded)
	}
	if isStopped && statusErr != nil && ctx.Err() == nil {
		a.Screen.Log("the nodes that never started are not listed: " + statusErr.Error())
	}
	if err != nil {
		a.explainFailedStop(ctx, result, isStopped)
	}
	return exitStatus
}

// stopStatus returns the exit status for the result of Stop. hasTypo says that -exclude names an
// unknown node.
func stopStatus(ctx context.Context, result *consulexec.Result, hasTypo bool) int {
	var interrupt Interrupt
	if errors.As(context.Cause(ctx), &interrupt) {
		return interrupt.Status()
	}
	if result.Err() == nil {
		return statusOK
	}

	isOnlyTypo := hasTypo && !slices.ContainsFunc(result.Nodes, mayRun)
	if ctx.Err() == nil && result.Submitted && !isOnlyTypo {
		return statusIncomplete // the command may still be running somewhere
	}
	return statusError
}

// stopPatiently calls Stop. On a terminal, it says why that takes long.
func (a *App) stopPatiently(ctx context.Context) (*consulexec.Result, error) {
	if a.Screen.StderrIsTerminal {
		timer := time.AfterFunc(briefStop, func() {
			a.Screen.Log("still stopping: a command gets 5 s to end, and a node that is silent, " +
				"or a call that has crashed, can take half a minute")
		})
		defer timer.Stop()
	}
	return consulexec.Stop(ctx, a.Config.StopID, a.options...)
}

// addUnstarted adds the nodes that never started the command to the result of Stop. It returns the
// other nodes that only the status has, which -exclude has written off. status may be nil.
func addUnstarted(result *consulexec.Result, status *consulexec.RunStatus) []consulexec.NodeResult {
	if status == nil || status.State != consulexec.RunStopped {
		return nil
	}

	isInResult := make(map[string]bool)
	for _, node := range result.Nodes {
		isInResult[strings.ToLower(node.Node)] = true // as in Consul, case does not matter
	}

	var excluded []consulexec.NodeResult
	for _, node := range status.Nodes {
		if isInResult[strings.ToLower(node.Node)] {
			continue
		}
		if node.Acked.IsZero() {
			result.Nodes = append(result.Nodes, node)
		} else {
			excluded = append(excluded, node)
		}
	}

	slices.SortFunc(result.Nodes, func(a, b consulexec.NodeResult) int {
		return strings.Compare(a.Node, b.Node)
	})
	return excluded
}

// explainFailedStop prints the error of -stop, and what to do about it.
func (a *App) explainFailedStop(ctx context.Context, result *consulexec.Result, isStopped bool) {
	err := result.Err()
	id := format.QuoteID(a.Config.StopID)

	if errors.Is(err, consulexec.ErrUnknownID) {
		a.Screen.Highlight(screen.Alert, "nothing was stopped: no call has used the ID "+id)
		a.Screen.Log("-list-runs shows the IDs; each -prefix and -datacenter has its own")
		a.Screen.Log("in case a call is about to begin, " + id + " is now blocked for 30 days")
		return
	}

	a.Screen.Highlight(screen.Alert, err.Error())
	isCutShort := ctx.Err() != nil || errors.Is(err, consulexec.ErrUnavailable)
	switch {
	case errors.Is(err, consulexec.ErrPermissionDenied) && !isStopped:
		a.Screen.Log("the run may be continuing: repeat -stop with a token that may run commands")
	case isCutShort && !isStopped:
		a.Screen.Log("the run may be continuing: repeat -stop, which is safe")
	case isCutShort:
		a.Screen.Log("repeat -stop to make sure that no command is running")
	case slices.ContainsFunc(result.Nodes, isUnconfirmed):
		a.Screen.Log("repeat -stop when those nodes are back, or with -exclude if they never will be")
	}
}

// mayRun reports whether the command may still be running on a node.
func mayRun(node consulexec.NodeResult) bool {
	return isUnconfirmed(node) || errors.Is(node.Err, consulexec.ErrSurvivors)
}

// isUnconfirmed reports whether a node has started the command, and has not said that it has ended.
func isUnconfirmed(node consulexec.NodeResult) bool {
	return node.State == consulexec.StateRunning || node.State == consulexec.StateLost
}
