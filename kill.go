package consulexec

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"
)

// killTimeout bounds the ending of commands while Consul does not answer. It starts again
// with each listing, and with each event that goes out.
const killTimeout = 15 * time.Second

var errKillTime = errors.New("the time to end them was too short")

// kill ends the run's commands, and returns err with the reason if that failed. Call it
// when the session is gone: then no agent can begin the job any more. The questions that
// end commands need a session of their own. The callbacks hear of nothing before kill
// returns.
func (r *run) kill(err error) error {
	if !r.nodes.MayRun() {
		return err
	}
	caller := r.caller
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(caller))
	defer cancel(nil)
	r.limit = time.AfterFunc(killTimeout, func() { cancel(errKillTime) })
	defer r.limit.Stop()
	r.caller, r.muted = ctx, true
	failed := r.reopen(nil)
	if failed == nil {
		r.nodes.EndCommands(time.Now())
		r.nodes.Learn(r.relief, time.Now())
		failed = r.submit()
	}
	if failed == nil {
		failed = r.follow()
	}
	r.cleanUp(cleanUpTimeout)
	r.caller, r.muted, r.done = caller, false, false
	switch {
	case failed == nil || !r.nodes.MayRun():
	case err == nil: // after a panic
		r.log.Warn("commands may still run", "error", failed)
	default:
		err = fmt.Errorf("%w; commands may still run: %w", err, failed)
	}
	return err
}

// Stop ends the order with this ID (see [WithID]) for all calls, later ones too. Commands
// that run get SIGTERM and 5 s later SIGKILL; other nodes never get the job. The error is
// nil if no command goes on. Otherwise it names the nodes, or says that no call had used
// the ID. The [Result] has the nodes that took the command.
//
// Stop takes only the options [WithClient], [WithToken], [WithDatacenter], [WithPrefix]
// and [WithLogger]. You can safely repeat a call.
func Stop(ctx context.Context, id string, options ...Option) (*Result, error) {
	for _, option := range options {
		if err := checkPlace(option); err != nil {
			return &Result{err: err}, err
		}
	}
	e, err := New("exit 1", append(slices.Clone(options), WithID(id, time.Hour), func(c *config) error {
		c.stops = true // so no node gets the command
		return nil
	})...)
	if err != nil {
		return &Result{err: err}, err
	}
	return e.Run(ctx)
}

// checkPlace returns an error if Stop does not take the option.
func checkPlace(option Option) error {
	c, _ := newConfig("", []Option{option}) // New says what else is wrong
	for name := range c.options {
		if !slices.Contains([]string{"WithClient", "WithToken", "WithDatacenter", "WithPrefix", "WithLogger"}, name) {
			return prefixed(&OptionError{Option: name, Err: errors.New("does not go with Stop, which takes only options that say where Consul is")})
		}
	}
	return nil
}

// joinToStop stops the order for all calls, and then drives it to end its commands. It opens the
// session first, so that nothing is noted if the token may not.
func (r *run) joinToStop() error {
	host, err := os.Hostname()
	if err != nil {
		host = "unknown host"
	}
	if err := r.createSession(r.ctx); err != nil {
		return err
	}
	used, err := r.order.AskStop(r.ctx, host)
	if err == nil && !used {
		err = errors.New("no call has used this ID: now it is spent, and calls with it run nothing for 30 days")
	}
	if err != nil {
		return err
	}
	return r.join()
}
