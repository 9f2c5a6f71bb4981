package recordstore

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
)

// noRetry is a retry time that has expired by the end of the first attempt. [consul.Client.Retry]
// may still extend it, for example if a connection is reset or hangs.
const noRetry = time.Nanosecond

// A store makes the requests to Consul for one record. It has no mutable state, so several
// goroutines may use it at once.
type store struct {
	layout
	client *consul.Client

	// isReadOnly is true if the caller only inspects the record. Such a caller needs fewer
	// permissions, and its requests are retried only briefly.
	isReadOnly bool
}

// newStore returns the store for the record of an ID.
func newStore(client *consul.Client, prefix, id string) store {
	return store{layout: layout{prefix: prefix, name: recordName(id)}, client: client}
}

// operation describes a request for the record.
func (s store) operation(action string) consul.Operation {
	if s.isReadOnly {
		return consul.Operation{
			Action:     action,
			Permission: "key:read on " + s.root() + " (key:list with enable_key_list_policy)",
			RetryFor:   consul.StartRetryTime,
		}
	}
	return consul.Operation{Action: action, Permission: "key:read and key:write on " + s.root()}
}

// listOperation describes a request that may cover several records.
func (s store) listOperation() consul.Operation {
	return s.operation("list the records of IDs")
}

// transact applies ops atomically. If the transaction is rolled back, transact returns which
// operations failed and why. It repeats the request if the response is lost, so an operation may
// fail because an earlier attempt succeeded.
func (s store) transact(ctx context.Context, action string, ops ...*api.KVTxnOp) (consul.TxnErrors, error) {
	return s.client.Apply(ctx, s.operation(action), ops...)
}

// transactWithResults is like transact, but also returns the results, for a caller that needs the
// new index of a key.
func (s store) transactWithResults(
	ctx context.Context, action string, ops ...*api.KVTxnOp,
) (results api.TxnResults, failed consul.TxnErrors, err error) {
	err = s.client.Do(ctx, s.operation(action), func(ctx context.Context) (err error) {
		results, failed, err = s.client.Transact(ctx, ops)
		return err
	})
	return results, failed, err
}

// hasAnyFailed reports whether any of the first n operations of a transaction has failed.
func hasAnyFailed(failed consul.TxnErrors, n int) bool {
	for index := range failed {
		if index < n {
			return true
		}
	}
	return false
}

// indexOf returns the ModifyIndex of key after a transaction, or 0 if results do not include the
// key.
func indexOf(key string, results api.TxnResults) uint64 {
	// Search backwards, because a check that precedes the write also has a result, which contains
	// the old index.
	for _, result := range slices.Backward(results) {
		if result != nil && result.KV != nil && result.KV.Key == key {
			return result.KV.ModifyIndex
		}
	}
	return 0
}

// readAll returns all keys of the record with their values. The read is consistent.
func (s store) readAll(ctx context.Context) (api.KVPairs, error) {
	op := s.operation("read the record of the ID")
	if !s.client.Reached.Load() {
		op.RetryFor = consul.StartRetryTime
	}

	var pairs api.KVPairs
	err := s.client.Do(ctx, op, func(ctx context.Context) error {
		query := s.client.Query(ctx)
		query.RequireConsistent = true

		found, meta, err := s.client.API.KV().List(s.folder(), query)
		if err != nil {
			return err
		}
		if meta.ResultsFilteredByACLs {
			return s.client.Denied(op)
		}
		pairs = found
		return consul.CheckAnswer(meta, len(found) == 0)
	})
	if err != nil {
		return nil, err
	}
	s.client.Reached.Store(true)

	// A faulty server or gateway may answer with null in the list.
	return slices.DeleteFunc(pairs, func(pair *api.KVPair) bool { return pair == nil }), nil
}

