package recordstore

import (
	"context"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/deploygroup"
)

// Consul's keys do not expire, so this package has to delete old records itself. To find them, it
// keeps an index with an empty key for each record, filed under the hour in which the record's TTL
// ends:
//
//	<prefix>/ids/expires/<hours since 1970>/<name of the record>
//
// Calls with an ID sweep that index, which covers the records of other IDs too. A record is deleted
// in two steps. First a sweep turns the expired record into a tombstone: a record that no longer
// names any nodes, but still makes a late call fail instead of running the command again. Much
// later, another sweep deletes the tombstone. The time for that is stored in Head.KeepUntil, so a
// second sweep cannot bring it forward, and a late call can postpone it.
//
// The newest run of a deploy group keeps its nodes, because the group's next run needs to know
// which nodes were changed.
const (
	// sweepDelay is how long a record keeps its nodes after its TTL has ended. The delay protects
	// the record from a caller whose clock is fast, and lets a call that started in time finish.
	sweepDelay = 24 * time.Hour

	// tombstoneTTL is how long calls with an expired ID keep failing after the ID was last used.
	tombstoneTTL = 30 * 24 * time.Hour

	// postponeInterval is how often late calls postpone the deletion of a tombstone.
	postponeInterval = 24 * time.Hour
)

// newKeepUntil returns Head.KeepUntil for a tombstone that is created or used now. The time
// includes an extra postponeInterval, so that further calls within that interval need not write the
// head.
func newKeepUntil() time.Time { return time.Now().Add(tombstoneTTL + postponeInterval) }

// needsPostponing reports whether the record is a tombstone that may be deleted within
// tombstoneTTL. Other records need no postponing, because they are given that much time when they
// become tombstones.
func needsPostponing(head Head) bool {
	return head.isTombstone() && time.Until(head.KeepUntil) < tombstoneTTL
}

// postponeDeletion keeps a tombstone for at least tombstoneTTL from now. It does nothing if the
// ModifyIndex of the key "head" no longer equals index. The record's entry in the expiry index
// stays under its old hour until a sweep finds the entry and moves it.
func postponeDeletion(ctx context.Context, s store, head Head, index uint64) error {
	head.KeepUntil = newKeepUntil()

	key := s.key(headKey)
	write := &api.KVTxnOp{Verb: api.KVCAS, Key: key, Value: marshal(head), Index: index}
	_, err := s.transact(ctx, "keep the expired or stopped ID", write)
	return err
}

