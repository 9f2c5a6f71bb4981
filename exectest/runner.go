package exectest

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

const (
	// deadLife is how much longer than others the guard of a dead runner stays. A real
	// one stays until somebody has asked.
	deadLife = 2 * time.Minute

	// The statuses of a command that the timeout, SIGTERM or SIGKILL has ended.
	timedOut   = runner.StatusTimedOut
	terminated = 128 + 15
	killed     = 128 + 9

	// turnedAway is what an agent reports of a second copy of a job, which ends by
	// SIGKILL.
	turnedAway = -1
)

// A guard is what a scripted node knows of a run under the runner, and plays
// the runner's part. A real node has a directory for each run. Server.mu guards
// the fields from cancel on.
type guard struct {
	srv  *Server
	id   string // of the run
	spec runner.Spec

	cancel     context.CancelFunc // ends the Handler's context
	real       bool               // RunCommand runs it, and the node's shells do the rest
	begun      bool               // the output of these shells has begun
	ending     bool               // the command was told to end
	timedOut   bool               // by the timeout
	note       *runner.Trailer    // how it is over, or nil
	output     []byte             // what the runner passes on
	errors     []byte             // the standard error, if it comes apart
	more       bool               // there was more than that
	dispatches map[string]bool    // those that came
	asked      string             // the dispatch of the newest question
	expires    time.Time          // when the node forgets the run, once it is over
	changed    signal             // there is more output, it is over, or there is a newer question
}

// guard returns the guard of a run, or nil. The caller holds Server.mu.
func (n *node) guard(id string) *guard {
	g := n.guards[id]
	if g == nil || g.real || g.note == nil || time.Now().Before(g.expires) {
		return g
	}
	delete(n.guards, id)
	return nil
}

// removeGuards removes what real runners have outside of the nodes' temporary directories.
// The processes that would do so later are gone.
func (s *Server) removeGuards() {
	names, _ := filepath.Glob(s.tempDir + "/*/" + runner.SweeperFilePrefix + "*") // of the sweepers; the patterns are valid
	for id := range s.runs {
		guards, _ := filepath.Glob("/dev/shm/" + runner.RunFilePrefix + id + "*")
		names = append(names, guards...)
	}
	for _, name := range names {
		os.RemoveAll("/dev/shm/" + filepath.Base(name))
	}
}

// prepare returns what the agent does with a job. It decides that at once, as a
// real node makes the guard by one system call.
func (a *agent) prepare(j *Job) (run func() int) {
	a.srv.mu.Lock()
	defer a.srv.mu.Unlock()
	n, ctx := a.node, a.node.ctx
	p, ok := runner.Decode(j.raw)
	g := n.guard(p.RunID)
	first := ok && p.Action == runner.ActionStart && g == nil
	if !ok || first {
		n.executions++
	}
	if ok {
		a.srv.runs[p.RunID] = true
	}
	switch {
	case n.run == nil || g != nil && g.real:
		return func() int { return RunCommand(ctx, j) }
	case !ok:
		return func() int { return n.run(ctx, j) }
	case g == nil:
		g = &guard{srv: a.srv, id: p.RunID, spec: p.Spec, dispatches: make(map[string]bool), changed: make(signal)}
		n.guards[p.RunID] = g
	}
	if g.dispatches[p.Dispatch] {
		return func() int { return turnedAway }
	}
	g.dispatches[p.Dispatch] = true
	if first {
		ctx, g.cancel = context.WithCancel(ctx)
		return func() int { return g.start(ctx, j, p) }
	}
	if g.cancel == nil { // nothing has started the command
		g.finish(runner.Trailer{NeverStarted: true}, 0)
	}
	g.asked = p.Dispatch
	g.changed.notify()
	return func() int {
		if p.Action == runner.ActionKill {
			g.end(false)
		}
		return g.report(ctx, j, p, false)
	}
}

// start runs the command, and returns the status that the runner reports. To the Handler
// the job describes the command, not the runner around it.
func (g *guard) start(ctx context.Context, j *Job, p runner.Request) int {
	defer g.cancel()
	j.Command, j.Args, j.Script = p.Spec.Command, p.Spec.Args, nil
	j.Env, j.Stdin, j.Timeout = p.Spec.Env, p.Spec.Stdin, p.Spec.Timeout
	j.Output, j.Stderr, j.guard = g, g, g
	if g.spec.Stderr {
		j.Stderr = (*errorWriter)(g)
	}
	if j.Timeout > 0 {
		timer := time.AfterFunc(j.Timeout, func() { g.end(true) })
		defer timer.Stop()
	}
	g.srv.start(func() {
		status := 1
		defer func() { g.exited(status) }()
		status = j.agent.node.run(ctx, j)
	})
	return g.report(ctx, j, p, true)
}

