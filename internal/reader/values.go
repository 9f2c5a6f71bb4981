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
	// largeTxnOps is how many operations Consul accepts in a transaction since 1.14.0.
	// The reader falls back to consul.MaxTxnOps if an agent refuses so many.
	largeTxnOps = 128

	// Deleting is only an optimization, so it must not delay the next listing for
	// long. No transaction starts after deleteBudget, and each has deleteTimeout.
	deleteBudget  = 500 * time.Millisecond
	deleteTimeout = 2 * time.Second

	// deleteBackoff is how long nothing is deleted after a deletion has failed.
	deleteBackoff = 10 * time.Second

	// tombstoneTTL is how long Consul keeps a tombstone for each deleted key. Every
	// listing scans all of them. It is the default of tombstone_ttl.
	tombstoneTTL = 15 * time.Minute
)

// A valueStore reads and deletes keys, as many at once as fit in a transaction. A
// transaction that only reads causes no write in Consul.
type valueStore struct {
	client *consul.Client
	folder string // for errors
	maxOps int    // of a transaction; any call of transact may lower it

	numTombstones   int       // about how many tombstones Consul keeps
	tombstonesSince time.Time // when their count began
	deleteFailedAt  time.Time // zero if no deletion has failed
}

// read reads the values of the first entries into their field pair. It returns these
// entries as group, and the others as rest.
//
// If some of the keys no longer exist, Consul returns no value at all. Then group is
// empty, and rest has all entries but the missing ones.
func (v *valueStore) read(ctx context.Context, entries []*entry) (group, rest []*entry, err error) {
	op := consul.Operation{
		Action:     "read values under " + v.folder,
		Permission: "key:read on " + v.folder,
	}
	var results api.TxnResults
	var missing consul.TxnErrors
	err = v.client.Do(ctx, op, func(ctx context.Context) (err error) {
		results, missing, err = v.transact(ctx, api.KVGet, entries)
		if err != nil || missing != nil {
			return err
		}

		// Results are matched to entries by position, so each entry must have one.
		results = slices.DeleteFunc(results, func(r *api.TxnResult) bool {
			return r == nil || r.KV == nil
		})
		numKeys := min(len(entries), v.maxOps) // only now: transact may have lowered maxOps
		if len(results) != numKeys {
			return fmt.Errorf("%d values for %d keys", len(results), numKeys)
		}
		return nil
	})
	if err != nil {
		return nil, nil, err
	}

	if missing != nil {
		for i, e := range entries {
			if _, isMissing := missing[i]; !isMissing {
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

// delete deletes entries, as far as they fill whole transactions. That keeps listings
// short however much output there is. It is safe because no agent reads what it has
// written. Keys that are not deleted are only listed again.
func (v *valueStore) delete(ctx context.Context, entries []*entry) {
	began := time.Now()
	if began.Sub(v.tombstonesSince) > tombstoneTTL {
		v.numTombstones = 0
		v.tombstonesSince = began
	}
	if len(entries) < v.maxOps || began.Sub(v.deleteFailedAt) < deleteBackoff {
		return
	}

	op := consul.Operation{
		Action:     "delete what was read under " + v.folder,
		Permission: "key:write on " + v.folder,
		Timeout:    deleteTimeout,
	}
	for len(entries) >= v.maxOps && time.Since(began) <= deleteBudget {
		err := v.client.Try(ctx, op, func(ctx context.Context) error {
			_, _, err := v.transact(ctx, api.KVDelete, entries)
			return err
		})
		numKeys := v.maxOps // only now: transact may have lowered it
		v.client.Log.Debug("deleting what was read", "keys", numKeys, "error", err)

		v.numTombstones += numKeys // a request that has failed may have had its effect
		if err != nil {
			v.deleteFailedAt = time.Now()
			return
		}
		entries = entries[numKeys:]
	}
}

// transact applies verb to the first maxOps entries. If Consul refuses so many, it
// lowers maxOps and tries again.
func (v *valueStore) transact(
	ctx context.Context,
	verb api.KVOp,
	entries []*entry,
) (api.TxnResults, consul.TxnErrors, error) {
	ops := make([]*api.KVTxnOp, min(len(entries), v.maxOps))
	for i := range ops {
		ops[i] = &api.KVTxnOp{Verb: verb, Key: entries[i].name}
	}

	results, txnErrors, err := v.client.Transact(ctx, ops)
	if consul.HasStatus(err, http.StatusRequestEntityTooLarge) && len(ops) > consul.MaxTxnOps {
		v.maxOps = consul.MaxTxnOps
		return v.client.Transact(ctx, ops[:v.maxOps])
	}
	return results, txnErrors, err
}
