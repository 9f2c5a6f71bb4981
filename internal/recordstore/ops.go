package recordstore

import (
	"github.com/hashicorp/consul/api"
)

// This file has the writes that several transactions share.

// replaceHeadOps returns the operations that write a head in place of the one that was read, if any.
func replaceHeadOps(c *Contents, head Head) []*api.KVTxnOp {
	return append(deleteIndexEntriesOps(c),
		&api.KVTxnOp{Verb: api.KVCAS, Key: c.layout.key(headKey), Value: marshal(head), Index: c.headIndex},
		&api.KVTxnOp{Verb: api.KVSet, Key: c.layout.expiryKey(head.expiresAt())},
		&api.KVTxnOp{Verb: api.KVSet, Key: c.layout.startedKey(head.Created)},
	)
}

// deleteIndexEntriesOps returns the operations that remove the head that was read from the indexes.
func deleteIndexEntriesOps(c *Contents) []*api.KVTxnOp {
	if c.headIndex == 0 {
		return nil
	}
	return []*api.KVTxnOp{
		{Verb: api.KVDelete, Key: c.layout.expiryKey(c.Head.expiresAt())},
		{Verb: api.KVDelete, Key: c.layout.startedKey(c.Head.Created)},
	}
}

// deleteCallsOps returns the operations that delete what calls have written besides nodes/.
func (s store) deleteCallsOps() []*api.KVTxnOp {
	return []*api.KVTxnOp{
		{Verb: api.KVDeleteTree, Key: s.key(targetsFolder)},
		{Verb: api.KVDeleteTree, Key: s.key(callsFolder)},
		{Verb: api.KVDelete, Key: s.key(newKey)},
	}
}
