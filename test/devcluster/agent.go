package devcluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"
)

// leaveTimeout bounds a graceful leave. A leave takes leave_drain_time, here
// one second, and the time of its gossip.
const leaveTimeout = 2 * time.Minute

// processEnv marks every process of a cluster: the environment variable's value
// is the node's directory. An agent's commands inherit it and keep it after
// their parent dies.
const processEnv = "CONSULEXEC_DEVCLUSTER"

// errPortTaken is the error of an agent that could not bind one of its ports.
var errPortTaken = errors.New("port taken")

// agent is one node's Consul agent. Each restart gives it a new process.
type agent struct {
	node   Node
	binary string
	dir    string
	host   *host
	ports  portBlock
	secret string // the agent's own ACL token; empty without ACLs
	client *api.Client

	mu     sync.Mutex // guards run and paused
	run    *process   // the current process, even if it ended by itself; nil after kill or end
	paused bool
}

// process is one process of an agent.
type process struct {
	cmd  *exec.Cmd
	done chan struct{} // closed when the process has ended
	err  error         // from Wait; valid after done is closed
}

func newAgent(c *Cluster, node Node, host *host) (*agent, error) {
	a := &agent{node: node, host: host, binary: c.binary, dir: filepath.Join(c.dir, node.Name)}
	if c.management != "" {
		a.secret = newUUID()
	}
	if err := os.MkdirAll(a.tmp(), 0o700); err != nil {
		return nil, err
	}
	var err error
	if a.ports, err = reservePorts(); err != nil {
		return nil, err
	}
	if err := host.expose(a.ports.addr(portHTTP)); err != nil {
		a.ports.release()
		return nil, err
	}
	a.client, err = api.NewClient(&api.Config{
		Address:    a.ports.addr(portHTTP),
		Scheme:     c.scheme, // overrides CONSUL_HTTP_SSL
		Token:      c.management,
		HttpClient: c.http,
	})
	if err != nil {
		a.ports.release()
	}
	return a, err
}

// addr returns the address of a port for the other agents.
func (a *agent) addr(offset int) string {
	return net.JoinHostPort(a.host.ip, strconv.Itoa(a.ports.port(offset)))
}

func (a *agent) start() error {
	a.mu.Lock()
	defer a.mu.Unlock()

	log, err := os.OpenFile(a.logPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close() // the process has its own descriptor

	args := slices.Concat(a.node.Start, []string{a.binary, "agent",
		"-config-file=" + filepath.Join(a.dir, configFile),
		"-config-file=" + filepath.Join(a.dir, extraConfigFile)})
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = a.dir
	cmd.Env = slices.Concat(os.Environ(), []string{"TMPDIR=" + a.tmp()}, a.node.Env, []string{processEnv + "=" + a.dir})
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.SysProcAttr = sysProcAttr()
	if err := a.host.do(cmd.Start); err != nil {
		return fmt.Errorf("start the agent of %s: %w", a.node.Name, err)
	}
	r := &process{cmd: cmd, done: make(chan struct{})}
	go func() { // waits for the process and ends with it
		r.err = cmd.Wait()
		close(r.done)
	}()
	a.run, a.paused = r, false
	return nil
}

// current returns the agent's current process, or nil. The process may have
// ended by itself.
func (a *agent) current() *process {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.run
}

func (r *process) ended() bool {
	select {
	case <-r.done:
		return true
	default:
		return false
	}
}

// responsive reports whether the process runs and is not paused.
func (a *agent) responsive() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.run != nil && !a.run.ended() && !a.paused
}

// expected reports whether the agent should answer: it was not killed, stopped
// or paused. It may have ended by itself.
func (a *agent) expected() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.run != nil && !a.paused
}

// kill kills the process, if any, and waits for its end.
func (a *agent) kill() error {
	r := a.current()
	if r == nil {
		return nil
	}
	if err := r.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	<-r.done
	a.clear(r)
	return nil
}

// clear removes r as the current process after a requested end.
func (a *agent) clear(r *process) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.run == r {
		a.run, a.paused = nil, false
	}
}

// end tells the process to end, and waits for that.
func (a *agent) end(tell func(*os.Process) error) error {
	r := a.current()
	if r == nil || !a.responsive() {
		return errors.New("the agent is not running or is paused")
	}
	if err := tell(r.cmd.Process); err != nil {
		return err
	}
	select {
	case <-r.done:
		a.clear(r)
		return nil
	case <-time.After(leaveTimeout):
		return fmt.Errorf("the agent still runs after %s", leaveTimeout)
	}
}

func (a *agent) pause(pause bool) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.run == nil || a.run.ended() {
		return errors.New("the agent is not running")
	}
	process := a.run.cmd.Process
	if err := signalPause(process, pause); err != nil {
		return err
	}
	a.paused = pause
	if !pause {
		return nil
	}
	// The signal takes effect later: a running thread stops when it next enters
	// the kernel.
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()
	return poll(ctx, func() error {
		if !frozen(process.Pid) {
			return errors.New("not all threads have stopped")
		}
		return nil
	})
}

// exited returns an error if the process has ended by itself, or if there is
// none. The error wraps errPortTaken if the agent could not bind a port.
func (a *agent) exited() error {
	r := a.current()
	if r == nil {
		return errors.New("the agent was killed or stopped")
	}
	if !r.ended() {
		return nil
	}
	for _, text := range []string{
		"address already in use",
		"Only one usage of each socket address", // Windows
	} {
		if strings.Contains(a.logTail(), text) {
			return fmt.Errorf("the agent has ended: %w", errPortTaken)
		}
	}
	return fmt.Errorf("the agent has ended: %v", r.err)
}

// tmp returns the agent's directory for temporary files.
func (a *agent) tmp() string { return filepath.Join(a.dir, "tmp") }

func (a *agent) logPath() string { return filepath.Join(a.dir, "agent.log") }

// logTail returns the last lines of the log, at most 4 KiB. An agent logs the
// reason of a failure last.
func (a *agent) logTail() string {
	const size = 4096
	tail, err := os.ReadFile(a.logPath())
	if err != nil {
		return err.Error() + "\n"
	}
	if len(tail) > size {
		_, tail, _ = bytes.Cut(tail[len(tail)-size:], []byte("\n"))
	}
	return string(tail)
}
