package reader

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
)

const (
	// newMaxOps is how many operations versions after 1.12 take in a transaction.
	newMaxOps = 128

	// deletionTime is how long deletions may delay the next listing, and
	// deletionTimeout bounds each of their transactions.
	deletionTime    = 500 * time.Millisecond
	deletionTimeout = 2 * time.Second

	// deletionPause is how long nothing is deleted after a deletion has failed.
	deletionPause = 10 * time.Second

	// tombstoneTTL is how long Consul keeps a tombstone for each deleted key;
	// every listing scans all of them. It is the default of tombstone_ttl.
	tombstoneTTL = 15 * time.Minute
)

// values reads and deletes keys, as many at once as a transaction takes. One that
// only reads causes no write in Consul.
type values struct {
	*consul.Client
	base   string
	maxOps int

	tombstones      int       // about how many tombstones Consul keeps
	tombstonesSince time.Time // when their count began
	failedAt        time.Time // when a deletion failed last, or zero
}

// read reads the values of the first entries, and returns these and the rest. It
// may return none: then it has dropped entries that are no longer there.
func (v *values) read(ctx context.Context, entries []*entry) (group, rest []*entry, err error) {
	var results api.TxnResults
	var missing consul.TxnErrors
	op := consul.Operation{Action: "read values under " + v.base, Permission: "key:read on " + v.base}
	err = v.Do(ctx, op, func(ctx context.Context) (err error) {
		results, missing, err = v.transact(ctx, api.KVGet, entries)
		results = slices.DeleteFunc(results, func(r *api.TxnResult) bool { return r == nil || r.KV == nil })
		if keys := min(len(entries), v.maxOps); err == nil && missing == nil && len(results) != keys {
			return fmt.Errorf("%d values for %d keys", len(results), keys)
		}
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	if missing != nil {
		for i, e := range entries {
			if _, is := missing[i]; !is {
				rest = append(rest, e)
			}
		}
		return nil, rest, nil
	}
	for i, result := range results {
		entries[i].pair = result.KV
	}
	return entries[:len(results)], entries[len(results):], nil
}

// delete deletes keys that were read, as far as they fill transactions. Listings
// then stay short, however much there is to read. No agent reads what it has
// written. If a deletion fails, the keys are only listed again.
func (v *values) delete(ctx context.Context, read []*entry) {
	began := time.Now()
	if began.Sub(v.tombstonesSince) > tombstoneTTL {
		v.tombstones, v.tombstonesSince = 0, began
	}
	op := consul.Operation{Action: "delete what was read under " + v.base, Permission: "key:write on " + v.base, Timeout: deletionTimeout}
	for len(read) >= v.maxOps && time.Since(began) <= deletionTime && time.Since(v.failedAt) >= deletionPause {
		err := v.Try(ctx, op, func(ctx context.Context) error {
			_, _, err := v.transact(ctx, api.KVDelete, read)
			return err
		})
		if v.Log.Debug("deleting what was read", "keys", v.maxOps, "error", err); err != nil {
			v.failedAt = time.Now()
		}
		read, v.tombstones = read[v.maxOps:], v.tombstones+v.maxOps
	}
}

// transact applies a verb to the first maxOps entries. If this Consul takes
// fewer, it lowers maxOps.
func (v *values) transact(ctx context.Context, verb api.KVOp, entries []*entry) (api.TxnResults, consul.TxnErrors, error) {
	ops := make([]*api.KVTxnOp, min(len(entries), v.maxOps))
	for i := range ops {
		ops[i] = &api.KVTxnOp{Verb: verb, Key: entries[i].name}
	}
	results, refusals, err := v.Transact(ctx, ops)
	if consul.HasStatus(err, http.StatusRequestEntityTooLarge) && len(ops) > consul.MaxTxnOps {
		v.maxOps = consul.MaxTxnOps
		return v.Transact(ctx, ops[:v.maxOps])
	}
	return results, refusals, err
}
