package exectest

import (
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"
)

func conformKeyListings(c apiTester) {
	if index := c.send("GET kv/a/?recurse#X-Consul-Index"); index == "" || index == "0" {
		c.t.Errorf("index of an empty folder: got %q, want at least 1", index)
	}
	c.expect("GET kv/?keys", "[]")

	for _, key := range []string{"a/1", "a/b/1", "a/b/2", "a/c/1", "ab", "b"} {
		c.expect("PUT kv/"+key+" value", "true")
	}
	c.expect("GET kv/?keys", `["a/1","a/b/1","a/b/2","a/c/1","ab","b"]`)
	c.expect("GET kv/a?keys", `["a/1","a/b/1","a/b/2","a/c/1","ab"]`)
	c.expect("GET kv/a/?keys&separator=/", `["a/1","a/b/","a/c/"]`)
	c.expect("GET kv/?keys&separator=/", `["a/","ab","b"]`)
	c.expect("GET kv/x?keys", "404")

	c.expect("GET kv/a/b/?recurse#Key,Value", "a/b/1 dmFsdWU=; a/b/2 dmFsdWU=")
	c.expect("GET kv/a/b/?recurse#X-Consul-Index", c.send("GET kv/a/b/2#ModifyIndex"))

	c.expect("DELETE kv/a/b?recurse", "true")
	c.expect("DELETE kv/b", "true")
	c.expect("GET kv/?recurse#Key", "a/1; a/c/1; ab")
}

func conformKeyReads(c apiTester) {
	c.expect("PUT kv/ab value", "true")
	c.expect("GET kv/ab?raw", "value")

	c.expect("PUT kv/empty", "true")
	c.expect("GET kv/empty", `[{"LockIndex":0,"Key":"empty","Flags":0,"Value":null,…`)

	c.expect("GET kv/nope", "404")
	c.expect("GET kv/nope#X-Consul-KnownLeader", "true")
	c.expect("GET kv/nope#X-Consul-LastContact", "0")
}

func conformInvalidKVRequests(c apiTester) {
	largestValue := strings.Repeat("x", 512<<10)
	c.expect("PUT kv/a "+largestValue, "true")
	c.expect("PUT kv/a "+largestValue+"x",
		"413 Request body(524289 bytes) too large, max size: 524288 bytes…")

	c.expect("GET kv/", "400 …Missing key name")
	c.expect("PUT kv/", "400 …Missing key name")
	c.expect("DELETE kv/", "400 …Missing key name")

	c.expect("GET kv/a?stale&consistent",
		"400 Cannot specify ?stale with ?consistent, conflicting semantics.")
	c.expect("GET kv/a?dc=north", "500 No path to datacenter")
	c.expect("POST kv/a", "405 …")
	c.expect("GET nonsense", "404…")
}

