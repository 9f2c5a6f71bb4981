package exectest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// operations returns the body of a transaction. Each operation is a verb, a key, and
// perhaps a further field in JSON.
func operations(ops ...string) string {
	var all []string
	for _, op := range ops {
		verb, rest, _ := strings.Cut(op, " ")
		key, field, has := strings.Cut(rest, " ")
		if has {
			field = "," + field
		}
		all = append(all, fmt.Sprintf(`{"KV":{"Verb":%q,"Key":%q%s}}`, verb, key, field))
	}
	return "[" + strings.Join(all, ",") + "]"
}

func conformTransactions(c consul) {
	results := func(ops ...string) string { return "PUT txn#Results.KV.Key,Value " + operations(ops...) }
	errors := func(ops ...string) string { return "PUT txn#Errors.OpIndex,What " + operations(ops...) }
	const mine, other, stale = `"Session":"$mine"`, `"Session":"$other"`, `"Index":1`
	for _, name := range []string{"mine", "other", "ended"} {
		c.let(name, `PUT session/create#ID {"Behavior":"delete","LockDelay":"60s"}`)
	}
	c.says(results(`set a "Value":"AAAA"`, "lock locked "+mine, `lock delayed "Session":"$ended"`), "a; locked; delayed")
	c.says("PUT session/destroy/$ended", "true")
	c.let("index", "GET kv/a#ModifyIndex")

	c.says(results(), "")
	c.says(results("get a", "get-tree lo"), "a AAAA; locked")
	c.says(results("get-or-empty x", "get-or-empty a"), "x; a AAAA", "409")
	c.says(results("check-session locked "+mine, `check-index a "Index":$index`, "check-not-exists x"), "locked; a")

	c.says(errors("get x", "get a", "get y"), `409 0 key "x" doesn't exist; 2 key "y" doesn't exist`)
	c.says(errors("get-tree"), "409 0 Must provide key")
	c.says(errors("check-session locked "+other), `409 0 failed session check for key "locked", current session "$mine" != "$other"`)
	c.says(errors("check-session x "+other), `409 0 failed to check session, key "x" doesn't exist`)
	c.says(errors("check-index a "+stale), `409 0 failed index check for key "a", current modify index $index != 1`)
	c.says(errors("check-index x "+stale), `409 0 failed to check index, key "x" doesn't exist`)
	c.says(errors("check-not-exists a"), `409 0 key "a" exists`)
	c.says(errors("cas a "+stale), `409 0 failed to set key "a", index is stale`)
	c.says(errors("delete-cas a "+stale), `409 0 failed to delete key "a", index is stale`)
	c.says(errors("unlock a "+mine), `409 0 failed to unlock key "a", lock isn't held, or is held by another session`)
	c.says(errors(`lock a "Session":"$ended"`), `409 0 invalid session "$ended"`)
	c.says(errors("bogus a"), "409 0 unknown KV operation: bogus", `409 0 unknown KV verb "bogus"`)
	// Consul finds some errors before it applies anything. It then names no others.
	c.says(errors("lock locked "+other, "get", "lock delayed "+other), `409 1 Must provide key; 2 failed to lock key "delayed" due to lock delay`)
	c.says(errors("set b", "delete a", "lock locked "+other), `409 2 failed to lock key "locked", lock is already held`)
	c.says("GET kv/?keys", `["a","locked"]`)

	c.says(results(`set b "Value":"BBBB"`, "cas c", "lock d "+mine, "unlock locked "+mine, "delete a", "get b"), "b; c; d; locked; b BBBB")
	c.says("GET kv/?recurse#Key,Session", "b; c; d $mine; locked")
	c.says(results("delete-cas nope "+stale, "delete-tree"), "")
	c.says("GET kv/?keys", "[]")

	c.says("PUT txn {", "400 …Failed to parse body…")
	c.says(results(slices.Repeat([]string{"delete a"}, 64)...), "")
	c.says(results(slices.Repeat([]string{"delete a"}, 129)...), "413 Transaction contains too many operations…")
}

// TestTxnLimit wants the limit of the oldest Consul.
func TestTxnLimit(t *testing.T) {
	srv := NewServer()
	defer srv.Close()
	consul{T: t, url: srv.URL}.says("PUT txn "+operations(slices.Repeat([]string{"delete a"}, 65)...), "413 …")
}
