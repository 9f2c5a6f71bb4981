package engine

import (
	"context"
	"sync"
	"time"

	"github.com/consulexec/consulexec/internal/consul"
)

// callbackGrace is how long a callback may keep the run from killing its commands after
// the context has ended.
const callbackGrace = 5 * time.Second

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