// Sweep turns the expired records under a prefix into tombstones, and deletes the tombstones that
// are due. It allows no time for retries, and stops at the first failure, because the next call will
// sweep again.
func Sweep(ctx context.Context, client *consul.Client, prefix string) error {
	index := store{layout: layout{prefix: prefix}, client: client}
	hourFolders, err := index.list(ctx, index.expiryIndex(), "/", noRetry)
	if err != nil {
		return err
	}

	for _, folder := range namesUnder(index.expiryIndex(), hourFolders) {
		hour, _ := strconv.ParseInt(path.Base(folder), 10, 64) // if it is not a number, it is due
		if hour >= hourOf(time.Now().Add(-sweepDelay)) {
			continue
		}

		entries, err := index.list(ctx, folder, "", noRetry)
		if err != nil {
			return err
		}
		for _, entry := range namesUnder(folder, entries) {
			record := store{layout: layout{prefix: prefix, name: path.Base(entry)}, client: client}
			err := client.Try(ctx, record.operation("expire an old ID"), func(ctx context.Context) error {
				return record.expire(ctx, entry)
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// namesUnder returns the names that begin with folder. A faulty server or gateway may put null in a
// list of keys, which decodes as an empty name. Without this filter, a sweep would treat that name
// as the root of the KV store, and delete the keys that it finds there.
func namesUnder(folder string, names []string) []string {
	isOutside := func(name string) bool { return !strings.HasPrefix(name, folder) }
	return slices.DeleteFunc(names, isOutside)
}

// expire moves the record one step towards deletion if that step is due, and deletes entry, the
// record's key in the expiry index. It does nothing while a call holds the record's lock.
func (s store) expire(ctx context.Context, entry string) error {
	head, err := s.get(ctx, headKey)
	if err != nil {
		return err
	}
	lock, err := s.get(ctx, lockKey)
	if err != nil {
		return err
	}
	if lock != nil && lock.Session != "" {
		return nil
	}

	isNewest, err := s.isNewestOfGroup(ctx)
	if err != nil {
		return err
	}

	// The reads may be stale, and a call or another sweep may have changed the record since. So the
	// transaction checks that the head and the lock are unchanged.
	ops := []*api.KVTxnOp{
		checkAsRead(s.key(headKey), head),
		checkAsRead(s.key(lockKey), lock),
		{Verb: api.KVDelete, Key: entry},
	}
	if isNewest {
		ops = append(ops, s.sweepAgainOp())
	} else if head != nil {
		ops = append(ops, s.expiryOps(head, lock)...)
	}

	// If a check fails, a later sweep tries again.
	_, _, err = s.client.Transact(ctx, ops)
	return err
}

// isNewestOfGroup reports whether the record belongs to the newest run of a deploy group. Once the
// answer is false for an expired run, it remains false.
func (s store) isNewestOfGroup(ctx context.Context) (bool, error) {
	takeover, err := s.get(ctx, takeoverKey)
	if err != nil || takeover == nil || len(takeover.Value) == 0 {
		return false, err
	}

	key := s.groupKey(string(takeover.Value))
	pair, _, err := s.client.API.KV().Get(key, s.client.Query(ctx))
	if err != nil || pair == nil {
		return false, err
	}

	group, err := deploygroup.Parse(pair.Value)
	if err != nil {
		return false, nil // no deploy can use that group, and the sweep must not stop here
	}
	return recordName(group.Newest()) == s.name, nil
}

// sweepAgainOp returns the operation that adds a new entry for the record to the expiry index. The
// entry becomes due after sweepDelay. If the old entry stayed instead, every sweep would read the
// record again.
func (s store) sweepAgainOp() *api.KVTxnOp {
	return &api.KVTxnOp{Verb: api.KVSet, Key: s.expiryKey(time.Now())}
}

// checkAsRead returns a check that a key is unchanged since it was read. pair is the result of that
// read, or nil if the key did not exist.
func checkAsRead(key string, pair *api.KVPair) *api.KVTxnOp {
	if pair == nil {
		return &api.KVTxnOp{Verb: api.KVCheckNotExists, Key: key}
	}
	return &api.KVTxnOp{Verb: api.KVCheckIndex, Key: key, Index: pair.ModifyIndex}
}

// expiryOps returns the operations that are due for a record, given its keys "head" and "lock".
// lock may be nil.
func (s store) expiryOps(headPair, lock *api.KVPair) []*api.KVTxnOp {
	// A record in a newer format stays in the index, so that a release which knows the format can
	// expire it.
	if versionOf(headPair.Value) > version {
		return []*api.KVTxnOp{s.sweepAgainOp()}
	}

	head, isValid := parseHead(headPair.Value)
	if isValid && head.Version != version {
		return nil // only a program that knows this format can tell when to delete the record
	}

	switch {
	case !isValid, head.isTombstone() && time.Now().After(head.KeepUntil):
		return []*api.KVTxnOp{
			{Verb: api.KVDeleteTree, Key: s.folder()},
			{Verb: api.KVDelete, Key: s.startedKey(head.Created)},
		}
	case head.isTombstone():
		return []*api.KVTxnOp{{Verb: api.KVSet, Key: s.expiryKey(head.KeepUntil)}}
	case time.Since(head.expiresAt()) <= sweepDelay:
		return nil
	}

	head.KeepUntil = newKeepUntil()
	ops := []*api.KVTxnOp{
		{Verb: api.KVCAS, Key: headPair.Key, Value: marshal(head), Index: headPair.ModifyIndex},
		{Verb: api.KVDeleteTree, Key: s.key(nodesFolder)},
		{Verb: api.KVSet, Key: s.expiryKey(head.KeepUntil)},
	}
	ops = append(ops, s.deleteCallsOps()...)
	if lock == nil {
		return ops
	}

	// A call that died may have left its session's folder.
	if last := parseHolder(lock.Value); last.Session != "" {
		ops = append(ops,
			&api.KVTxnOp{Verb: api.KVCAS, Key: lock.Key, Index: lock.ModifyIndex},
			&api.KVTxnOp{Verb: api.KVDeleteTree, Key: s.sessionFolder(last.Session)},
		)
	}
	return ops
}
