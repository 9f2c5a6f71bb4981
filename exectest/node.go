package exectest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"path"
	"strconv"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

const (
	// chunkSize is the most output that an agent writes to one key, in bytes.
	chunkSize = 4096

	// flushDelay is the time from the command's last write until an agent sends
	// a partial chunk.
	flushDelay = 500 * time.Millisecond

	// raftWrite is the least time between two heartbeats. A job with a Wait of
	// 0 floods the store, as it does in Consul, but the bubble's clock still
	// moves.
	raftWrite = time.Millisecond
)

// A node is a machine in a datacenter. Server.mu guards alive and the fields
// below it.
type node struct {
	name, id, address string
	dc                *datacenter
	services          []service
	meta              map[string]string
	consulServer      bool
	external          bool
	execDisabled      bool
	ackDelay          time.Duration
	repeats           int     // how many more copies of each event reach the node
	run               Handler // nil if RunCommand runs all jobs

	alive       bool
	left        bool // it is out of the catalog; see Server.Leave
	misses      int  // how many more events miss the node
	generation  int  // of its agent; grows when the agent starts or ends
	executions  int
	health      string             // the status of its own check, or empty without one
	ctx         context.Context    // of the node's commands
	killAll     context.CancelFunc // ends ctx
	guards      map[string]*guard  // by the run's ID
	tempDir     string             // empty until its first command
	groups      map[int]*group     // of its agents, by their generation
	commands    map[int]bool       // the process IDs of those that run
	createIndex uint64
	modifyIndex uint64
}

type service struct {
	id, name string
	tags     []string
	port     int
	health   string // the status of its check, or empty without one
}

// A NodeOption configures a node for [Node].
type NodeOption func(*node)

// WithService registers a service with the node's agent. id is both its ID and
// its name.
func WithService(id string, tags ...string) NodeOption { return WithNamedService(id, id, tags...) }

// WithNamedService registers a service whose name differs from its ID, such as
// instance web-1 of the service web.
func WithNamedService(id, name string, tags ...string) NodeOption {
	tags = append([]string{}, tags...)
	return func(n *node) {
		n.services = append(n.services, service{id: id, name: name, tags: tags})
	}
}

// WithMeta adds metadata to the node's entry in the catalog, as node_meta in
// the configuration of an agent does. Each node also has consul-version and
// consul-network-segment.
func WithMeta(meta map[string]string) NodeOption {
	meta = maps.Clone(meta)
	return func(n *node) { maps.Copy(n.meta, meta) }
}

// Run sets the [Handler] that runs the node's jobs. The default is
// [RunCommand].
func Run(h Handler) NodeOption { return func(n *node) { n.run = h } }

// AckAfter sets how long a job's event takes to reach the node. The default is
// 0. On a real LAN it is about 0.2 s, and up to 30 s if gossip misses the node
// at first.
func AckAfter(d time.Duration) NodeOption { return func(n *node) { n.ackDelay = d } }

// MissEvents makes gossip miss the node with the first n events of jobs for it.
// The default is 0. In a real cluster of 5 to 9 nodes, this happens to one or
// two events in a hundred. consulexec sends the job again up to twice, so with
// an n of 1 or 2 the node still runs the command, once.
func MissEvents(n int) NodeOption { return func(node *node) { node.misses = n } }

// RepeatEvents delivers each job's event n more times, as if a proxy had
// repeated the request. The default is 0. Copies arrive one after another, the
// time of [AckAfter] apart. As with a real agent, each copy runs the command
// again if the job is still in Consul, even while the first one runs. The later
// run overwrites output and status of the earlier one.
func RepeatEvents(n int) NodeOption { return func(node *node) { node.repeats = max(n, 0) } }

// ExecDisabled makes the node's agent ignore jobs, which is Consul's default.
func ExecDisabled() NodeOption { return func(n *node) { n.execDisabled = true } }

// Down starts the node with its agent down: the check serfHealth is critical.
// [Server.Start] starts the agent.
func Down() NodeOption { return func(n *node) { n.alive = false } }

// External puts the node into the catalog without an agent. It has no check
// serfHealth and takes no jobs.
func External() NodeOption { return func(n *node) { n.external = true } }

