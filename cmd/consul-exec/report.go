package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/consulexec/consulexec"
)

// report runs the job and prints what happens. It returns the exit status of
// the program.
func report(ctx context.Context, e *consulexec.Exec, job *job, format format, screen *screen) int {
	result, expected, isNews := follow(ctx, e, job, format, screen)
	err := result.Err()
	status := statusOf(result)
	if job.format == "raw" {
		status = ofCommand(result)
	}
	var unwritten error
	if job.failedFile != "" {
		if unwritten = writeFailedFile(job, result, strangers(ctx, e, job, expected, result), status); unwritten != nil {
			status = cmp.Or(status, job.failure())
		}
	}
	problem := inFlags(err)
	if job.format == "raw" && strings.HasSuffix(problem, fmt.Sprintf(": exit status %d", status)) {
		problem = ""
	}
	if screen.watched && result.Replayed && result.Done {
		screen.err(strings.TrimSuffix("nothing new: other calls have reported this; "+problem, "; "))
	} else if isNews && problem != "" {
		screen.err(problem)
	}
	if unwritten != nil {
		screen.err(unwritten.Error())
	}
	if goesOn := func(n consulexec.NodeResult) bool { return n.State == consulexec.StateRunning }; !job.killOnCancel && (job.id != "" || ctx.Err() != nil) && slices.ContainsFunc(result.Nodes, goesOn) {
		screen.err(howToEnd(job))
	}
	if isNews {
		format.end(result, errors.Join(err, unwritten), status)
	}
	if cause := context.Cause(ctx); cause != nil && result.Done {
		screen.err(cause.Error()) // a write failed at the very end
		return job.failure()
	}
	return status
}

// follow prints the events of the run until its end. expected is nil if nobody knows the
// nodes. For isNews see news.settle.
func follow(ctx context.Context, e *consulexec.Exec, job *job, format format, screen *screen) (result *consulexec.Result, expected []string, isNews bool) {
	tally := newTally(job.format == "text", job.id != "")
	forPeople := job.format == "text" || job.format == "group"
	news := &news{format: format, old: tally.old, all: job.id == "" || job.verbose || !forPeople}
	pieces := newPieces(job.lines || screen.onTerminal && job.format == "text")
	handle := func(event consulexec.Event) {
		tally.count(event)
		news.event(event)
		screen.progress(tally.String())
	}
	var submitted time.Time
	for event := range withPauses(e.Events(ctx)) {
		if text := tally.waiting(); text != "" && screen.watched && forPeople {
			screen.err(text)
		}
		if event.Type == consulexec.EventTargets {
			expected = event.Nodes
		} else if event.Type == consulexec.EventSubmit {
			submitted = event.Time
		}
		if tally.begins(event) && screen.watched {
			screen.err(runningOn(expected, tally.old, job))
		}
		switch event.Type {
		case pause:
			screen.settle()
			continue
		case consulexec.EventOutput:
			if event.Output = pieces.add(event.Node, event.Output); len(event.Output) == 0 {
				continue
			}
		case consulexec.EventExit, consulexec.EventLost:
			pieces.release(event.Node, handle)
		}
		handle(event)
	}
	result, _ = e.Wait() // it has the error too
	for _, n := range result.Nodes {
		pieces.release(n.Node, handle) // of commands that still run
	}
	if job.id != "" { // any node can write that others have taken the command before
		expected = slices.DeleteFunc(expected, func(name string) bool {
			n, _ := result.Node(name)
			return !n.Acked.After(submitted)
		})
		expected = append(expected, job.names...)
	}
	screen.progress("")
	return result, expected, news.settle(result)
}

// pause is the type of an event that says that nothing has happened for a moment.
const pause consulexec.EventType = 0

// withPauses adds pauses to the events of a run, at least one at the end. The loop must not
// be left before.
func withPauses(events iter.Seq[consulexec.Event]) iter.Seq[consulexec.Event] {
	return func(yield func(consulexec.Event) bool) {
		came, handled := make(chan consulexec.Event), make(chan struct{})
		go func() { // until the run ends
			defer close(came)
			for event := range events {
				came <- event
				<-handled // what a gate asks comes after it
			}
		}()
		for {
			select {
			case event, more := <-came:
				if yield(event); !more { // that was a pause
					return
				}
				handled <- struct{}{}
			case <-time.After(200 * time.Millisecond):
				yield(consulexec.Event{})
			}
		}
	}
}

