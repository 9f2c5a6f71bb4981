package exectest

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
)

// maxTxnOps is the maximum number of operations in a transaction in Consul before 1.14. Newer
// servers accept 128.
const maxTxnOps = 64

// These types represent a transaction and its response in the HTTP API's JSON form. Only operations
// on the KV store are implemented.
type (
	txnOp struct {
		KV kvOp
	}
	txnResponse struct {
		Results []txnResult
		Errors  []txnError
	}
	txnResult struct {
		KV *entry
	}
	txnError struct {
		OpIndex int
		What    string
	}
)

// isWrite reports whether the operation may change the KV store.
func (op txnOp) isWrite() bool {
	return !strings.HasPrefix(op.KV.Verb, "get") && !strings.HasPrefix(op.KV.Verb, "check")
}

// txn serves PUT /v1/txn. It applies all operations or none.
func txn(c *call) (any, error) {
	var ops []txnOp
	if err := json.Unmarshal(c.body, &ops); err != nil {
		return nil, httpErrorf(http.StatusBadRequest, "Failed to parse body: %v", err)
	}
	if len(ops) > maxTxnOps {
		return nil, httpErrorf(http.StatusRequestEntityTooLarge,
			"Transaction contains too many operations (%d > %d)", len(ops), maxTxnOps)
	}

	var response txnResponse
	if slices.ContainsFunc(ops, txnOp.isWrite) {
		c.write(func(index uint64) {
			snapshot := c.dc.kv.clone()
			response = c.dc.applyAll(ops, index)
			if response.Errors != nil {
				c.dc.kv = snapshot // roll back
			}
		})
	} else {
		// A read-only transaction neither advances the index nor wakes blocking queries.
		c.srv.mu.Lock()
		response = c.dc.applyAll(ops, 0)
		c.srv.mu.Unlock()
	}

	if response.Errors != nil {
		c.header.Set("Content-Type", "application/json")
		body := mustMarshal(txnResponse{Errors: response.Errors})
		return nil, &httpError{status: http.StatusConflict, text: body}
	}
	return response, nil
}

// applyAll applies the operations of a transaction. It continues after an error, so that the
// response lists every operation that fails. If the response contains errors, the caller must roll
// back the changes.
func (dc *datacenter) applyAll(ops []txnOp, index uint64) txnResponse {
	if errs := dc.precheck(ops); errs != nil {
		return txnResponse{Errors: errs}
	}

	response := txnResponse{Results: []txnResult{}} // never null in JSON
	for i, op := range ops {
		entries, err := dc.apply(op.KV, index)
		if err != nil {
			response.Errors = append(response.Errors, txnError{OpIndex: i, What: err.Error()})
		}
		for _, e := range entries {
			response.Results = append(response.Results, txnResult{KV: e})
		}
	}
	return response
}

// precheck returns the errors that Consul detects before it applies any operation. If there are
// such errors, the response lists only those, and omits operations that would have failed when
// applied.
func (dc *datacenter) precheck(ops []txnOp) []txnError {
	var errs []txnError
	for i, op := range ops {
		switch {
		case op.KV.Key == "" && op.KV.Verb != "delete-tree":
			errs = append(errs, txnError{OpIndex: i, What: "Must provide key"})
		case op.KV.Verb == "lock" && dc.inLockDelay(op.KV.Key):
			what := fmt.Sprintf("failed to lock key %q due to lock delay", op.KV.Key)
			errs = append(errs, txnError{OpIndex: i, What: what})
		}
	}
	return errs
}

// apply applies one operation, and returns the entries to include in the response. The entries
// contain values only for the verbs get, get-or-empty and get-tree.
func (dc *datacenter) apply(op kvOp, index uint64) ([]*entry, error) {
	current := dc.kv.get(op.Key)

	switch op.Verb {
	case "get":
		if current == nil {
			return nil, fmt.Errorf("key %q doesn't exist", op.Key)
		}
		return []*entry{current}, nil

	case "get-or-empty":
		if current == nil {
			return []*entry{{Key: op.Key}}, nil
		}
		return []*entry{current}, nil

	case "get-tree":
		entries, _ := dc.kv.list(op.Key)
		return entries, nil

	case "check-not-exists":
		if current != nil {
			return nil, fmt.Errorf("key %q exists", op.Key)
		}
		return nil, nil

	case "check-session":
		if current == nil {
			return nil, fmt.Errorf("failed to check session, key %q doesn't exist", op.Key)
		}
		if current.Session != op.Session {
			return nil, fmt.Errorf("failed session check for key %q, current session %q != %q",
				op.Key, current.Session, op.Session)
		}
		return withoutValue(current), nil

	case "check-index":
		if current == nil {
			return nil, fmt.Errorf("failed to check index, key %q doesn't exist", op.Key)
		}
		if current.ModifyIndex != op.Index {
			return nil, fmt.Errorf("failed index check for key %q, current modify index %d != %d",
				op.Key, current.ModifyIndex, op.Index)
		}
		return withoutValue(current), nil

	default:
		return dc.applyWrite(op, index)
	}
}

// applyWrite implements apply for the verbs that modify the KV store.
func (dc *datacenter) applyWrite(op kvOp, index uint64) ([]*entry, error) {
	stored, ok, err := dc.write(op, index)
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, fmt.Errorf(failedConditionFormats[op.Verb], op.Key)
	}
	if stored == nil {
		return nil, nil // a deletion has no result
	}
	return withoutValue(stored), nil
}

// failedConditionFormats maps a verb to the format of Consul's error for a write whose condition
// does not hold. The format's argument is the key.
var failedConditionFormats = map[string]string{
	"cas":        "failed to set key %q, index is stale",
	"delete-cas": "failed to delete key %q, index is stale",
	"lock":       "failed to lock key %q, lock is already held",
	"unlock":     "failed to unlock key %q, lock isn't held, or is held by another session",
}

// withoutValue returns a slice whose only element is a copy of e without its value.
func withoutValue(e *entry) []*entry {
	result := *e
	result.Value = nil
	return []*entry{&result}
}