// ConsulServer makes the node a Consul server. Its service consul is in the
// catalog, but the agent does not know it. So WithServiceIDRegexp of consulexec
// does not match it.
func ConsulServer() NodeOption { return func(n *node) { n.consulServer = true } }

// A Handler runs a job on a node and returns the exit status. Each job has a
// goroutine of its own. Like a real command, a Handler goes on when its agent
// or the run's session has ended. ctx ends with [Server.KillControlGroup] and
// [Server.Close], which waits for all Handlers.
//
// Some options of consulexec wrap the command in a shell program, the runner.
// The Handler still gets the command itself, once for each run, and the node
// does what the options ask for:
//
//   - WithCommandTimeout and WithKillOnCancel end ctx. The exit status is then
//     124 or 143, whatever the Handler returns. A Handler that does not return
//     within 5 s counts as killed: its output is ignored from then on, and the
//     status is 137 instead of 143.
//   - WithMaxOutput limits the output, and WithStderr keeps [Job.Stderr] apart.
//   - WithRecovery and WithID keep output and status, for as long as a real
//     node does.
//   - Any other status is cut to its lowest 8 bits, as in a shell.
//
// If the Handler calls [RunCommand], real shells do all this instead.
type Handler func(ctx context.Context, j *Job) int

// A Job is a command for one node, as a [Handler] gets it.
type Job struct {
	Node    string
	Prefix  string
	Session string

	// Command and Args are what consulexec was given: the command or script, and the
	// arguments of WithArgs. Script is nil.
	//
	// If another program such as `consul exec` has sent the job, the fields are those
	// of the job. An agent runs Args. If there are none, it runs Script, or else Command.
	Command string
	Args    []string
	Script  []byte

	// Env, Stdin and Timeout are the values of WithEnv, WithStdin and
	// WithCommandTimeout of consulexec, or zero. Only Timeout has an effect by itself:
	// it ends the Handler's context.
	Env     map[string]string
	Stdin   []byte
	Timeout time.Duration

	// Wait is how long the command may be silent before the agent sends a
	// heartbeat.
	Wait time.Duration

	// Output takes the command's stdout. The agent sends a piece when it has 4096
	// bytes, or 500 ms after the last write. Writes never fail, and several
	// goroutines may write.
	Output io.Writer

	// Stderr takes the command's stderr. It is the same as Output, unless consulexec
	// was given WithStderr.
	Stderr io.Writer

	agent *agent
	raw   runner.Job // as the agent has it
	guard *guard     // of the run, if the node plays the runner
}

// Die ends the node's agent at once, as [Server.Kill] does. The Handler goes
// on.
func (j *Job) Die() {
	j.agent.srv.mu.Lock()
	defer j.agent.srv.mu.Unlock()
	j.agent.node.setAlive(false)
}

// Silence makes the agent's next write fail, as if Consul had no leader at that
// moment. The agent then writes nothing more of this job, not even its exit,
// but stays alive. To report an exit all the same, call [Job.Put] before.
func (j *Job) Silence() {
	j.agent.srv.mu.Lock()
	defer j.agent.srv.mu.Unlock()
	j.agent.silenced = true
}

// Put writes a key of the job, such as web-1/exit, and locks it with the job's
// session. It returns false if it could not: the session, the agent or the
// cluster has ended, another session holds the key, or [Job.Silence] was
// called.
func (j *Job) Put(key string, value []byte) bool { return j.agent.put(key, value) }

// Answer returns a [Handler] that writes output and exits with code at once.
func Answer(output string, code int) Handler {
	return func(_ context.Context, j *Job) int {
		io.WriteString(j.Output, output)
		return code
	}
}

// NeverExit is a [Handler] that runs until ctx ends.
func NeverExit(ctx context.Context, _ *Job) int {
	<-ctx.Done()
	return 1
}

// An agent runs one job on its node.
type agent struct {
	srv        *Server
	node       *node
	generation int // the node's, when the event arrived
	job        payload
	delay      time.Duration // from the event to the ack
	silenced   bool          // Server.mu guards it

	writes chan []byte   // the command's output
	done   chan struct{} // closed when nobody receives from writes
	chunk  int           // the number of the next chunk
}

