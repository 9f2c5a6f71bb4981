package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/format"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// idleTime is how long no event has to arrive before held-back messages are printed. It
// is about one round of gossip, and too short for a person to notice.
const idleTime = 200 * time.Millisecond

// A run reports one run of a command while it happens.
type run struct {
	cfg    *cmdline.Config
	screen *screen.Screen
	exec   *consulexec.Exec

	// Events pass through these in order.
	assembler *format.Assembler
	progress  *progress
	filter    *replayFilter
	printer   format.Printer

	targets     []string // from EventTargets; nil if the run does not know its nodes
	submittedAt time.Time
}

// runCommand runs the command, prints what happens, and returns the exit status.
func (a *App) runCommand(ctx context.Context, exec *consulexec.Exec) int {
	printer := format.New(a.Config, a.Screen, a.log)
	r := &run{
		cfg:       a.Config,
		screen:    a.Screen,
		exec:      exec,
		assembler: format.NewAssembler(a.Config, a.Screen),
		progress:  newProgress(a.Config),
		filter:    newReplayFilter(a.Config, printer),
		printer:   printer,
	}
	if a.Config.Format == cmdline.FormatRaw {
		a.Screen.DisableProgress()
	}

	result := r.watch(ctx)
	return r.finish(ctx, result)
}

// watch handles the events of the run until it ends.
func (r *run) watch(ctx context.Context) *consulexec.Result {
	// The run has a goroutine of its own, so that this one can notice silence. It waits
	// until each event has been handled, so that a gate's question comes after them.
	events := make(chan consulexec.Event)
	handled := make(chan struct{})
	go func() {
		defer close(events)
		for event := range r.exec.Events(ctx) {
			events <- event
			<-handled
		}
	}()

	for {
		select {
		case event, isOpen := <-events:
			if !isOpen {
				r.handleIdle()
				return r.collectResult()
			}
			r.handleEvent(event)
			handled <- struct{}{}
		case <-time.After(idleTime):
			r.handleIdle()
		}
	}
}

func (r *run) handleEvent(event consulexec.Event) {
	switch event.Type {
	case consulexec.EventTargets:
		r.targets = event.Nodes
	case consulexec.EventSubmit:
		r.submittedAt = event.Time
	}
	r.announceWaiting()
	r.announceStart(event)

	switch event.Type {
	case consulexec.EventOutput:
		event.Output = r.assembler.Add(event.Node, event.Output)
		if len(event.Output) == 0 {
			return
		}
	case consulexec.EventExit, consulexec.EventLost:
		r.flushOutput(event.Node)
	}
	r.print(event)
}

func (r *run) handleIdle() {
	r.announceWaiting()
	r.announceStart(consulexec.Event{})
	r.screen.Flush()
}

// announceStart says on a terminal on which nodes the command runs, as soon as that is
// known.
func (r *run) announceStart(event consulexec.Event) {
	if message := r.progress.takeStartMessage(event, r.targets); message != "" {
		if r.screen.StderrIsTerminal {
			r.screen.Log(message)
		}
	}
}

// announceWaiting says on a terminal what the run is waiting for, after a long silence.
func (r *run) announceWaiting() {
	if !r.screen.StderrIsTerminal || !r.cfg.Format.IsForPeople() {
		return
	}
	if message := r.progress.takeWaitingMessage(); message != "" {
		r.screen.Log(message)
	}
}

// flushOutput prints the incomplete end of a node's output.
func (r *run) flushOutput(node string) {
	rest := r.assembler.Flush(node)
	if len(rest) == 0 {
		return
	}
	r.print(consulexec.Event{Type: consulexec.EventOutput, Time: time.Now(), Node: node, Output: rest})
}

func (r *run) print(event consulexec.Event) {
	r.progress.record(event)
	r.filter.handle(event)
	r.screen.ShowProgress(r.progress.line())
}

// collectResult returns the result of the run, which has ended.
func (r *run) collectResult() *consulexec.Result {
	result, _ := r.exec.Wait() // the Result has the error too

	// Commands that are still running have had no last event.
	for _, node := range result.Nodes {
		r.flushOutput(node.Node)
	}
	r.screen.ShowProgress("")
	r.filter.finish(result)
	return result
}

// finish writes the files and prints the messages that end a run. It returns the exit
// status.
func (r *run) finish(ctx context.Context, result *consulexec.Result) int {
	status := runStatus(r.cfg, result)

	var fileErr error
	if r.cfg.FailedFile != "" {
		fileErr = writeFailedFile(r.cfg, result, r.unselectedNodes(ctx, result), status)
	}
	if fileErr != nil {
		status = cmp.Or(status, ErrorStatus(r.cfg))
	}

	r.logRunError(result, status)
	if fileErr != nil {
		r.screen.Log(fileErr.Error())
	}
	r.logHowToKill(ctx, result)
	if r.filter.hasAnythingToReport(result) {
		r.printer.End(result, errors.Join(result.Err(), fileErr), status)
	}

	// The run's error does not have a write that failed after the last node had ended.
	if cause := context.Cause(ctx); cause != nil && result.Done {
		r.screen.Log(cause.Error())
		return ErrorStatus(r.cfg)
	}
	return status
}

func (r *run) logRunError(result *consulexec.Result, status int) {
	message := cmdline.ErrorText(result.Err())

	// Like ssh, -format=raw does not comment on the status that it passes on.
	statusSuffix := fmt.Sprintf(": exit status %d", status)
	if r.cfg.Format == cmdline.FormatRaw && strings.HasSuffix(message, statusSuffix) {
		message = ""
	}

	if r.screen.StderrIsTerminal && result.Replayed && result.Done {
		r.screen.Log(strings.TrimSuffix("nothing new: other calls have reported this; "+message, "; "))
		return
	}
	if message != "" && r.filter.hasAnythingToReport(result) {
		r.screen.Log(message)
	}
}

// logHowToKill says how to end commands that keep running after the program has exited.
func (r *run) logHowToKill(ctx context.Context, result *consulexec.Result) {
	isRunning := func(node consulexec.NodeResult) bool {
		return node.State == consulexec.StateRunning
	}
	if r.cfg.KillOnCancel || !slices.ContainsFunc(result.Nodes, isRunning) {
		return
	}

	if r.cfg.ID != "" {
		r.screen.Log("to kill the commands, run consul-exec -stop=" + cmdline.ShellQuote(r.cfg.ID) +
			" with the same -prefix and -datacenter, if any")
	} else if ctx.Err() != nil {
		r.screen.Log("commands keep running when this program is interrupted; " +
			"next time, -kill-on-cancel kills them")
	}
}
