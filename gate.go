package consulexec

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/consulexec/consulexec/internal/idempotency"
)

// errGate ends a session when the gate has to be asked about the next batch.
var errGate = errors.New("the gate comes next")

// A gate is the function of WithGate. While it decides, the run has no session,
// because no node runs the command. So it may take any time, Consul may fail
// meanwhile, and lost nodes can't write anything.
type gate func(ctx context.Context, next []string, soFar *Result) error

// ask calls the gate with copies, which it may change. If the run has an order, the
// gate's context ends when that is stopped. This counts as a yes: the run goes on
// to hear who has stopped it.
func (g gate) ask(ctx context.Context, of *idempotentRun, next []string, soFar *Result) error {
	for i, n := range soFar.Nodes {
		soFar.Nodes[i].Output, soFar.Nodes[i].Stderr = bytes.Clone(n.Output), bytes.Clone(n.Stderr)
	}
	if of == nil {
		return g(ctx, slices.Clone(next), soFar)
	}
	ctx, end := context.WithCancelCause(ctx)
	var watch sync.WaitGroup
	defer watch.Wait()
	defer end(nil)
	watch.Go(func() {
		of.WaitStopped(ctx)
		end(idempotency.ErrStopped)
	})
	if err := g(ctx, slices.Clone(next), soFar); context.Cause(ctx) != idempotency.ErrStopped {
		return err
	}
	return nil
}
