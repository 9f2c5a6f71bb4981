package exectest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// These are fields of an operation, for txnBody.
const (
	mySession        = `"Session":"$mine"`
	otherSession     = `"Session":"$other"`
	destroyedSession = `"Session":"$destroyed"`
	staleIndex       = `"Index":1`
)

// txnBody returns the body of a transaction. Each operation is "verb key field", where
// the field is in JSON. The key and the field are optional.
func txnBody(ops ...string) string {
	var encoded []string
	for _, op := range ops {
		verb, rest, _ := strings.Cut(op, " ")
		key, field, hasField := strings.Cut(rest, " ")
		if hasField {
			field = "," + field
		}
		encoded = append(encoded, fmt.Sprintf(`{"KV":{"Verb":%q,"Key":%q%s}}`, verb, key, field))
	}
	return "[" + strings.Join(encoded, ",") + "]"
}

// txnResults returns the request for a transaction, and selects its results.
func txnResults(ops ...string) string {
	return "PUT txn#Results.KV.Key,Value " + txnBody(ops...)
}

// txnErrors returns the request for a transaction, and selects its errors.
func txnErrors(ops ...string) string {
	return "PUT txn#Errors.OpIndex,What " + txnBody(ops...)
}

// prepareTxnKeys creates the sessions $mine and $other, the key "a" with the index
// $index, and the key "locked", which $mine holds.
func prepareTxnKeys(c apiTester) {
	c.t.Helper()
	c.save("mine", `PUT session/create#ID {"LockDelay":"0s"}`)
	c.save("other", `PUT session/create#ID {"LockDelay":"0s"}`)
	c.expect(txnResults(`set a "Value":"AAAA"`, "lock locked "+mySession), "a; locked")
	c.save("index", "GET kv/a#ModifyIndex")
}

func conformTxnReads(c apiTester) {
	prepareTxnKeys(c)

	c.expect(txnResults(), "")
	c.expect(txnResults("get a", "get-tree lo"), "a AAAA; locked")
	c.expect(txnResults("get-or-empty x", "get-or-empty a"), "x; a AAAA", "409")

	checks := []string{
		"check-session locked " + mySession,
		`check-index a "Index":$index`,
		"check-not-exists x",
	}
	c.expect(txnResults(checks...), "locked; a")
}

func conformTxnWrites(c apiTester) {
	prepareTxnKeys(c)

	ops := []string{
		`set b "Value":"BBBB"`,
		"cas c",
		"lock d " + mySession,
		"unlock locked " + mySession,
		"delete a",
		"get b",
	}
	c.expect(txnResults(ops...), "b; c; d; locked; b BBBB")
	c.expect("GET kv/?recurse#Key,Session", "b; c; d $mine; locked")

	c.expect(txnResults("delete-cas nope "+staleIndex, "delete-tree"), "")
	c.expect("GET kv/?keys", "[]")
}

func conformTxnErrors(c apiTester) {
	prepareTxnKeys(c)

	// Put the key "delayed" into the lock delay of a destroyed session.
	c.save("destroyed", `PUT session/create#ID {"Behavior":"delete","LockDelay":"60s"}`)
	c.expect(txnResults("lock delayed "+destroyedSession), "delayed")
	c.expect("PUT session/destroy/$destroyed", "true")

	c.expect(txnErrors("get x", "get a", "get y"),
		`409 0 key "x" doesn't exist; 2 key "y" doesn't exist`)
	c.expect(txnErrors("get-tree"), "409 0 Must provide key")
	c.expect(txnErrors("check-session locked "+otherSession),
		`409 0 failed session check for key "locked", current session "$mine" != "$other"`)
	c.expect(txnErrors("check-session x "+otherSession),
		`409 0 failed to check session, key "x" doesn't exist`)
	c.expect(txnErrors("check-index a "+staleIndex),
		`409 0 failed index check for key "a", current modify index $index != 1`)
	c.expect(txnErrors("check-index x "+staleIndex),
		`409 0 failed to check index, key "x" doesn't exist`)
	c.expect(txnErrors("check-not-exists a"), `409 0 key "a" exists`)
	c.expect(txnErrors("cas a "+staleIndex), `409 0 failed to set key "a", index is stale`)
	c.expect(txnErrors("delete-cas a "+staleIndex),
		`409 0 failed to delete key "a", index is stale`)
	c.expect(txnErrors("unlock a "+mySession),
		`409 0 failed to unlock key "a", lock isn't held, or is held by another session`)
	c.expect(txnErrors("lock a "+destroyedSession), `409 0 invalid session "$destroyed"`)
	c.expect(txnErrors("bogus a"),
		"409 0 unknown KV operation: bogus", `409 0 unknown KV verb "bogus"`)

	// Consul finds some errors before it applies anything. It then names no others.
	c.expect(txnErrors("lock locked "+otherSession, "get", "lock delayed "+otherSession),
		`409 1 Must provide key; 2 failed to lock key "delayed" due to lock delay`)

	// One error rolls back all operations.
	c.expect(txnErrors("set b", "delete a", "lock locked "+otherSession),
		`409 2 failed to lock key "locked", lock is already held`)
	c.expect("GET kv/?keys", `["a","locked"]`)
}

func conformInvalidTxns(c apiTester) {
	c.expect("PUT txn {", "400 …Failed to parse body…")

	// The limit is 64 or 128 operations, depending on the version.
	c.expect(txnOfSize(64), "")
	c.expect(txnOfSize(129), "413 Transaction contains too many operations…")
}

func TestTransactionHasLimitOfOldestConsul(t *testing.T) {
	srv := startServer(t)
	newAPITester(t, srv.URL).expect(txnOfSize(65), "413 …")
}

// txnOfSize returns the request for a transaction of n operations that have no result.
func txnOfSize(n int) string {
	return txnResults(slices.Repeat([]string{"delete a"}, n)...)
}