// howToEnd says how commands end that go on after the run.
func howToEnd(job *job) string {
	if job.id != "" {
		id := job.id
		if special.MatchString(id) {
			id = "'" + strings.ReplaceAll(id, "'", `'\''`) + "'"
		}
		return fmt.Sprintf("to end the commands, run consul-exec -stop=%s with the same -prefix and -datacenter, if any", id)
	}
	return "commands go on when this program is interrupted; next time, -kill-on-cancel ends them"
}

// onOneNode returns the run on the only node that matches, or an error if there are
// others.
func onOneNode(ctx context.Context, e *consulexec.Exec, job *job) (*consulexec.Exec, error) {
	names, err := e.Targets(ctx)
	for name := range absent(err) {
		names = append(names, name)
	}
	if len(names) > 1 {
		err = fmt.Errorf("-format=raw prints the output of one node, and %d match: %s; -max-nodes=1 takes any of them", len(names), brief(names))
	} else if len(names) == 1 && job.id != "" && errors.Is(err, consulexec.ErrNoTargets) {
		err = nil // it may have run the command before it went down
	}
	if err != nil {
		return nil, err
	}
	return consulexec.New(job.command, append(job.options, consulexec.WithNodes(names...))...)
}

// runningOn says on which nodes the job runs, if that is known. Not on old ones: they have run
// it before.
func runningOn(nodes []string, old map[string]bool, job *job) string {
	fresh := slices.DeleteFunc(slices.Clone(nodes), func(name string) bool { return old[name] })
	all := ""
	if !job.selects {
		all = "all "
	}
	switch n := len(nodes); {
	case n == 0:
		return "running on all nodes that match; Consul does not say which"
	case len(fresh) < n:
		return fmt.Sprintf("running on %d of %d nodes, as the others have run it before: %s", len(fresh), n, brief(fresh))
	case job.maxNodes > 0 && job.maxNodes < n:
		return fmt.Sprintf("running on %d of %d nodes: %s", job.maxNodes, n, brief(nodes))
	case n == 1:
		return "running on 1 node: " + brief(nodes)
	default:
		return fmt.Sprintf("running on %s%d nodes: %s", all, n, brief(nodes))
	}
}

// statusOf returns the exit status for a result. A failed command counts before nodes that
// did not answer.
func statusOf(result *consulexec.Result) int {
	failed := func(n consulexec.NodeResult) bool { return n.State == consulexec.StateExited && n.ExitCode != 0 }
	switch {
	case !result.Done || len(result.Nodes) == 0:
		return 1
	case slices.ContainsFunc(result.Nodes, failed):
		return 2
	case result.Err() != nil:
		return 3
	}
	return 0
}

// lacksOutput reports whether the status of the command is known from another call, but the node
// can't be asked for the output.
func lacksOutput(n consulexec.NodeResult) bool {
	return n.Replayed && n.State == consulexec.StateExited && n.Truncated && n.OutputBytes == 0
}

// ofCommand returns the exit status of -format=raw.
func ofCommand(result *consulexec.Result) int {
	for _, n := range result.Nodes {
		if n.State == consulexec.StateExited && (n.ExitCode > 0 || n.Err == nil && result.Done && !lacksOutput(n)) {
			return min(n.ExitCode, 255) // the system takes 256 for 0
		}
	}
	return 255
}

// list prints the nodes that match, and returns the exit status of the program. -nodes-file
// reads what it prints.
func list(ctx context.Context, e *consulexec.Exec, job *job, screen *screen) int {
	names, err := e.Targets(ctx)
	if job.format == "json" {
		printJSON(screen, consulexec.Event{Type: consulexec.EventTargets, Time: time.Now(), Nodes: names})
	} else {
		for _, name := range names {
			screen.out(label(name) + "\n")
		}
	}
	found := len(names)
	for name, reason := range absent(err) {
		found++
		if job.format == "json" {
			printJSON(screen, consulexec.Event{
				Type: consulexec.EventLost, Time: time.Now(), Node: name,
				State: consulexec.StateNoResponse, Err: fmt.Errorf("%v (%w)", consulexec.StateNoResponse, reason),
			})
		} else {
			screen.out(label(name) + " # " + visible(reason.Error()) + "\n")
		}
	}
	if err != nil {
		screen.err(inFlags(err))
	}
	switch {
	case found == 0, ctx.Err() != nil:
		return 1
	case err != nil:
		return 3
	}
	return 0
}