// exited records what the Handler returned.
func (g *guard) exited(status int) {
	g.srv.mu.Lock()
	defer g.srv.mu.Unlock()
	switch {
	case g.timedOut:
		status = timedOut
	case g.ending && status != killed:
		status = terminated
	}
	g.finish(runner.Trailer{Status: status & 0xff, Length: int64(len(g.output)), Killed: g.ending && !g.timedOut, TimedOut: g.timedOut, OverLimit: g.more}, 0)
}

// finish records how the command is over, unless it is already. The node remembers it
// for longer than the job says. The caller holds Server.mu.
func (g *guard) finish(note runner.Trailer, longer time.Duration) {
	if g.note == nil {
		g.note, g.expires = &note, time.Now().Add(g.spec.Retention+longer)
		g.changed.notify()
	}
}

// end tells the command to end, and cuts it off if it goes on.
func (g *guard) end(late bool) {
	g.srv.mu.Lock()
	defer g.srv.mu.Unlock()
	if g.ending || g.note != nil || g.real {
		return
	}
	g.ending, g.timedOut = true, late
	g.cancel()
	time.AfterFunc(runner.KillDelay, func() { g.exited(killed) })
}

// die records that the runner was killed. The caller holds Server.mu.
func (g *guard) die() {
	if !g.real {
		g.finish(runner.Trailer{RunnerDied: true}, deadLife)
	}
}

// stepOut leaves the run to the node's shells.
func (g *guard) stepOut() {
	g.srv.mu.Lock()
	defer g.srv.mu.Unlock()
	if !g.ending && g.note == nil {
		g.real = true
		g.changed.notify()
	}
}

// Write takes output of the command.
func (g *guard) Write(p []byte) (int, error) {
	g.srv.mu.Lock()
	defer g.srv.mu.Unlock()
	if g.note != nil {
		return len(p), nil
	}
	passed := p
	if g.real && !g.begun { // report has said that the output begins
		_, passed, g.begun = bytes.Cut(p, runner.Begin(g.id))
	}
	if limit := g.spec.MaxOutput - int64(len(g.output)); !g.real && g.spec.MaxOutput != runner.NoLimit && int64(len(p)) > limit {
		passed, g.more = p[:limit], true
	}
	g.output = append(g.output, passed...)
	g.changed.notify()
	return len(p), nil
}

// An errorWriter takes the standard error of a command whose caller wants it apart.
type errorWriter guard

func (g *errorWriter) Write(p []byte) (int, error) {
	g.srv.mu.Lock()
	defer g.srv.mu.Unlock()
	if g.note == nil {
		g.errors = append(g.errors, p...)
	}
	return len(p), nil
}

// report passes output and note on to the agent of a job, which has started the command or
// asks for it. It returns the job's exit status.
func (g *guard) report(ctx context.Context, j *Job, p runner.Request, started bool) int {
	for from, begun := p.From, false; ; begun = true {
		g.srv.mu.Lock()
		var part []byte
		if started || p.Spec.RetainOutput {
			part = g.output[min(from, int64(len(g.output))):]
		}
		note, real, changed, newer := g.note, g.real, g.changed, g.asked != p.Dispatch
		g.srv.mu.Unlock()
		switch {
		case started: // nothing ends this job before the command
		case real && !begun:
			return RunCommand(ctx, j)
		case real || newer && note == nil: // consulexec asks again
			return turnedAway
		}
		if !begun {
			if note != nil && !started {
				j.agent.Write(note.OutcomeFrame(g.id))
			}
			j.agent.Write(runner.Begin(g.id))
		}
		j.agent.Write(part)
		from += int64(len(part))
		if note != nil {
			if !started || !real && !note.RunnerDied {
				if len(g.errors) > 0 {
					j.agent.Write(runner.StderrFrame(g.id, g.errors))
				}
				j.agent.Write(note.Text(g.id))
			}
			if !started {
				return 0
			}
			return note.JobStatus()
		}
		select {
		case <-changed:
		case <-g.srv.ctx.Done():
			return 1
		}
	}
}