// conformConditionalWrites writes to one key again and again. The index of its folder
// moves only if a write changes the key.
func conformConditionalWrites(c apiTester) {
	c.save("mine", "PUT session/create#ID")
	c.save("other", "PUT session/create#ID")

	// Each step builds on those before it. $index is the current index of the key.
	steps := []struct {
		name         string
		request      string
		wantResponse string
		wantValue    string // 404 if the key does not exist
		wantLock     string // the key's LockIndex, Flags and Session
	}{
		{
			name:         "releasing a missing key fails",
			request:      "PUT kv/dir/a?release=$mine 1",
			wantResponse: "false", wantValue: "404", wantLock: "404",
		},
		{
			name:         "cas=0 creates a key",
			request:      "PUT kv/dir/a?cas=0 2",
			wantResponse: "true", wantValue: "2", wantLock: "0 0",
		},
		{
			name:         "cas=0 fails if the key exists",
			request:      "PUT kv/dir/a?cas=0 3",
			wantResponse: "false", wantValue: "2", wantLock: "0 0",
		},
		{
			name:         "cas fails with a stale index",
			request:      "PUT kv/dir/a?cas=1 3",
			wantResponse: "false", wantValue: "2", wantLock: "0 0",
		},
		{
			name:         "cas succeeds with the current index",
			request:      "PUT kv/dir/a?cas=$index 3",
			wantResponse: "true", wantValue: "3", wantLock: "0 0",
		},
		{
			name:         "a session acquires the key",
			request:      "PUT kv/dir/a?acquire=$mine 4",
			wantResponse: "true", wantValue: "4", wantLock: "1 0 $mine",
		},
		{
			name:         "the holder writes a new value",
			request:      "PUT kv/dir/a?acquire=$mine 5",
			wantResponse: "true", wantValue: "5", wantLock: "1 0 $mine",
		},
		{
			name:         "the holder writes the same value",
			request:      "PUT kv/dir/a?acquire=$mine 5",
			wantResponse: "true", wantValue: "5", wantLock: "1 0 $mine",
		},
		{
			name:         "another session cannot acquire it",
			request:      "PUT kv/dir/a?acquire=$other 6",
			wantResponse: "false", wantValue: "5", wantLock: "1 0 $mine",
		},
		{
			name:         "a plain write keeps the lock but resets its index",
			request:      "PUT kv/dir/a?cas=$index 5",
			wantResponse: "true", wantValue: "5", wantLock: "0 0 $mine",
		},
		{
			name:         "the holder changes only the flags",
			request:      "PUT kv/dir/a?acquire=$mine&flags=1 5",
			wantResponse: "true", wantValue: "5", wantLock: "0 1 $mine",
		},
		{
			name:         "another session cannot release it",
			request:      "PUT kv/dir/a?release=$other 8",
			wantResponse: "false", wantValue: "5", wantLock: "0 1 $mine",
		},
		{
			name:         "the holder releases it",
			request:      "PUT kv/dir/a?release=$mine 9",
			wantResponse: "true", wantValue: "9", wantLock: "0 0",
		},
		{
			name:         "another session then acquires it",
			request:      "PUT kv/dir/a?acquire=$other 10",
			wantResponse: "true", wantValue: "10", wantLock: "1 0 $other",
		},
		{
			name:         "deleting fails with a stale index",
			request:      "DELETE kv/dir/a?cas=1",
			wantResponse: "false", wantValue: "10", wantLock: "1 0 $other",
		},
		{
			name:         "deleting succeeds with the current index",
			request:      "DELETE kv/dir/a?cas=$index",
			wantResponse: "true", wantValue: "404", wantLock: "404",
		},
		{
			name:         "deleting a missing key succeeds with any index",
			request:      "DELETE kv/dir/a?cas=1",
			wantResponse: "true", wantValue: "404", wantLock: "404",
		},
	}

	const (
		getIndex   = "GET kv/dir/?recurse#X-Consul-Index"
		getContent = "GET kv/dir/a#Value,LockIndex,Flags,Session"
	)
	for _, step := range steps {
		c.run(step.name, func(c apiTester) {
			c.save("index", getIndex)
			contentBefore := c.send(getContent)

			c.expect(step.request, step.wantResponse)
			c.expect("GET kv/dir/a?raw", step.wantValue)
			c.expect("GET kv/dir/a#LockIndex,Flags,Session", step.wantLock)

			indexMoved := c.send(getIndex) != c.saved["index"]
			keyChanged := c.send(getContent) != contentBefore
			if indexMoved != keyChanged {
				c.t.Errorf("%s: index moved: got %v, want %v", step.request, indexMoved, keyChanged)
			}
		})
	}
}

