package exectest

import (
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"
)

func conformKeys(c consul) {
	if index := c.ask("GET kv/a/?recurse#X-Consul-Index"); index == "" || index == "0" {
		c.Errorf("the index of an empty folder is %q", index)
	}
	c.says("GET kv/?keys", "[]")
	for _, key := range []string{"a/1", "a/b/1", "a/b/2", "a/c/1", "ab", "b"} {
		c.says("PUT kv/"+key+" value", "true")
	}
	c.says("GET kv/?keys", `["a/1","a/b/1","a/b/2","a/c/1","ab","b"]`)
	c.says("GET kv/a?keys", `["a/1","a/b/1","a/b/2","a/c/1","ab"]`)
	c.says("GET kv/a/?keys&separator=/", `["a/1","a/b/","a/c/"]`)
	c.says("GET kv/?keys&separator=/", `["a/","ab","b"]`)
	c.says("GET kv/x?keys", "404")
	c.says("GET kv/a/b/?recurse#Key,Value", "a/b/1 dmFsdWU=; a/b/2 dmFsdWU=")
	c.says("GET kv/a/b/?recurse#X-Consul-Index", c.ask("GET kv/a/b/2#ModifyIndex"))
	c.says("DELETE kv/a/b?recurse", "true")
	c.says("DELETE kv/b", "true")
	c.says("GET kv/?recurse#Key", "a/1; a/c/1; ab")

	c.says("GET kv/ab?raw", "value")
	c.says("PUT kv/empty", "true")
	c.says("GET kv/empty", `[{"LockIndex":0,"Key":"empty","Flags":0,"Value":null,…`)
	c.says("GET kv/nope", "404")
	c.says("GET kv/nope#X-Consul-KnownLeader", "true")
	c.says("GET kv/nope#X-Consul-LastContact", "0")

	c.says("PUT kv/a "+strings.Repeat("x", 512<<10), "true")
	c.says("PUT kv/a "+strings.Repeat("x", 512<<10+1), "413 Request body(524289 bytes) too large, max size: 524288 bytes…")
	c.says("GET kv/", "400 …Missing key name")
	c.says("PUT kv/", "400 …Missing key name")
	c.says("DELETE kv/", "400 …Missing key name")
	c.says("GET kv/a?stale&consistent", "400 Cannot specify ?stale with ?consistent, conflicting semantics.")
	c.says("GET kv/a?dc=north", "500 No path to datacenter")
	c.says("POST kv/a", "405 …")
	c.says("GET nonsense", "404…")
}

// conformWrites writes to a key. The index of its folder moves if that changes the key.
func conformWrites(c consul) {
	c.let("mine", "PUT session/create#ID")
	c.let("other", "PUT session/create#ID")
	for _, step := range []struct {
		request, answer string
		value, lock     string // of the key after that: its lock index, flags and session
	}{
		{"PUT kv/dir/a?release=$mine 1", "false", "404", "404"},
		{"PUT kv/dir/a?cas=0 2", "true", "2", "0 0"},
		{"PUT kv/dir/a?cas=0 3", "false", "2", "0 0"},
		{"PUT kv/dir/a?cas=1 3", "false", "2", "0 0"},
		{"PUT kv/dir/a?cas=$index 3", "true", "3", "0 0"},
		{"PUT kv/dir/a?acquire=$mine 4", "true", "4", "1 0 $mine"},
		{"PUT kv/dir/a?acquire=$mine 5", "true", "5", "1 0 $mine"},
		{"PUT kv/dir/a?acquire=$mine 5", "true", "5", "1 0 $mine"},
		{"PUT kv/dir/a?acquire=$other 6", "false", "5", "1 0 $mine"},
		{"PUT kv/dir/a?cas=$index 5", "true", "5", "0 0 $mine"}, // it keeps the lock, but not its index
		{"PUT kv/dir/a?acquire=$mine&flags=1 5", "true", "5", "0 1 $mine"},
		{"PUT kv/dir/a?release=$other 8", "false", "5", "0 1 $mine"},
		{"PUT kv/dir/a?release=$mine 9", "true", "9", "0 0"},
		{"PUT kv/dir/a?acquire=$other 10", "true", "10", "1 0 $other"},
		{"DELETE kv/dir/a?cas=1", "false", "10", "1 0 $other"},
		{"DELETE kv/dir/a?cas=$index", "true", "404", "404"},
		{"DELETE kv/dir/a?cas=1", "true", "404", "404"},
	} {
		const index, content = "GET kv/dir/?recurse#X-Consul-Index", "GET kv/dir/a#Value,LockIndex,Flags,Session"
		c.let("index", index)
		was := c.ask(content)
		c.says(step.request, step.answer)
		c.says("GET kv/dir/a?raw", step.value)
		c.says("GET kv/dir/a#LockIndex,Flags,Session", step.lock)
		if moved := c.ask(index) != c.values["index"]; moved != (c.ask(content) != was) {
			c.Errorf("%s: the index has moved: %v", step.request, moved)
		}
	}
}

// conformBlocking changes the store during a blocking query. That ends the query, or
// the query waits for all of its time.
func conformBlocking(c consul) {
	c.says("PUT kv/a/1 x", "true")
	for _, step := range []struct {
		query, change string
		ends          bool
	}{
		{"a/?recurse", "PUT kv/a/1 y", true},
		{"a/?recurse", "PUT kv/a/1 y", false},
		{"a/?recurse", "PUT kv/b y", false},
		{"a/?recurse", "DELETE kv/a/2", false},
		{"a/?recurse", "DELETE kv/a/1", true},
		{"new/?recurse", "PUT kv/c y", true}, // a folder that never had a key
		{"new/?recurse", "PUT kv/new/1 y", true},
		{"?recurse", "PUT kv/b z", true},
		{"b?raw", "PUT kv/b y", true},
		{"b?raw", "DELETE kv/b", true},
		{"b?raw", "PUT kv/b y", true},
	} {
		wait := 300 * time.Millisecond
		if step.ends {
			wait = time.Minute
		}
		c.let("index", "GET kv/"+step.query+"#X-Consul-Index")
		var change sync.WaitGroup
		change.Go(func() {
			time.Sleep(20 * time.Millisecond) // if the query comes later, it gets the same answer
			c.says(step.change, "true")
		})
		began := time.Now()
		moved := c.ask("GET kv/"+step.query+"&index=$index&wait="+wait.String()+"#X-Consul-Index") != c.values["index"]
		if took := time.Since(began); moved != step.ends || (took < wait) != step.ends {
			c.Errorf("%+v: the index has moved after %v: %v", step, took, moved)
		}
		change.Wait()
	}
}

// TestRewindIndex has the index go back while a query waits for a key. Another key
// does not end that query.
func TestRewindIndex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := NewServer()
		defer srv.Close()
		kv, began := srv.Client().KV(), time.Now()
		srv.Put("b", nil)
		time.AfterFunc(time.Second, func() { srv.Put("a", nil) })
		time.AfterFunc(2*time.Second, srv.RewindIndex)
		_, before, _ := kv.Get("missing", nil)
		if _, _, err := kv.Get("missing", &api.QueryOptions{WaitIndex: before.LastIndex}); err != nil || time.Since(began) != 2*time.Second {
			t.Errorf("error %v after %v", err, time.Since(began))
		}
		pairs, after, err := kv.List("", nil)
		if err != nil || after.LastIndex >= before.LastIndex || pairs[0].CreateIndex <= pairs[1].CreateIndex {
			t.Errorf("%v and %v at index %d, which was %d; error %v", pairs[0], pairs[1], after.LastIndex, before.LastIndex, err)
		}
	})
}
