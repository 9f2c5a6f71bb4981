package exectest

import (
	"context"
	"io"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

// A Handler runs a job on a node and returns the exit status. Each job has a goroutine of its own.
// The Handler is called at the moment at which the node acknowledges the job. Like a real command, it
// keeps running when its agent stops or the run's session is destroyed. ctx is cancelled by
// [Server.KillControlGroup] and [Server.Reboot], and by [Server.Close], which waits for all Handlers.
//
// Some options of package consulexec wrap the command in a shell program, the runner. The Handler
// still gets the command itself, once for each run, and the node simulates those options.
// WithCommandTimeout and WithKillOnCancel cancel ctx. The exit status is then 124 or 143, whatever
// the Handler returns. A Handler that does not return within 5 s counts as killed by SIGKILL.
//
// If the Handler calls [RunCommand], the real runner does all this instead.
type Handler func(ctx context.Context, j *Job) int

// Answer returns a [Handler] that writes output and exits with code at once.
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

// A Job is a command for one node, as a [Handler] gets it.
type Job struct {
	// Node is the name of the node. Prefix and Session are those of the job's event:
	// the job's keys are below <Prefix>/<Session>/.
	Node    string
	Prefix  string
	Session string

	// Command and Args are what package consulexec was given: the command or script,
	// and the arguments of WithArgs. Script is nil.
	//
	// If another program, such as "consul exec", has sent the job, the fields are
	// those of the job in Consul. An agent runs Args. If there are none, it runs
	// Script, or else Command.
	Command string
	Args    []string
	Script  []byte

	// Dir, Env, Stdin and Timeout are the values of consulexec's WithDir, WithEnv, WithStdin and
	// WithCommandTimeout, or zero. Only Timeout has an effect by itself: it cancels
	// the Handler's context.
	Dir     string
	Env     map[string]string
	Stdin   []byte
	Timeout time.Duration

	// Heartbeat is how long the command may be silent before the agent sends a heartbeat.
	Heartbeat time.Duration

	// Output is the command's standard output. The agent sends a chunk when it has
	// 4096 bytes, or 500 ms after the last write. Writes never fail, and are safe for
	// concurrent use.
	Output io.Writer

	// Stderr is the command's standard error. It is the same as Output, unless
	// consulexec was given WithStderr.
	Stderr io.Writer

	agent    *agent
	raw      runner.Job // the job as the agent has read it
	sent     *Job       // the command as the Handler has got it; nil for a job that goes to no Handler
	runState *runState  // nil unless the node simulates the runner
}

// KillAgent stops the node's agent at once, as [Server.KillAgent] does. The Handler keeps
// running.
func (j *Job) KillAgent() {
	j.agent.srv.mu.Lock()
	defer j.agent.srv.mu.Unlock()
	j.agent.node.stopAgent()
}

// Silence makes the agent's next write fail, as if Consul had no leader at that
// moment. The agent stays alive, but writes nothing more for this job, not even the
// exit status. To simulate an agent that still reports one, write it with [Job.Put]
// before you call Silence.
func (j *Job) Silence() {
	j.agent.srv.mu.Lock()
	defer j.agent.srv.mu.Unlock()
	j.agent.silenced = true
}

// Put writes a key of the job, such as web-1/exit, and locks it with the job's
// session. It reports whether it succeeded. It fails if the session is gone, the
// agent has stopped, the cluster is closed, another session holds the key, or
// [Job.Silence] was called.
func (j *Job) Put(key string, value []byte) bool {
	return j.agent.put(key, value)
}