// conformBlockingQueries changes the store during a blocking query. Either that ends
// the query, or the query blocks for its whole wait time.
func conformBlockingQueries(c apiTester) {
	c.expect("PUT kv/a/1 x", "true")

	// Each step builds on those before it.
	steps := []struct {
		name    string
		query   string // follows kv/
		change  string
		wantEnd bool
	}{
		{
			name:  "a new value in the folder",
			query: "a/?recurse", change: "PUT kv/a/1 y", wantEnd: true,
		},
		{
			name:  "the same value again",
			query: "a/?recurse", change: "PUT kv/a/1 y", wantEnd: false,
		},
		{
			name:  "a key outside the folder",
			query: "a/?recurse", change: "PUT kv/b y", wantEnd: false,
		},
		{
			name:  "deleting a missing key",
			query: "a/?recurse", change: "DELETE kv/a/2", wantEnd: false,
		},
		{
			name:  "deleting a key in the folder",
			query: "a/?recurse", change: "DELETE kv/a/1", wantEnd: true,
		},
		{
			name:  "any key, if the folder never had one",
			query: "new/?recurse", change: "PUT kv/c y", wantEnd: true,
		},
		{
			name:  "the first key of a folder",
			query: "new/?recurse", change: "PUT kv/new/1 y", wantEnd: true,
		},
		{
			name:  "any key, for the whole store",
			query: "?recurse", change: "PUT kv/b z", wantEnd: true,
		},
		{
			name:  "a new value of the key",
			query: "b?raw", change: "PUT kv/b y", wantEnd: true,
		},
		{
			name:  "deleting the key",
			query: "b?raw", change: "DELETE kv/b", wantEnd: true,
		},
		{
			name:  "creating the key",
			query: "b?raw", change: "PUT kv/b y", wantEnd: true,
		},
	}

	for _, step := range steps {
		c.run(step.name, func(c apiTester) {
			wait := 300 * time.Millisecond
			if step.wantEnd {
				wait = time.Minute
			}
			c.save("index", "GET kv/"+step.query+"#X-Consul-Index")

			var change sync.WaitGroup
			defer change.Wait()
			change.Go(func() {
				// If the query arrives after the change, it gets the same response.
				time.Sleep(20 * time.Millisecond)
				c.expect(step.change, "true")
			})

			query := "GET kv/" + step.query + "&index=$index&wait=" + wait.String()
			start := time.Now()
			index := c.send(query + "#X-Consul-Index")
			elapsed := time.Since(start)

			if moved := index != c.saved["index"]; moved != step.wantEnd {
				c.t.Errorf("index moved: got %v, want %v", moved, step.wantEnd)
			}
			if endedEarly := elapsed < wait; endedEarly != step.wantEnd {
				c.t.Errorf("query took %v of %v; want an early end: %v", elapsed, wait, step.wantEnd)
			}
		})
	}
}

func TestRewindIndexEndsQueriesAndKeepsOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := startServer(t)
		kv := srv.Client().KV()
		srv.Put("b", nil)
		_, before, err := kv.Get("missing", nil)
		if err != nil {
			t.Fatalf("get: %v", err)
		}

		// A write to another key does not end the query for a missing key.
		start := time.Now()
		time.AfterFunc(time.Second, func() { srv.Put("a", nil) })
		time.AfterFunc(2*time.Second, srv.RewindIndex)
		_, _, err = kv.Get("missing", &api.QueryOptions{WaitIndex: before.LastIndex})
		if elapsed := time.Since(start); err != nil || elapsed != 2*time.Second {
			t.Errorf("blocking query: got error %v after %v, want none after 2s", err, elapsed)
		}

		pairs, after, err := kv.List("", nil)
		if err != nil || len(pairs) != 2 {
			t.Fatalf("list: got %d keys and error %v, want 2 keys", len(pairs), err)
		}
		if after.LastIndex >= before.LastIndex {
			t.Errorf("index after the rewind: got %d, want less than %d", after.LastIndex, before.LastIndex)
		}
		if a, b := pairs[0], pairs[1]; a.CreateIndex <= b.CreateIndex {
			t.Errorf("CreateIndex of a: got %d, want more than the %d of b", a.CreateIndex, b.CreateIndex)
		}
	})
}
