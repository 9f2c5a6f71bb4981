package engine

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/catalog"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/reader"
	"github.com/consulexec/consulexec/internal/runsession"
)

// A prober asks Consul in the background why nodes are silent.
type prober struct {
	client   *consul.Client
	sessions *runsession.Manager

	lookups chan nodes.LookupResult // delivers the results of lookUp
	slowFor time.Duration           // how long probes have been slow; only their goroutines use it
}

// probe finds out whether nodes are really silent at the time at, or Consul is merely too busy to
// process their writes. In the background, it repeats a write of its own until Consul answers
// quickly. It then asks poller for a listing, which contains everything that the nodes wrote before
// the probe. The run's clock stops while the probe is slow. If isUrgent is true, probe does not
// repeat a slow write.
func (p *prober) probe(poller *reader.Reader, at time.Time, isUrgent bool) {
	// The goroutine must not touch the run's state, so read it here.
	write := &api.KVTxnOp{Verb: api.KVDelete, Key: p.sessions.Layout().Probe()}
	op := consul.Operation{
		Action:     "try a write",
		Permission: "key:write on " + p.sessions.Layout().Folder(),
	}

	p.sessions.Go(func(ctx context.Context) {
		resumeClock := p.client.Clock.TrackRequest()
		resumeClock(p.writeUntilQuick(ctx, op, write, isUrgent))
		poller.Refresh(at)
	})
}

// writeUntilQuick repeats a write until Consul answers it quickly. If isUrgent is true or Consul
// stays slow, it settles for a slow write. Even a slow write shows that Consul has processed the
// writes that agents made before it.
func (p *prober) writeUntilQuick(
	ctx context.Context, op consul.Operation, write *api.KVTxnOp, isUrgent bool,
) error {
	for {
		start := time.Now()
		_, err := p.client.Apply(ctx, op, write)
		took := time.Since(start)
		if took <= consul.SlowRequest {
			p.slowFor = 0
			return err
		}

		p.slowFor += took + consul.SlowRequest // including the pause that follows
		if isUrgent || p.slowFor >= consul.SessionLifetime {
			return err
		}
		if !consul.Sleep(ctx, consul.SlowRequest) {
			return err
		}
	}
}

// lookUp asks the catalog in the background which agents have failed, and whether the named agents
// are still registered. The answer arrives on p.lookups.
func (p *prober) lookUp(names []string) {
	p.sessions.Go(func(ctx context.Context) {
		// If connections are scarce, this request waits for its turn, as listings do.
		if _, err := p.client.Pool.MayBlock(ctx); err != nil {
			return
		}

		failed, known, err := catalog.LookUp(ctx, p.client, names)
		result := nodes.LookupResult{
			Failed: failed,
			Known:  known,
			Err:    err,
			Denied: errors.Is(err, consul.ErrPermissionDenied),
		}
		select {
		case p.lookups <- result:
		case <-ctx.Done():
		}
	})
}
