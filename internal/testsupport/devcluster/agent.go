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
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/testsupport/procgroup"
)

// leaveTimeout limits the wait for a graceful shutdown. A shutdown lasts for leave_drain_time,
// which this package sets to one second, plus the time that gossip needs to tell the other nodes.
const leaveTimeout = 2 * time.Minute

// processEnv is the environment variable that marks every process of a cluster. Its value is the
// node's directory. The commands that an agent starts inherit the variable, so findProcesses can
// find them even after their parent has died.
const processEnv = "CONSULEXEC_DEVCLUSTER"

// startedMessage is what an agent logs once it listens on all its ports.
const startedMessage = "Consul agent running!"

var (
	errPortInUse  = errors.New("port in use")
	errNotRunning = errors.New("the agent is not running")
)

// An agent is the Consul agent of one node. Each restart replaces its process.
type agent struct {
	node   Node
	binary string
	dir    string
	host   *host
	ports  portBlock
	token  string // the secret of the agent's own ACL token; empty without ACLs
	client *api.Client

	// group is the agent's process group, which has no effect on Windows. Elsewhere, it kills the
	// agent if this program dies. It also shields the agent from Ctrl-C, so that a program that
	// handles the signal can close the cluster cleanly.
	group *procgroup.Group

	mu sync.Mutex // guards the fields below
	// process is nil after the agent was killed or shut down on request. If the process exits by
	// itself, the field remains set.
	process *process
	paused  bool
}

// A process is one process of an agent.
type process struct {
	isEnding   atomic.Bool // the process is being killed, or was asked to exit
	hasStarted atomic.Bool // the process is known to have logged startedMessage

	cmd      *exec.Cmd
	done     chan struct{} // closed when the process has exited
	logStart int           // where the process's own lines begin in the agent's log
}

func (p *process) hasExited() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// newAgent creates the agent's directory and process group, and reserves its ports. It does not
// start the agent.
func newAgent(c *Cluster, node Node, host *host) (*agent, error) {
	a := &agent{
		node:   node,
		binary: c.binary,
		dir:    filepath.Join(c.dir, node.Name),
		host:   host,
	}
	if c.hasACLs() {
		a.token = newUUID()
	}
	if err := os.MkdirAll(a.tempDir(), 0o700); err != nil {
		return nil, err
	}

	var err error
	a.ports, err = reservePorts()
	if err != nil {
		return nil, err
	}
	if err := host.expose(a.httpAddr()); err != nil {
		a.ports.release()
		return nil, err
	}

	a.client, err = api.NewClient(&api.Config{
		Address:    a.httpAddr(),
		Scheme:     c.scheme, // overrides CONSUL_HTTP_SSL
		Token:      c.managementToken,
		HttpClient: c.httpClient,
	})
	if err != nil {
		a.ports.release()
		return nil, err
	}

	a.group, err = procgroup.New()
	if err != nil {
		a.ports.release()
		return nil, err
	}
	return a, nil
}

// httpAddr returns the address at which this program reaches the HTTP API.
func (a *agent) httpAddr() string {
	return net.JoinHostPort(loopback, strconv.Itoa(a.ports.port(portHTTP)))
}

// clusterAddr returns the address at which other agents reach one of this agent's ports. offset
// selects the port, for example portSerfLAN.
func (a *agent) clusterAddr(offset int) string {
	return net.JoinHostPort(a.host.ip, strconv.Itoa(a.ports.port(offset)))
}

func (a *agent) tempDir() string {
	return filepath.Join(a.dir, "tmp")
}

func (a *agent) logPath() string {
	return filepath.Join(a.dir, "agent.log")
}

// start starts a new process. It does not wait until the agent is ready.
func (a *agent) start() error {
	a.mu.Lock()
	defer a.mu.Unlock()

	log, err := os.OpenFile(a.logPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close() // the process has its own descriptor

	earlierLog, err := log.Stat()
	if err != nil {
		return err
	}

	cmd := a.command()
	cmd.Stdout = log
	cmd.Stderr = log
	if err := a.host.thread.do(cmd.Start); err != nil {
		return fmt.Errorf("start the agent of %s: %w", a.node.Name, err)
	}

	p := &process{cmd: cmd, done: make(chan struct{}), logStart: int(earlierLog.Size())}
	go func() {
		_ = cmd.Wait() // checkRunning reports the exit status
		close(p.done)
	}()
	a.process = p
	a.paused = false
	return nil
}

func (a *agent) command() *exec.Cmd {
	args := slices.Concat(a.node.Start, []string{
		a.binary,
		"agent",
		"-config-file=" + filepath.Join(a.dir, configFile),
		"-config-file=" + filepath.Join(a.dir, extraConfigFile),
		"-config-file=" + filepath.Join(a.dir, protectionFile),
	})
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = a.dir
	a.group.Add(cmd)

	// If a variable appears twice, the last value wins. This order lets Node.Env override TMPDIR,
	// but not processEnv.
	cmd.Env = append(os.Environ(), "TMPDIR="+a.tempDir())
	cmd.Env = append(cmd.Env, a.node.Env...)
	cmd.Env = append(cmd.Env, processEnv+"="+a.dir)
	return cmd
}

// currentProcess returns the agent's process, or nil. The process may have exited by
// itself.
func (a *agent) currentProcess() *process {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.process
}

// isResponsive reports whether the process is running and not paused.
func (a *agent) isResponsive() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.process != nil && !a.process.hasExited() && !a.paused
}

