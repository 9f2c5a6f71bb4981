package consulexec

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"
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
