package recordstore

import (
	"github.com/hashicorp/consul/api"
)

// This file has the checks with which a transaction fails if the record is not as expected. None of them
// changes a key.

// checkLockUnchanged returns a check that nobody has taken the lock, released it or ended a checkpoint since
// the contents were read.
func (c *Contents) checkLockUnchanged() *api.KVTxnOp {
	return checkIndex(c.layout.key(lockKey), c.lock.index)
}

// checkHead returns a check that the record has not been created, deleted or replaced since it was read.
func (c *Contents) checkHead() *api.KVTxnOp {
	return checkIndex(c.layout.key(headKey), c.headIndex)
}

// checkIndex returns a check that a key has this index, or for 0 that it does not exist.
func checkIndex(key string, index uint64) *api.KVTxnOp {
	if index == 0 {
		return &api.KVTxnOp{Verb: api.KVCheckNotExists, Key: key}
	}
	return &api.KVTxnOp{Verb: api.KVCheckIndex, Key: key, Index: index}
}

// checkHolder returns a check that a session holds the lock.
func (l layout) checkHolder(session string) *api.KVTxnOp {
	return &api.KVTxnOp{Verb: api.KVCheckSession, Key: l.key(lockKey), Session: session}
}

// checkNotStopped returns a check that there is no stop mark.
func (l layout) checkNotStopped() *api.KVTxnOp {
	return &api.KVTxnOp{Verb: api.KVCheckNotExists, Key: l.key(stopKey)}
}