// readKey returns the given key, which need not belong to the record, or nil if the key does not
// exist. The read is consistent.
func (s store) readKey(ctx context.Context, action, key string) (*api.KVPair, error) {
	op := s.operation(action)
	if !s.client.Reached.Load() {
		op.RetryFor = consul.StartRetryTime
	}

	var pair *api.KVPair
	err := s.client.Do(ctx, op, func(ctx context.Context) error {
		query := s.client.Query(ctx)
		query.RequireConsistent = true

		found, meta, err := s.client.API.KV().Get(key, query)
		if err != nil {
			return err
		}
		pair = found
		return consul.CheckAnswer(meta, found == nil)
	})
	return pair, err
}

// readTrees returns all keys that begin with one of the prefixes in trees. It uses a transaction,
// which is the only way to read several trees in one request. The transaction contains no writes,
// so Consul does not add it to the Raft log.
func (s store) readTrees(ctx context.Context, trees []string) (api.KVPairs, error) {
	if len(trees) == 0 {
		return nil, nil
	}

	var ops []*api.KVTxnOp
	for _, tree := range trees {
		ops = append(ops, &api.KVTxnOp{Verb: api.KVGetTree, Key: tree})
	}

	var results api.TxnResults
	err := s.client.Do(ctx, s.listOperation(), func(ctx context.Context) (err error) {
		var failed consul.TxnErrors
		results, failed, err = s.client.Transact(ctx, ops)
		if err == nil && len(failed) > 0 {
			return fmt.Errorf("the transaction was rolled back: %v", failed)
		}
		return err
	})
	if err != nil {
		return nil, err
	}

	var pairs api.KVPairs
	for _, result := range results {
		if result != nil && result.KV != nil {
			pairs = append(pairs, result.KV)
		}
	}
	return pairs, nil
}

// checkReadable returns an error if the token may not read the record's nodes. Consul omits
// unreadable keys from a list. It reports the omission only since version 1.11, and never for a
// request without a token. Consul does refuse a request for a single unreadable key, so
// checkReadable makes such a request.
func (s store) checkReadable(ctx context.Context) error {
	return s.checkKeyReadable(ctx, s.operation("read the record of the ID"), s.key(nodesFolder+"any"))
}

// checkKeyReadable returns an error if the token may not read key. The key need not exist.
func (s store) checkKeyReadable(ctx context.Context, op consul.Operation, key string) error {
	return s.client.Do(ctx, op, func(ctx context.Context) error {
		_, _, err := s.client.API.KV().Get(key, s.client.Query(ctx))
		return err
	})
}

// get returns one key of the record, or nil if it does not exist. It makes a single request.
func (s store) get(ctx context.Context, name string) (*api.KVPair, error) {
	pair, _, err := s.client.API.KV().Get(s.key(name), s.client.Query(ctx))
	return pair, err
}

// list returns the names of the keys in folder, which need not belong to the record. If separator
// is not empty, each name is cut off after the first separator that follows the folder.
//
// The read is consistent. A new leader may answer other kinds of reads before it has applied its
// log. Such a list could miss acks, and a checkpoint would then delete them without recording them.
func (s store) list(ctx context.Context, folder, separator string, retryFor time.Duration) ([]string, error) {
	op := consul.Operation{
		Action:     "list keys under " + folder,
		Permission: "key:list on " + folder,
		RetryFor:   retryFor,
	}
	return s.listFor(ctx, op, folder, separator)
}

// listFor is like list, but makes the request as part of the operation op.
func (s store) listFor(ctx context.Context, op consul.Operation, folder, separator string) ([]string, error) {
	var names []string
	err := s.client.Do(ctx, op, func(ctx context.Context) error {
		query := s.client.Query(ctx)
		query.RequireConsistent = true

		found, meta, err := s.client.API.KV().Keys(folder, separator, query)
		if err != nil {
			return err
		}
		if meta.ResultsFilteredByACLs {
			return s.client.Denied(op)
		}
		names = found
		return consul.CheckAnswer(meta, len(found) == 0)
	})
	return names, err
}