// absent returns the nodes that can't answer, and why, from the error of Targets.
func absent(err error) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		all, _ := err.(interface{ Unwrap() []error })
		if all == nil {
			return
		}
		for _, err := range all.Unwrap() {
			if reason := errors.Unwrap(err); reason != nil && !yield(strings.TrimSuffix(err.Error(), ": "+reason.Error()), reason) {
				return
			}
		}
	}
}

// stop stops a run, prints what has become of its nodes, and returns the exit status of the
// program.
func stop(ctx context.Context, job *job, screen *screen) int {
	result, err := consulexec.Stop(ctx, job.stop, job.options...)
	if job.format == "json" {
		printJSON(screen, result)
		result.Nodes = nil
	}
	for _, n := range result.Nodes {
		text := n.State.String()
		if n.State == consulexec.StateExited {
			text = fmt.Sprintf("finished with exit code %d", n.ExitCode)
		}
		screen.out(fmt.Sprintf("==> %s: %s\n", label(n.Node), text))
	}
	switch {
	case err == nil:
		return 0
	case ctx.Err() == nil && result.Submitted:
		screen.err(inFlags(err))
		return 3
	}
	screen.err(inFlags(err))
	return 1
}

// strangers returns the nodes that failed and were not selected. Any node can make the run
// believe that others have taken the job. The catalog knows those that have just joined. Without
// the catalog, a name shows whether -node selects it, but not whether -service does.
func strangers(ctx context.Context, e *consulexec.Exec, job *job, expected []string, result *consulexec.Result) []string {
	known := expected != nil
	slices.Sort(expected)
	ending := ctx.Err() != nil || errors.Is(result.Err(), consulexec.ErrStopped) // then an ack adds a lost node without Acked
	var names []string
	for _, n := range result.Nodes {
		if _, found := slices.BinarySearch(expected, n.Node); !found && n.Err != nil && (ending && n.State == consulexec.StateLost || !n.Acked.IsZero()) {
			names = append(names, n.Node)
		}
	}
	if names == nil {
		return nil
	}
	if !known {
		return slices.DeleteFunc(names, func(name string) bool {
			matches, _ := regexp.MatchString(job.node, name) // the library has checked it
			return matches && job.service == ""
		})
	}
	selected, err := e.Targets(context.WithoutCancel(ctx))
	for name := range absent(err) {
		selected = append(selected, name)
	}
	return slices.DeleteFunc(names, func(name string) bool { return slices.Contains(selected, name) })
}

// writeFailedFile writes the names of the nodes on which the command did not succeed, for
// another run on these. So it leaves out strangers, and names that would be read as others.
//
// For -nodes and -nodes-file, the names include nodes that never got the job. An empty file
// says that nothing is left to do. So if the job failed and no node can be named, the
// file stays as it was, unless all nodes of -nodes and -nodes-file are well.
func writeFailedFile(job *job, result *consulexec.Result, strangers []string, status int) error {
	names := slices.Clone(job.names)
	for _, n := range result.Nodes {
		if n.Err != nil {
			names = append(names, n.Node)
		}
	}
	names = slices.DeleteFunc(names, func(name string) bool {
		n, _ := result.Node(name)
		return n.Err == nil && n.State == consulexec.StateExited
	})
	slices.Sort(names)
	names = slices.Compact(names)
	unfit := func(name string) bool { return label(name) != name || slices.Contains(strangers, name) }
	leftOut := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !unfit(name) })
	names = slices.DeleteFunc(names, unfit)
	if len(names) == 0 && status != 0 && job.names == nil {
		return errors.New("-failed-file was not written: no node can be named")
	}
	var text strings.Builder
	for _, name := range names {
		text.WriteString(name + "\n")
	}
	if err := os.WriteFile(job.failedFile, []byte(text.String()), 0o666); err != nil {
		return fmt.Errorf("-failed-file: %w; it should have %s", err, fold(names))
	}
	if len(leftOut) > 0 {
		return fmt.Errorf("-failed-file leaves out %s: not known to be selected, or no list can have this name", brief(leftOut))
	}
	return nil
}
