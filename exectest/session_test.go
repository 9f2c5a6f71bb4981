package exectest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"
)

func TestSessionExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := NewServer()
		defer srv.Close()
		client := srv.Client()
		id := newSession(t, client) // TTL 15s
		if ok, _, err := client.KV().Acquire(&api.KVPair{Key: "a", Session: id}, nil); err != nil || !ok {
			t.Fatalf("%v, %v", ok, err)
		}
		for range 3 {
			time.Sleep(29 * time.Second)
			if entry, _, err := client.Session().Renew(id, nil); err != nil || entry == nil || entry.ID != id {
				t.Fatalf("renew: %v, %v", entry, err)
			}
		}
		start := time.Now()
		_, meta, _ := client.KV().List("a", nil)
		pairs, _, err := client.KV().List("a", &api.QueryOptions{WaitIndex: meta.LastIndex})
		if elapsed := time.Since(start); err != nil || len(pairs) > 0 || elapsed != 30*time.Second {
			t.Errorf("%d keys after %v, %v; want 0 after 30s", len(pairs), elapsed, err)
		}
		if len(srv.Sessions()) > 0 {
			t.Error("the expired session is still listed")
		}
	})
}

func conformSessions(c consul) {
	c.let("a", `PUT session/create#ID {"Name":"n","Node":"db","Checks":[],"LockDelay":"60s","TTL":"100s"}`)
	c.says("GET session/info/$a#Name,Node,LockDelay,TTL,Behavior", "n db 6e+10 100s release")
	c.says("GET session/list#ID", "$a")
	c.says("GET session/node/db#ID", "$a")
	c.says("GET session/node/web-1", "[]")
	c.says("PUT session/renew/$a#ID", "$a")
	c.let("b", `PUT session/create#ID {"Behavior":"delete"}`)
	c.says("GET session/info/$b#Node,LockDelay,NodeChecks", "web-1 1.5e+10 [serfHealth]")

	c.says("PUT kv/released?acquire=$a", "true")
	c.says("PUT kv/deleted?acquire=$b", "true")
	c.says("PUT session/destroy/$a", "true")
	c.says("PUT kv/released?acquire=$b", "false") // within the lock delay
	c.says("PUT session/destroy/$b", "true")
	c.says("GET kv/?recurse#Key,Session", "released")

	c.says("PUT session/destroy/$a", "true")
	c.says("GET session/info/$a", "[]")
	c.says("PUT session/renew/$a", "404 Session id '$a' not found")
	c.says("PUT kv/x?acquire=$a", `500 …invalid session "$a"`)

	c.says(`PUT session/create {"Node":"db","NodeChecks":[]}`, `{"ID":…`)
	c.says(`PUT session/create {"Node":"nope"}`, "500 …Missing node registration")
	c.says(`PUT session/create {"Node":"db"}`, "500 …Missing check 'serfHealth' registration")
	c.says(`PUT session/create {"Checks":["nope"]}`, "500 …Missing check 'nope' registration")
	c.says(`PUT session/create {"NodeChecks":["nope"]}`, "500 …Missing check 'nope' registration")
	c.says(`PUT session/create {"TTL":"1s"}`, "500 Invalid Session TTL '1000000000', must be between [10s=24h0m0s]")
	c.says(`PUT session/create {"TTL":"x"}`, "500 Session TTL 'x' invalid…")
	c.says(`PUT session/create {"Behavior":"x"}`, "500 Invalid Behavior setting 'x'")
	c.says(`PUT session/create {"LockDelay":"x"}`, "400 …Request decode failed…")
	c.says("PUT session/create {", "400 …Request decode failed…")
	c.says("PUT session/destroy/", "400 …Missing session")
	c.says("PUT session/renew/", "400 …Missing session")
}
