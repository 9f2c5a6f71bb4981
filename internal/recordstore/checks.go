package recordstore

import (
	"github.com/hashicorp/consul/api"
)

// This file contains checks, which are operations that make a transaction fail if the record is not
// as expected. A check never changes a key.

// checkLockUnchanged returns a check that nobody has taken the lock, released it or completed a
// checkpoint since the contents were read.
func (c *Contents) checkLockUnchanged() *api.KVTxnOp {
	return checkIndex(c.layout.key(lockKey), c.lock.index)
}

// checkSummaryUnchanged returns a check that no [Writer] has written since the contents were read.
func (c *Contents) checkSummaryUnchanged() *api.KVTxnOp {
	return checkIndex(c.layout.key(summaryKey), c.summaryIndex)
}

// checkHead returns a check that the record has not been created, deleted or replaced since it was read.
func (c *Contents) checkHead() *api.KVTxnOp {
	return checkIndex(c.layout.key(headKey), c.headIndex)
}

// checkIndex returns a check that key has the given ModifyIndex or, if index is 0, that key does
// not exist.
func checkIndex(key string, index uint64) *api.KVTxnOp {
	if index == 0 {
		return &api.KVTxnOp{Verb: api.KVCheckNotExists, Key: key}
	}
	return &api.KVTxnOp{Verb: api.KVCheckIndex, Key: key, Index: index}
}

// checkHolder returns a check that session holds the lock.
func (l layout) checkHolder(session string) *api.KVTxnOp {
	return &api.KVTxnOp{Verb: api.KVCheckSession, Key: l.key(lockKey), Session: session}
}

// checkNotStopped returns a check that there is no stop mark.
func (l layout) checkNotStopped() *api.KVTxnOp {
	return &api.KVTxnOp{Verb: api.KVCheckNotExists, Key: l.key(stopKey)}
}
