package exectest

// This file simulates how a Consul agent executes a job. It is modelled on agent/remote_exec.go in
// Consul.

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"path"
	"slices"
	"strconv"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

const (
	// chunkSize is the most output that an agent writes to one key, in bytes.
	chunkSize = 4096

	// flushDelay is how long an agent waits after the command's last write before it sends a
	// partial chunk.
	flushDelay = 500 * time.Millisecond

	// minHeartbeatInterval simulates the time that a write through Raft takes. A job whose
	// heartbeat interval is 0 floods the KV store with heartbeats, as it does in Consul. Without
	// this minimum, the flood would also keep the clock of a synctest bubble from advancing.
	minHeartbeatInterval = time.Millisecond

	// exitAgentFailed is the exit status that an agent reports if it cannot start the
	// command or write its output.
	exitAgentFailed = 255
)

// An agent simulates how a node's Consul agent handles one event that announces a job. If the event
// reaches the node several times, each copy is handled by a separate agent value.
type agent struct {
	srv        *Server
	node       *node
	generation int // node.generation when the event was fired; see hasStopped
	payload    eventPayload
	delay      time.Duration // how long the event takes to reach the node

	output    chan []byte   // carries the command's output
	done      chan struct{} // closed when execute no longer receives from output
	nextChunk int           // used only by execute's goroutine
	silenced  bool          // see Job.Silence; guarded by Server.mu
}

// execute reads the job, acknowledges it, starts the command, and reports its output
// and exit status. It runs on a goroutine of its own.
func (a *agent) execute() {
	defer close(a.done)

	if !sleep(a.srv.ctx, a.delay) {
		return
	}
	job, ok := a.readJob()
	if !ok {
		return
	}
	exited := make(chan int, 1) // buffered, because the command may outlive execute
	if !a.acknowledge(job, exited) {
		return
	}

	status := a.streamOutput(max(job.Heartbeat, minHeartbeatInterval), exited)
	a.report("exit", []byte(strconv.Itoa(status)))
}

// acknowledge writes the ack and starts the job, whose exit status will be sent to exited. It
// reports whether the write succeeded. Both steps happen in one critical section, so that a test
// that sees the ack cannot stop the agent before the command has started.
func (a *agent) acknowledge(job *Job, exited chan<- int) bool {
	a.stopIfSignalled()

	a.srv.mu.Lock()
	defer a.srv.mu.Unlock()
	if !a.putLocked(path.Join(a.node.name, "ack"), nil) {
		return false
	}

	wait := a.startJob(job)
	a.srv.wg.Go(func() { exited <- wait() })
	return true
}

// startHandler calls the node's Handler on a new goroutine, and returns once that goroutine is
// running. When the Handler ends, the goroutine calls exited with the exit status. The caller holds
// Server.mu.
func (a *agent) startHandler(ctx context.Context, job *Job, exited func(status int)) {
	job.sent = job.cloneCommand()

	running := make(chan struct{})
	a.srv.wg.Go(func() {
		status := 1 // reported if the Handler calls runtime.Goexit, as t.Fatal does
		defer func() { exited(status) }()

		close(running)
		status = a.node.handler(ctx, job)
	})
	<-running
}

// A jobDocument is the JSON value that is stored under the key "job".
type jobDocument struct {
	runner.Job // embedded, because its fields are at the top level in JSON
	Wait       time.Duration
}

// A jobParser parses jobs, and caches the most recent result. In a large cluster, parsing the same
// job again for each node would take a third of a test's time.
type jobParser struct {
	text     []byte // empty before the first job
	document jobDocument
}

// parse returns the job that text encodes. The result is a copy, which the caller may modify.
func (p *jobParser) parse(text []byte) (jobDocument, error) {
	if len(p.text) == 0 || !bytes.Equal(text, p.text) {
		var parsed jobDocument
		if err := json.Unmarshal(text, &parsed); err != nil {
			return jobDocument{}, err
		}
		p.text = bytes.Clone(text)
		p.document = parsed
	}

	document := p.document
	document.Args = slices.Clone(document.Args)
	document.Script = bytes.Clone(document.Script)
	return document, nil
}

