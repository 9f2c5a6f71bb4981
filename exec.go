package consulexec

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync/atomic"

	"github.com/hashicorp/go-uuid"

	"github.com/consulexec/consulexec/internal/consul"
)

// An Exec is one run of a command on the nodes of a cluster. It runs once. Several
// goroutines may use it.
type Exec struct {
	config *config
	id     string

	started atomic.Bool
	done    chan struct{} // closed when result is final
	result  *Result
}

// Run runs command on every node that the options select, and waits for its end. It
// is [New] and [Exec.Run] in one. If ctx ends, Run still needs up to 5 s to clean up in
// Consul, and longer with [WithKillOnCancel].
//
// Before you parse the output of a node, look at [NodeResult.Truncated]: the [Result]
// keeps at most the first 1 MiB.
func Run(ctx context.Context, command string, options ...Option) (*Result, error) {
	e, err := New(command, options...)
	if err != nil {
		return &Result{err: err}, err
	}
	return e.Run(ctx)
}

// New prepares to run command. It does not use the network. Its error lists every
// mistake, usually each as an [*OptionError].
//
// On each node, the agent's shell runs the command: $SHELL, or else /bin/sh. A command
// that begins with "#!" is a script. Command, arguments, environment and input may
// total about 380 KB.
//
// Without the runner (see the overview), the command shares the agent's process
// group, so "kill 0" also ends the agent.
func New(command string, options ...Option) (*Exec, error) {
	config, errs := newConfig(command, options)
	if len(errs) > 0 {
		for i, err := range errs {
			errs[i] = prefixed(err)
		}
		return nil, errors.Join(errs...)
	}
	id, err := uuid.GenerateUUID()
	if err != nil {
		return nil, prefixed(fmt.Errorf("make the run's ID: %w", err))
	}
	return &Exec{config: config, id: id, done: make(chan struct{})}, nil
}

// ID returns the ID of [WithID], or else a UUID. The UUID is in the run's log and in
// the name of its Consul session.
func (e *Exec) ID() string { return cmp.Or(e.config.id, e.id) }

// Run runs the command and waits for its end, as [Exec.Start] and [Exec.Wait] do.
// It calls the callbacks on the caller's goroutine. If one of them panics, Run
// first removes the run's session and keys from Consul.
func (e *Exec) Run(ctx context.Context) (*Result, error) {
	if err := e.begin(ctx); err != nil {
		return &Result{err: err}, err
	}
	e.run(ctx, e.config.handlers.listener())
	return e.Wait()
}

// Start begins to run the command and returns at once. The callbacks are called on
// another goroutine. Start returns an error if ctx is nil or the Exec was started
// before.
//
// If ctx ends, so does the run. Commands that have started go on, unless you use
// [WithKillOnCancel].
func (e *Exec) Start(ctx context.Context) error {
	if err := e.begin(ctx); err != nil {
		return err
	}
	go e.run(ctx, e.config.handlers.listener())
	return nil
}

// Wait waits for the end of the run. If the error is nil, the command exited with
// status 0 on every node that had to run it. Otherwise the error says what ended
// the run, and names up to ten nodes that failed. The [Result] is never nil.
//
// If the token can't list all nodes, the run fails, unless you use [WithNodes] or
// [WithoutDiscovery].
//
// Several goroutines may call Wait. A callback must not, and has to return, or Wait hangs.
func (e *Exec) Wait() (*Result, error) {
	if !e.started.Load() {
		return &Result{err: errNotStarted}, errNotStarted
	}
	<-e.done
	result := *e.result
	result.Nodes = slices.Clone(result.Nodes) // the caller may sort them
	return &result, result.err
}

var (
	errStarted    = errors.New("consulexec: already started")
	errNotStarted = errors.New("consulexec: not started")
)

// Events runs the command and returns its events as a sequence, in place of
// [Exec.Run] or [Exec.Start]. Call [Exec.Wait] after the loop:
//
//	for event := range e.Events(ctx) {
//		...
//	}
//	result, err := e.Wait()
//
// The run uses the goroutine of the loop. If you leave the loop, the run ends as if
// ctx were cancelled. If the Exec was started before, there are no events.
func (e *Exec) Events(ctx context.Context) iter.Seq[Event] {
	return func(yield func(Event) bool) {
		if e.begin(ctx) != nil {
			return
		}
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		callbacks := e.config.handlers.listener()
		left := false
		e.run(ctx, func(event Event) {
			callbacks(event)
			event.Stderr = bytes.Clone(event.Stderr) // the Result has it too
			if event.Type > 0 && !left && !yield(event) {
				left = true
				cancel()
			}
		})
	}
}

// Targets returns the nodes on which a run would start the command now, in the
// order in which they get the job. With [WithMaxNodes] it returns all candidates.
// It only reads Consul's catalog, and any number of goroutines may call it.
//
// If nodes are down or unknown, Targets returns the others and an error. Its method
// Unwrap() []error has an error for each. Targets returns [ErrNoTargets] if no node
// is left, and [ErrPermissionDenied] if the token can't list all nodes.
func (e *Exec) Targets(ctx context.Context) ([]string, error) {
	if ctx == nil {
		return nil, errors.New("consulexec: nil context")
	}
	client, leave := e.connect()
	defer leave()
	found, unknown, err := e.config.findTargets(ctx, client, consul.StartRetryTime, nil)
	if err == nil && (found.Names == nil || unknown != errDiscoveryOff) {
		err = unknown
	}
	switch {
	case len(found.Down) > 0:
		err = downNodesError(ctx, found.Down, err)
	case err != nil:
		err = newRunError([]string{err.Error()}, matchable(ctx, err)...)
	}
	return found.Names, err
}

func (e *Exec) begin(ctx context.Context) error {
	if ctx == nil {
		return errors.New("consulexec: nil context")
	}
	if !e.started.CompareAndSwap(false, true) {
		return errStarted
	}
	return nil
}

// run makes the run on this goroutine, and sends every event to listen.
func (e *Exec) run(ctx context.Context, listen listener) {
	defer close(e.done)
	client, leave := e.connect()
	defer leave()
	newRun(ctx, e.config, client, e.id, listen).execute(func(result *Result) { e.result = result })
}

// connect returns a client for requests. The caller calls leave in the end.
func (e *Exec) connect() (client *consul.Client, leave func()) {
	c := e.config
	client = &consul.Client{API: c.client, Datacenter: c.datacenter, Token: c.token, Pool: c.connection.Open(), Log: c.logger.With("run", e.id)}
	return client, func() { client.Pool.Release() }
}
