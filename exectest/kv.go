package exectest

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"
)

// kvGet serves GET /v1/kv/<key>, for one key or for all keys under a prefix.
func kvGet(c *call) (any, error) {
	var entries []*entry
	c.read(&c.dc.changed, func() (index uint64) {
		if c.isForPrefix() {
			entries, index = c.dc.kv.list(c.arg)
			return index
		}

		e := c.dc.kv.get(c.arg)
		c.itemMissing = e == nil
		if c.itemMissing {
			entries = nil
			return max(c.dc.kv.index, 1)
		}
		entries = []*entry{e}
		return e.ModifyIndex
	})

	// An empty result is reported as 404, except when the request lists the names of all keys.
	listsAllKeys := c.arg == "" && c.params.Has("keys")
	switch {
	case len(entries) == 0 && !listsAllKeys:
		return nil, &httpError{status: http.StatusNotFound}
	case c.params.Has("keys"):
		return keyNames(entries, c.arg, c.params.Get("separator")), nil
	case c.params.Has("raw"):
		return entries[0].Value, nil
	}
	return entries, nil
}

// keyNames returns the keys of the entries under a prefix. If separator is not empty,
// each key is cut after the first separator that follows the prefix, and duplicates
// are dropped.
func keyNames(entries []*entry, prefix, separator string) []string {
	names := []string{} // never null in JSON
	for _, e := range entries {
		name := e.Key
		folder, _, found := strings.Cut(name[len(prefix):], separator)
		if separator != "" && found {
			name = prefix + folder + separator
		}
		names = append(names, name)
	}
	return slices.Compact(names)
}

// kvPut serves PUT /v1/kv/<key>.
func kvPut(c *call) (any, error) {
	op := kvOp{Verb: "set", Key: c.arg, Value: c.body, Flags: c.uintParam("flags")}
	switch {
	case c.params.Has("cas"):
		op.Verb = "cas"
		op.Index = c.uintParam("cas")
	case c.params.Has("acquire"):
		op.Verb = "lock"
		op.Session = c.params.Get("acquire")
	case c.params.Has("release"):
		op.Verb = "unlock"
		op.Session = c.params.Get("release")
	}
	return kvWrite(c, op)
}

// kvDelete serves DELETE /v1/kv/<key>.
func kvDelete(c *call) (any, error) {
	op := kvOp{Verb: "delete", Key: c.arg}
	switch {
	case c.params.Has("recurse"):
		op.Verb = "delete-tree"
	case c.params.Has("cas"):
		op.Verb = "delete-cas"
		op.Index = c.uintParam("cas")
	}
	return kvWrite(c, op)
}

// kvWrite applies a single operation. The response is a boolean that says whether the operation's
// condition held, such as the expected index of a check-and-set.
func kvWrite(c *call, op kvOp) (any, error) {
	var ok bool
	var err error
	c.write(func(index uint64) {
		_, ok, err = c.dc.write(op, index)
	})
	if err != nil {
		return nil, fmt.Errorf("raft apply failed: %w", err)
	}
	return ok, nil
}

// A kvOp is an operation on a key, in the JSON form of a transaction.
type kvOp struct {
	Verb    string
	Key     string
	Value   []byte
	Flags   uint64
	Index   uint64 // the expected ModifyIndex, for cas, delete-cas and check-index
	Session string // for lock, unlock and check-session
}

// write applies an operation that modifies the KV store. It returns the key's new entry, or nil
// after a deletion. ok is false if the operation's condition did not hold, or if there is an error.
func (dc *datacenter) write(op kvOp, index uint64) (stored *entry, ok bool, err error) {
	var old entry // zero if the key does not exist
	if e := dc.kv.get(op.Key); e != nil {
		old = *e
	}
	updated := entry{Key: op.Key, Value: op.Value, Flags: op.Flags}

	switch op.Verb {
	case "delete":
		dc.kv.delete(op.Key, index)
		return nil, true, nil

	case "delete-cas":
		// Deleting a key that does not exist succeeds, whatever the index.
		if old.Key != "" && old.ModifyIndex != op.Index {
			return nil, false, nil
		}
		dc.kv.delete(op.Key, index)
		return nil, true, nil

	case "delete-tree":
		dc.kv.deleteTree(op.Key, index)
		return nil, true, nil

	case "set", "cas":
		if op.Verb == "cas" && old.ModifyIndex != op.Index {
			return nil, false, nil
		}
		updated.Session = old.Session // the key stays locked, but its LockIndex is reset

	case "lock":
		if ok, err := dc.canLock(op, old.Session); !ok {
			return nil, false, err
		}
		updated.Session = op.Session
		updated.LockIndex = old.LockIndex
		if old.Session == "" {
			updated.LockIndex++
		}

	case "unlock":
		if op.Session == "" || old.Session != op.Session {
			return nil, false, nil
		}
		updated.LockIndex = old.LockIndex

	default:
		return nil, false, fmt.Errorf("unknown KV operation: %s", op.Verb)
	}
	return dc.kv.set(updated, index), true, nil
}

// canLock reports whether op.Session can lock op.Key. holder is the session that currently holds
// the key, or "" if the key is not locked.
func (dc *datacenter) canLock(op kvOp, holder string) (bool, error) {
	// Consul checks the lock delay first. During the delay, it therefore reports no error for an
	// invalid session.
	if dc.inLockDelay(op.Key) {
		return false, nil
	}
	if dc.sessions[op.Session] == nil {
		return false, fmt.Errorf("invalid session %q", op.Session)
	}
	return holder == "" || holder == op.Session, nil
}

// inLockDelay reports whether the key is in its lock delay: the period after the destruction of the
// session that held the key, during which no session can lock it.
func (dc *datacenter) inLockDelay(key string) bool {
	return time.Now().Before(dc.lockDelayUntil[key])
}