// execute runs the agent's whole job: read, ack, output, exit.
func (a *agent) execute() {
	defer close(a.done)
	if !sleep(a.srv.ctx, a.delay) {
		return
	}
	j, ok := a.readJob()
	if !ok || !a.report("ack", nil) {
		return
	}
	exited := make(chan int, 1)
	run := a.prepare(j)
	a.srv.start(func() {
		code := 1
		defer func() { exited <- code }()
		code = run()
	})
	a.report("exit", []byte(strconv.Itoa(a.follow(j.Wait, exited))))
}

// follow reports output and heartbeats until the command exits. It returns the
// exit status, or 255 as soon as a write fails.
func (a *agent) follow(wait time.Duration, exited <-chan int) int {
	heartbeat := time.NewTimer(max(wait, raftWrite))
	defer heartbeat.Stop()
	flush := time.NewTimer(flushDelay)
	flush.Stop()
	defer flush.Stop()

	var buf []byte
	for {
		var chunk []byte
		select {
		case data := <-a.writes:
			buf = append(buf, data...)
			flush.Reset(flushDelay)
			if len(buf) < chunkSize {
				continue
			}
			chunk = buf[:len(buf)/chunkSize*chunkSize]
			if len(chunk) == len(buf) {
				flush.Stop()
			}
		case <-flush.C:
			chunk = buf
		case code := <-exited:
			if len(buf) > 0 && !a.reportOutput(buf) {
				return 255
			}
			return code
		case <-heartbeat.C:
		case <-a.srv.ctx.Done():
			return 255
		}
		if !a.reportOutput(chunk) {
			return 255
		}
		buf = bytes.Clone(buf[len(chunk):])
		heartbeat.Reset(max(wait, raftWrite))
	}
}

// reportOutput writes output in chunks. Empty output makes one empty chunk: a
// heartbeat.
func (a *agent) reportOutput(output []byte) bool {
	for {
		n := min(len(output), chunkSize)
		if !a.report(fmt.Sprintf("out/%05x", a.chunk), output[:n]) {
			return false
		}
		a.chunk++
		if output = output[n:]; len(output) == 0 {
			return true
		}
	}
}

// Write passes output to the agent. It discards the output when the agent has
// ended.
func (a *agent) Write(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	select {
	case a.writes <- bytes.Clone(p):
	case <-a.done:
	}
	return len(p), nil
}

func (a *agent) readJob() (*Job, bool) {
	a.srv.mu.Lock()
	defer a.srv.mu.Unlock()
	e := a.node.dc.kv.get(path.Join(a.job.Prefix, a.job.Session, "job"))
	if e == nil || a.generation != a.node.generation {
		return nil, false
	}
	var spec struct {
		runner.Job
		Wait time.Duration
	}
	if err := json.Unmarshal(e.Value, &spec); err != nil {
		return nil, false
	}
	j := &Job{
		Node: a.node.name, Prefix: a.job.Prefix, Session: a.job.Session,
		Command: spec.Command, Args: spec.Args, Script: spec.Script, Wait: spec.Wait,
		Output: a, Stderr: a, agent: a, raw: spec.Job,
	}
	if command, args, ok := given(spec.Job); ok {
		j.Command, j.Args = command, args
	}
	return j, true
}

// report writes a key below the node's name.
func (a *agent) report(key string, value []byte) bool {
	return a.put(path.Join(a.node.name, key), value)
}

// put writes a key of the job and locks it with the session, as agents do for
// every write.
func (a *agent) put(key string, value []byte) bool {
	a.checkAlive()
	a.srv.mu.Lock()
	defer a.srv.mu.Unlock()
	if a.srv.closed || a.silenced || a.generation != a.node.generation {
		return false
	}
	dc := a.node.dc
	op := kvOp{Verb: "lock", Key: path.Join(a.job.Prefix, a.job.Session) + "/" + key, Value: bytes.Clone(value), Session: a.job.Session}
	_, ok, _ := dc.write(op, dc.next())
	dc.changed.notify()
	return ok
}
