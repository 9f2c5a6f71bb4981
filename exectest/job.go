package exectest

import (
	"context"
	"io"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

// A Handler simulates a command on a node and returns the command's exit status. The node calls the
// Handler at the moment that it acknowledges a job, on a separate goroutine for each job.
//
// Like a real command, a Handler keeps running when the node's agent stops or the run's session is
// destroyed. Its context is cancelled by [Server.KillControlGroup], [Server.Reboot] and
// [Server.Close]. Close waits for all Handlers to return.
//
// Some options of package consulexec wrap the command in a shell program, the runner. The Handler
// still receives the original command, once per run, and the node simulates the effect of those
// options. In particular, when WithCommandTimeout or WithKillOnCancel kills the command, the node
// cancels ctx. Whatever the Handler then returns, the result shows exit code 124 for
// WithCommandTimeout, and StateKilled with exit code -1 for WithKillOnCancel. If the Handler does
// not return within 5 s of the cancellation, the node treats the command as killed by SIGKILL.
//
// If the Handler calls [RunCommand], the real runner implements those options instead.
type Handler func(ctx context.Context, j *Job) int

// Answer returns a [Handler] that writes output and immediately exits with the given code.
func Answer(output string, code int) Handler {
	return func(_ context.Context, j *Job) int {
		io.WriteString(j.Output, output)
		return code
	}
}

// NeverExit is a [Handler] that runs until ctx is cancelled.
func NeverExit(ctx context.Context, _ *Job) int {
	<-ctx.Done()
	return 1
}

// A Job describes the command that a [Handler] is asked to run on one node.
type Job struct {
	// Node is the name of the node. Prefix and Session come from the event that announced the job.
	// The job's keys in the KV store are below <Prefix>/<Session>/.
	Node    string
	Prefix  string
	Session string

	// If package consulexec sent the job, Command is the command or script that was passed to that
	// package, Args holds the arguments passed to WithArgs, and Script is nil.
	//
	// If another program, such as "consul exec", sent the job, these fields hold the job as it is
	// stored in Consul. A real agent runs the first of Args, Script and Command that is not empty.
	Command string
	Args    []string
	Script  []byte

	// Dir, Env, Stdin and Timeout hold the values passed to consulexec's WithDir, WithEnv,
	// WithStdin and WithCommandTimeout. Each is zero if its option was not used. The node enforces
	// Timeout by cancelling the Handler's context. The other three have no effect unless the
	// Handler uses them or calls [RunCommand].
	Dir     string
	Env     map[string]string
	Stdin   []byte
	Timeout time.Duration

	// Heartbeat is how long the command may be silent before the agent sends a heartbeat.
	Heartbeat time.Duration

	// Output is the command's standard output. The agent buffers the output, and sends it to Consul
	// when 4096 bytes have accumulated or 500 ms have passed since the last write. Output is safe
	// for concurrent use, and writes to it never fail.
	Output io.Writer

	// Stderr is the command's standard error. It is the same writer as Output, unless the run uses
	// consulexec.WithStderr.
	Stderr io.Writer

	agent    *agent
	raw      runner.Job // the job as the agent read it from the KV store
	sent     *Job       // a copy of the command as passed to the Handler; nil if no Handler ran
	runState *runState  // nil unless the node simulates the runner
}

// KillAgent stops the node's agent immediately, as [Server.KillAgent] does. The Handler keeps
// running.
func (j *Job) KillAgent() {
	j.agent.srv.mu.Lock()
	defer j.agent.srv.mu.Unlock()
	j.agent.node.stopAgent()
}

// Silence makes the agent's next write for this job fail, as if Consul had no leader at that
// moment. The agent stays alive but abandons the job: it writes nothing more about it, not even the
// exit status. To simulate an agent that still reports an exit status, write the status with
// [Job.Put] before calling Silence.
func (j *Job) Silence() {
	j.agent.srv.mu.Lock()
	defer j.agent.srv.mu.Unlock()
	j.agent.silenced = true
}

// Put writes a key below the job's <Prefix>/<Session>/, such as "web-1/exit", and locks the key
// with the job's session. Put reports whether the write succeeded. The write fails if the session
// no longer exists, the agent has stopped, the cluster is closed, another session holds the key, or
// [Job.Silence] was called.
func (j *Job) Put(key string, value []byte) bool {
	return j.agent.put(key, value)
}
