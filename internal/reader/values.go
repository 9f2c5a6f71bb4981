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

	// Deleting is only an optimization, so it must not delay the next listing for long. A call of
	// delete starts no further transaction once deleteBudget has passed, and each transaction times
	// out after deleteTimeout.
	deleteBudget  = 500 * time.Millisecond
	deleteTimeout = 2 * time.Second

	// deleteBackoff is how long the reader stops deleting after a deletion fails.
	deleteBackoff = 10 * time.Second

	// tombstoneTTL is the default of Consul's tombstone_ttl. For this long, Consul keeps a marker,
	// called a tombstone, for each deleted key. Every listing has to scan the tombstones in its folder.
	tombstoneTTL = 15 * time.Minute
)

// A valueStore reads and deletes keys, as many at once as fit in a transaction. A
// transaction that only reads causes no write in Consul.
type valueStore struct {
	client *consul.Client
	folder string // used in error messages
	maxOps int    // the most operations in one transaction; any call of transact may lower it

	numTombstones   int       // about how many tombstones the deletions have left in Consul
	tombstonesSince time.Time // when numTombstones was last reset
	deleteFailedAt  time.Time // zero if no deletion has failed
}

// read reads the values of as many leading entries as fit in one transaction, and stores each value
// in the entry's pair field. It returns those entries as group, and the others as rest.
//
// If any of the requested keys no longer exists, Consul returns no values at all. In that case
// group is empty, and rest contains all entries except the missing ones.
func (v *valueStore) read(ctx context.Context, entries []*entry) (group, rest []*entry, err error) {
	results, missing, err := v.get(ctx, entries)

	// A leader that has just restarted answers a transaction from an old state, which may lack a key
	// that its predecessor has listed. If that is a node's last chunk, no gap would reveal the loss.
	if err == nil && missing != nil {
		if err := v.waitForLeader(ctx); err != nil {
			return nil, nil, err
		}
		results, missing, err = v.get(ctx, entries)
	}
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

// get returns either the values of the first maxOps entries, or those of their keys that Consul does
// not find.
func (v *valueStore) get(
	ctx context.Context,
	entries []*entry,
) (results api.TxnResults, missing consul.TxnErrors, err error) {
	err = v.client.Do(ctx, v.readOperation(), func(ctx context.Context) (err error) {
		results, missing, err = v.transact(ctx, api.KVGet, entries)
		if err != nil || missing != nil {
			return err
		}

		// Results are matched to entries by position, so each entry must have one.
		results = slices.DeleteFunc(results, func(r *api.TxnResult) bool {
			return r == nil || r.KV == nil
		})
		numKeys := min(len(entries), v.maxOps) // computed after transact, which may lower maxOps
		if len(results) != numKeys {
			return fmt.Errorf("%d values for %d keys", len(results), numKeys)
		}
		return nil
	})
	return results, missing, err
}

// waitForLeader makes a consistent read, which succeeds only once the leader has applied its log.
func (v *valueStore) waitForLeader(ctx context.Context) error {
	return v.client.Do(ctx, v.readOperation(), func(ctx context.Context) error {
		query := v.client.Query(ctx)
		query.RequireConsistent = true

		pair, meta, err := v.client.API.KV().Get(v.folder+"any", query)
		if err != nil {
			return err
		}
		return consul.CheckAnswer(meta, pair == nil)
	})
}

func (v *valueStore) readOperation() consul.Operation {
	return consul.Operation{
		Action:     "read values under " + v.folder,
		Permission: "key:read on " + v.folder,
	}
}

// delete deletes entries from Consul, which keeps listings short however much output there is. It
// sends only full transactions, and leaves the remaining entries in place. A key that is not
// deleted is merely listed again. Deleting is safe because no agent reads what it has written.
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
		numKeys := v.maxOps // read after transact, which may lower maxOps
		v.client.Log.Debug("deleting what was read", "keys", numKeys, "error", err)

		v.numTombstones += numKeys // even a failed request may have deleted the keys
		if err != nil {
			v.deleteFailedAt = time.Now()
			return
		}
		entries = entries[numKeys:]
	}
}

// transact applies verb to the first maxOps entries in one transaction. If Consul refuses that many
// operations, transact lowers maxOps and tries again.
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
