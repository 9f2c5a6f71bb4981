package engine

import (
	"context"
	"sync"
	"time"

	"github.com/consulexec/consulexec/internal/consul"
)

// callbackGrace is how long a blocked callback may delay killing the commands after the context has
// ended.
const callbackGrace = 5 * time.Second

// A watchdog kills the commands of a run if a callback is still blocked callbackGrace after the
// context has ended. To do so, the watchdog's goroutine has to use the run, which has no mutex. The
// run's goroutine therefore gives up ownership of the run for the duration of each callback.
type watchdog struct {
	// available holds a token while the run's goroutine is in a callback. Whoever takes the
	// token owns the run.
	available chan struct{}
}

func newWatchdog() watchdog {
	return watchdog{available: make(chan struct{}, 1)}
}

// call calls callback, which runs the user's code. If the watchdog takes over in the meantime, call
// does not return until the watchdog has finished. In that case the run's context has ended, so
// check the context after call returns.
func (w watchdog) call(callback func()) {
	w.available <- struct{}{}
	defer func() { <-w.available }()
	callback()
}

// start starts the watchdog's goroutine. The goroutine waits until callbackGrace has passed since
// the end of ctx. It then waits until a callback is running, and calls takeOver once. The returned
// function stop ends the goroutine and waits for it to exit.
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