// readJob reads the job from the KV store. It returns false if the job is missing or malformed, or
// if the node's agent has stopped since the event was fired.
func (a *agent) readJob() (*Job, bool) {
	a.srv.mu.Lock()
	defer a.srv.mu.Unlock()

	stored := a.node.dc.kv.get(path.Join(a.payload.Prefix, a.payload.Session, "job"))
	if stored == nil || a.hasStopped() {
		return nil, false
	}

	document, err := a.srv.jobParser.parse(stored.Value)
	if err != nil {
		return nil, false
	}

	job := &Job{
		Node:      a.node.name,
		Prefix:    a.payload.Prefix,
		Session:   a.payload.Session,
		Command:   document.Command,
		Args:      document.Args,
		Script:    document.Script,
		Heartbeat: document.Wait,
		Output:    a,
		Stderr:    a,
		agent:     a,
		raw:       document.Job,
	}
	if command, args, ok := runner.DecodePlain(document.Job); ok {
		job.Command = command
		job.Args = args
	}
	return job, true
}

// streamOutput writes output and heartbeats to the KV store until the command exits, and returns
// the exit status. If a write fails, it immediately returns exitAgentFailed.
func (a *agent) streamOutput(heartbeatInterval time.Duration, exited <-chan int) int {
	heartbeat := time.NewTimer(heartbeatInterval)
	defer heartbeat.Stop()

	flush := time.NewTimer(flushDelay)
	flush.Stop() // this timer runs only while output is buffered
	defer flush.Stop()

	var buffered []byte
	for {
		var due []byte // the prefix of buffered to send in this iteration

		select {
		case data := <-a.output:
			buffered = append(buffered, data...)
			flush.Reset(flushDelay)
			if len(buffered) < chunkSize {
				continue
			}

			partial := len(buffered) % chunkSize
			due = buffered[:len(buffered)-partial]
			if partial == 0 {
				flush.Stop()
			}

		case <-flush.C:
			due = buffered

		case <-heartbeat.C:
			due = nil // a heartbeat is an empty chunk, even if output is buffered

		case status := <-exited:
			if len(buffered) > 0 && !a.reportOutput(buffered) {
				return exitAgentFailed
			}
			return status

		case <-a.srv.ctx.Done():
			return exitAgentFailed
		}

		if !a.reportOutput(due) {
			return exitAgentFailed
		}
		buffered = bytes.Clone(buffered[len(due):])
		heartbeat.Reset(heartbeatInterval)
	}
}

// reportOutput writes output in chunks, and reports whether all writes succeeded. If output is
// empty, reportOutput writes one empty chunk, which serves as a heartbeat.
func (a *agent) reportOutput(output []byte) bool {
	for {
		size := min(len(output), chunkSize)
		if !a.report(chunkKey(a.nextChunk), output[:size]) {
			return false
		}
		a.nextChunk++

		output = output[size:]
		if len(output) == 0 {
			return true
		}
	}
}

// skipChunkLocked leaves a gap in the numbers of the chunks, as if a key had been deleted. It then
// writes a heartbeat, because only a later chunk reveals the gap. The caller holds Server.mu.
func (a *agent) skipChunkLocked() {
	a.putLocked(path.Join(a.node.name, chunkKey(a.nextChunk+1)), nil)
	a.nextChunk += 2
}

// chunkKey returns the key of a chunk of output, within the folder of its node.
func chunkKey(number int) string {
	return fmt.Sprintf("out/%05x", number)
}

// Write passes the command's output to the agent. It discards the output if the agent
// has abandoned the job.
func (a *agent) Write(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}

	select {
	case a.output <- bytes.Clone(p):
	case <-a.done:
	}
	return len(p), nil
}

// report writes <Prefix>/<Session>/<node name>/<key>, and reports whether the write succeeded.
func (a *agent) report(key string, value []byte) bool {
	return a.put(path.Join(a.node.name, key), value)
}

// put writes <Prefix>/<Session>/<key> and locks it with the job's session, as real agents do for
// every write. It reports whether the write succeeded.
func (a *agent) put(key string, value []byte) bool {
	a.stopIfSignalled()

	a.srv.mu.Lock()
	defer a.srv.mu.Unlock()
	return a.putLocked(key, value)
}

// putLocked is like put, but the caller holds Server.mu.
func (a *agent) putLocked(key string, value []byte) bool {
	if a.srv.closed || a.silenced || a.hasStopped() {
		return false
	}

	op := kvOp{
		Verb:    "lock",
		Key:     path.Join(a.payload.Prefix, a.payload.Session) + "/" + key,
		Value:   bytes.Clone(value),
		Session: a.payload.Session,
	}
	dc := a.node.dc
	_, ok, _ := dc.write(op, dc.nextIndex()) // ok is false after an error, too
	dc.changed.notify()
	return ok
}

// hasStopped reports whether the node's agent has stopped since the event was fired,
// even if it has started again. The caller holds Server.mu.
func (a *agent) hasStopped() bool {
	return a.generation != a.node.generation
}