// hasStarted reports whether the process has begun to listen on its ports.
func (a *agent) hasStarted(p *process) bool {
	if !p.hasStarted.Load() {
		log, _ := os.ReadFile(a.logPath()) // an unreadable log lacks the message
		if len(log) > p.logStart && bytes.Contains(log[p.logStart:], []byte(startedMessage)) {
			p.hasStarted.Store(true)
		}
	}
	return p.hasStarted.Load()
}

func (a *agent) isRunningServer(datacenter string) bool {
	return a.node.Server && a.node.Datacenter == datacenter && a.isResponsive()
}

// shouldAnswer reports whether the agent is expected to answer requests, because it was not killed,
// shut down or paused on purpose. The agent may still have exited by itself.
func (a *agent) shouldAnswer() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.process != nil && !a.paused && !a.process.isEnding.Load()
}

// kill kills the process, if there is one, and waits for it to exit.
func (a *agent) kill() error {
	p := a.currentProcess()
	if p == nil {
		return nil
	}

	p.isEnding.Store(true) // set this first, so that the exit is not mistaken for a crash
	err := p.cmd.Process.Kill()
	if err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	<-p.done
	a.forget(p)
	return nil
}

// terminate sends SIGTERM and waits for the process to exit.
func (a *agent) terminate() error {
	return a.shutDown(func(p *os.Process) error {
		return p.Signal(syscall.SIGTERM)
	})
}

// leave asks the agent to leave the cluster and waits for the process to exit.
func (a *agent) leave() error {
	return a.shutDown(func(*os.Process) error {
		ctx := context.WithValue(context.Background(), requestToLeave{}, true)

		// The agent may exit before it answers.
		_, _ = a.client.Raw().Write("/v1/agent/leave", nil, nil, writeOptions(ctx))
		return nil
	})
}

// shutDown calls request, which asks the process to exit, and then waits for the exit.
func (a *agent) shutDown(request func(*os.Process) error) error {
	p := a.currentProcess()
	if p == nil || !a.isResponsive() {
		return errors.New("the agent is not running or is paused")
	}

	p.isEnding.Store(true) // set this first, so that the exit is not mistaken for a crash
	if err := request(p.cmd.Process); err != nil {
		p.isEnding.Store(false)
		return err
	}

	select {
	case <-p.done:
		a.forget(p)
		return nil
	case <-time.After(leaveTimeout):
		return fmt.Errorf("the agent is still running after %s", leaveTimeout)
	}
}

// forget records that p exited on request. It does nothing if a restart has already replaced p.
func (a *agent) forget(p *process) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.process == p {
		a.process = nil
		a.paused = false
	}
}

// pause sends SIGSTOP to the process and waits until the signal has taken effect.
func (a *agent) pause() error {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.process == nil || a.process.hasExited() {
		return errNotRunning
	}
	p := a.process.cmd.Process
	if err := pauseProcess(p); err != nil {
		return err
	}
	a.paused = true

	// A running thread stops only when it next enters the kernel.
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()
	return poll(ctx, func() error {
		if !allThreadsStopped(p.Pid) {
			return errors.New("not all threads have stopped")
		}
		return nil
	})
}

func (a *agent) resume() error {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.process == nil || a.process.hasExited() {
		return errNotRunning
	}
	if err := resumeProcess(a.process.cmd.Process); err != nil {
		return err
	}
	a.paused = false
	return nil
}

// checkRunning returns an error if the agent has no process, or if the process exited by itself.
// The error wraps errPortInUse if the agent could not bind a port.
func (a *agent) checkRunning() error {
	p := a.currentProcess()
	if p == nil {
		return errors.New("the agent was killed or stopped")
	}
	if !p.hasExited() {
		return nil
	}

	const (
		inUseOnUnix    = "address already in use"
		inUseOnWindows = "Only one usage of each socket address"
	)
	log := a.logTail()
	if strings.Contains(log, inUseOnUnix) || strings.Contains(log, inUseOnWindows) {
		return fmt.Errorf("the agent has exited: %w", errPortInUse)
	}
	return fmt.Errorf("the agent has exited: %s", p.cmd.ProcessState)
}

// logTail returns the last lines of the agent's log, at most 4 KiB. That is where a failing agent
// logs the reason.
func (a *agent) logTail() string {
	const maxBytes = 4096

	log, err := os.ReadFile(a.logPath())
	if err != nil {
		return err.Error() + "\n"
	}
	if len(log) <= maxBytes {
		return string(log)
	}

	_, completeLines, _ := bytes.Cut(log[len(log)-maxBytes:], []byte("\n"))
	return string(completeLines)
}
