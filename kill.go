package consulexec

import (
	"context"
	"sync"
	"time"

	"github.com/consulexec/consulexec/internal/consul"
)

const (
	// killTimeout is how long Consul may be unavailable while the run kills its commands. It
	// outlasts an election.
	killTimeout = 15 * time.Second

	// callbackGrace is how long a callback may keep the run from killing its commands after
	// the context has ended. WithKillOnCancel documents it.
	callbackGrace = 5 * time.Second
)

// abortAndKill ends the run early, and kills its commands if WithKillOnCancel says so. It does
// nothing if the run came to its own end, or has been here before.
func (r *run) abortAndKill() {
	r.abort()
	if r.shutdown != shutdownAborted || !r.cfg.spec.Killable || !r.nodes.MayRun() {
		return
	}
	r.shutdown = shutdownKilled

	// The caller's context has usually ended by now.
	ctx, cancel := r.client.Clock.WithOutageLimit(context.WithoutCancel(r.ctx), killTimeout, killTimeout)
	defer cancel()

	err := r.kill(ctx)
	r.sessions.cleanUp(ctx, cleanUpTimeout)
	if err != nil && r.nodes.MayRun() {
		r.killErr = err
		r.client.Log.Warn("commands may still be running", "error", err)
	}
}

// kill sends the kill job to the nodes, and waits for their answers. It uses a new session:
// under the old one, agents could still start the command.
func (r *run) kill(ctx context.Context) error {
	if err := r.sessions.reopen(ctx, nil); err != nil {
		return err
	}

	r.nodes.StartKilling(r.client.Clock.Now())
	if err := r.submit(); err != nil {
		return err
	}
	return r.watch()
}

// isKilling reports whether the run kills its commands, for WithKillOnCancel or because its ID is
// stopped.
func (r *run) isKilling() bool {
	return r.shutdown == shutdownKilled || r.mode.isStopped()
}

// takeOver is what the watchdog does with a run whose callback does not return.
func (r *run) takeOver() {
	// If all nodes have ended, the run can still complete once the callback returns.
	if r.shutdown == shutdownAborted || !r.nodes.Done(time.Time{}) {
		r.abortAndKill()
	}
}

// A watchdog kills the commands of a run if a callback is still blocked callbackGrace after the
// context has ended. For that, another goroutine has to use the run, which has no mutex. So the
// run's goroutine hands it over for the duration of each callback.
type watchdog struct {
	// available holds a token while the run's goroutine is in a callback. Whoever takes the
	// token owns the run.
	available chan struct{}
}

func newWatchdog() watchdog {
	return watchdog{available: make(chan struct{}, 1)}
}

// call calls a function of the caller's. If the watchdog takes over meanwhile, call waits until
// it has finished. The run's context has ended then, so check it afterwards.
func (w watchdog) call(callback func()) {
	w.available <- struct{}{}
	defer func() { <-w.available }()
	callback()
}

// start starts the watchdog's goroutine. From callbackGrace after the end of ctx on, it waits
// for a callback to be running, and then calls takeOver once. stop ends the goroutine and waits
// for it.
func (w watchdog) start(ctx context.Context, takeOver func()) (stop func()) {
	grace, cancelGrace := consul.WithGrace(ctx, callbackGrace)
	stopped := make(chan struct{})

	var goroutine sync.WaitGroup
	goroutine.Go(func() {
		<-grace.Done()
		select {
		case <-w.available:
			takeOver()
			w.available <- struct{}{}
		case <-stopped:
		}
	})

	return func() {
		close(stopped)
		cancelGrace()
		goroutine.Wait()
	}
}
