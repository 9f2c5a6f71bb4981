package recordstore

import (
	"github.com/hashicorp/consul/api"
)

// This file contains the write operations that several transactions share.

// replaceHeadOps returns the operations that write head and its index entries, replacing the head
// in c if there is one.
func replaceHeadOps(c *Contents, head Head) []*api.KVTxnOp {
	return append(deleteIndexEntriesOps(c),
		&api.KVTxnOp{Verb: api.KVCAS, Key: c.layout.key(headKey), Value: marshal(head), Index: c.headIndex},
		&api.KVTxnOp{Verb: api.KVSet, Key: c.layout.expiryKey(head.expiresAt())},
		&api.KVTxnOp{Verb: api.KVSet, Key: c.layout.startedKey(head.Created)},
	)
}

// deleteIndexEntriesOps returns the operations that delete the index entries for the head in c.
func deleteIndexEntriesOps(c *Contents) []*api.KVTxnOp {
	if c.headIndex == 0 {
		return nil
	}
	return []*api.KVTxnOp{
		{Verb: api.KVDelete, Key: c.layout.expiryKey(c.Head.expiresAt())},
		{Verb: api.KVDelete, Key: c.layout.startedKey(c.Head.Created)},
	}
}

// deleteCallsOps returns the operations that delete the targets, the accepted calls and the key
// "new". They leave nodes/ alone.
func (s store) deleteCallsOps() []*api.KVTxnOp {
	return []*api.KVTxnOp{
		{Verb: api.KVDeleteTree, Key: s.key(targetsFolder)},
		{Verb: api.KVDeleteTree, Key: s.key(callsFolder)},
		{Verb: api.KVDelete, Key: s.key(newKey)},
	}
}
