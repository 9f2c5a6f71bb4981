package consulexec

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/consulexec/consulexec/internal/consul"
)

// Stop ends the order with this ID (see [WithID]) for all calls, later ones too. Commands
// that run get SIGTERM and 5 s later SIGKILL; other nodes never get the job. The error is
// nil if no command goes on. Otherwise it names the nodes, or says that no call had used
// the ID. The [Result] has the nodes that took the command.
//
// Stop takes only the options [WithClient], [WithToken], [WithDatacenter], [WithPrefix]
// and [WithLogger]. You can safely repeat a call.
func Stop(ctx context.Context, id string, options ...Option) (*Result, error) {
	return Run(ctx, "exit 1", append(slices.Clone(options), stopping(id))...)
}

// callbackGrace is how long a callback may keep the run from ending its commands
// when the context has ended.
const callbackGrace = 5 * time.Second

// A watchdog lends the run to another goroutine if a callback does not return. It
// has an element while a callback runs and the run is not lent.
type watchdog chan struct{}

// call calls a function of the caller's. If the run is lent meanwhile, call waits
// until it is back. The run's context has ended then, so look at it afterwards.
func (r watchdog) call(f func()) {
	r <- struct{}{}
	defer func() { <-r }()
	f()
}

// standBy calls takeOver beside a callback, if one runs callbackTime or more after
// the end of ctx. The caller calls end when the run is over.
func (r watchdog) standBy(ctx context.Context, takeOver func()) (end func()) {
	late, cancel := consul.WithGrace(ctx, callbackGrace)
	over := make(chan struct{})
	var helper sync.WaitGroup
	helper.Go(func() {
		<-late.Done()
		select {
		case <-r:
			takeOver()
			r <- struct{}{}
		case <-over:
		}
	})
	return func() {
		close(over)
		cancel()
		helper.Wait()
	}
}

// stopping is the option of Stop, which comes after those of its caller.
func stopping(id string) Option {
	return func(c *config) error {
		for _, name := range slices.Sorted(maps.Keys(c.options)) {
			if !slices.Contains([]string{"WithClient", "WithToken", "WithDatacenter", "WithPrefix", "WithLogger"}, name) {
				return &OptionError{Option: name, Err: errors.New("does not go with Stop, which takes only options that say where Consul is")}
			}
		}
		c.isStop = true // so no node gets the command
		return WithID(id, time.Hour)(c)
	}
}
