package exectest

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
)

type txnOp struct{ KV kvOp }

type txnResult struct{ KV *entry }

type txnError struct {
	OpIndex int
	What    string
}

type txnAnswer struct {
	Results []txnResult
	Errors  []txnError
}

// txn applies all operations or none.
func txn(c *call) (any, error) {
	var ops []txnOp
	if err := json.Unmarshal(c.body, &ops); err != nil {
		return nil, &httpError{http.StatusBadRequest, fmt.Sprintf("Failed to parse body: %v", err)}
	}
	if len(ops) > maxTxnOps {
		return nil, &httpError{http.StatusRequestEntityTooLarge,
			fmt.Sprintf("Transaction contains too many operations (%d > %d)", len(ops), maxTxnOps)}
	}
	var answer txnAnswer
	if slices.ContainsFunc(ops, txnOp.writes) {
		c.write(func(index uint64) {
			before := c.dc.kv
			before.entries = slices.Clone(before.entries)
			if answer = c.dc.transact(ops, index); answer.Errors != nil {
				c.dc.kv = before
			}
		})
	} else {
		c.srv.mu.Lock()
		answer = c.dc.transact(ops, 0)
		c.srv.mu.Unlock()
	}
	if answer.Errors != nil {
		c.header.Set("Content-Type", "application/json")
		return nil, &httpError{http.StatusConflict, marshal(txnAnswer{Errors: answer.Errors})}
	}
	return answer, nil
}

// writes reports whether the operation may change something.
func (op txnOp) writes() bool {
	return !strings.HasPrefix(op.KV.Verb, "get") && !strings.HasPrefix(op.KV.Verb, "check")
}

func (dc *datacenter) transact(ops []txnOp, index uint64) txnAnswer {
	answer := txnAnswer{Results: []txnResult{}}
	refuse := func(i int, format string, a ...any) {
		answer.Errors = append(answer.Errors, txnError{i, fmt.Sprintf(format, a...)})
	}
	// Consul finds some errors before it applies anything. If there is one, the
	// answer names no operation that would fail later.
	for i, op := range ops {
		if op.KV.Key == "" && op.KV.Verb != "delete-tree" {
			refuse(i, "Must provide key")
		} else if op.KV.Verb == "lock" && dc.lockDelayed(op.KV.Key) {
			refuse(i, "failed to lock key %q due to lock delay", op.KV.Key)
		}
	}
	if answer.Errors != nil {
		return answer
	}
	for i, op := range ops {
		entries, err := dc.apply(op.KV, index)
		if err != nil {
			refuse(i, "%v", err)
		}
		for _, e := range entries {
			answer.Results = append(answer.Results, txnResult{e})
		}
	}
	return answer
}

// apply applies one operation and returns the keys for the answer. Only get
// verbs return values.
func (dc *datacenter) apply(op kvOp, index uint64) ([]*entry, error) {
	e, ok, err := dc.kv.get(op.Key), true, error(nil)
	switch op.Verb {
	case "get-tree":
		entries, _ := dc.kv.list(op.Key)
		return entries, nil
	case "get", "get-or-empty":
		if e == nil {
			if op.Verb == "get" {
				return nil, fmt.Errorf("key %q doesn't exist", op.Key)
			}
			e = &entry{Key: op.Key}
		}
		return []*entry{e}, nil
	case "check-not-exists":
		ok = e == nil
	case "check-session", "check-index":
		switch {
		case e == nil:
			err = fmt.Errorf("failed to check %s, key %q doesn't exist", strings.TrimPrefix(op.Verb, "check-"), op.Key)
		case op.Verb == "check-session" && e.Session != op.Session:
			err = fmt.Errorf("failed session check for key %q, current session %q != %q", op.Key, e.Session, op.Session)
		case op.Verb == "check-index" && e.ModifyIndex != op.Index:
			err = fmt.Errorf("failed index check for key %q, current modify index %d != %d", op.Key, e.ModifyIndex, op.Index)
		}
	default:
		e, ok, err = dc.write(op, index)
	}
	if err == nil && !ok {
		err = fmt.Errorf(txnRefusals[op.Verb], op.Key)
	}
	if err != nil || e == nil {
		return nil, err
	}
	shown := *e
	shown.Value = nil
	return []*entry{&shown}, nil
}

// txnRefusals are Consul's error texts for operations whose condition fails.
var txnRefusals = map[string]string{
	"cas":              "failed to set key %q, index is stale",
	"delete-cas":       "failed to delete key %q, index is stale",
	"lock":             "failed to lock key %q, lock is already held",
	"unlock":           "failed to unlock key %q, lock isn't held, or is held by another session",
	"check-not-exists": "key %q exists",
}
