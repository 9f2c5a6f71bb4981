package exectest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"
)

func TestSessionExpiresTwiceItsTTLAfterLastRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lifetime = 30 * time.Second // twice the TTL of createSession
		srv := startServer(t)
		client := srv.Client()
		id := createSession(t, client)
		lockKey(t, client, id, "a", nil)

		for range 3 {
			time.Sleep(lifetime - time.Second)
			renewed, _, err := client.Session().Renew(id, nil)
			if err != nil || renewed == nil || renewed.ID != id {
				t.Fatalf("renew: got %v and error %v, want session %s", renewed, err, id)
			}
		}
		lastRenewal := time.Now()

		// The expiry deletes the key, which ends a blocking query.
		_, meta, err := client.KV().List("a", nil)
		if err != nil {
			t.Fatalf("list: %v", err)
		}
		pairs, _, err := client.KV().List("a", &api.QueryOptions{WaitIndex: meta.LastIndex})
		if err != nil {
			t.Fatalf("blocking query: %v", err)
		}

		if elapsed := time.Since(lastRenewal); len(pairs) > 0 || elapsed != lifetime {
			t.Errorf("got %d keys after %v, want none after %v", len(pairs), elapsed, lifetime)
		}
		if sessions := srv.Sessions(); len(sessions) > 0 {
			t.Errorf("sessions after the expiry: got %q, want none", sessions)
		}
	})
}

func conformSessionLifecycle(c apiTester) {
	c.save("a", `PUT session/create#ID {"Name":"n","Node":"db","Checks":[],"LockDelay":"60s","TTL":"100s"}`)
	c.expect("GET session/info/$a#Name,Node,LockDelay,TTL,Behavior", "n db 6e+10 100s release")
	c.expect("GET session/list#ID", "$a")
	c.expect("GET session/node/db#ID", "$a")
	c.expect("GET session/node/web-1", "[]")
	c.expect("PUT session/renew/$a#ID", "$a")

	c.save("b", `PUT session/create#ID {"Behavior":"delete"}`)
	c.expect("GET session/info/$b#Node,LockDelay,NodeChecks", "web-1 1.5e+10 [serfHealth]")

	// Destroying a session releases or deletes its keys, according to its behaviour.
	c.expect("PUT kv/released?acquire=$a", "true")
	c.expect("PUT kv/deleted?acquire=$b", "true")
	c.expect("PUT session/destroy/$a", "true")
	c.expect("PUT kv/released?acquire=$b", "false") // within the lock delay
	c.expect("PUT session/destroy/$b", "true")
	c.expect("GET kv/?recurse#Key,Session", "released")

	// A session that is gone can be destroyed again, but not used.
	c.expect("PUT session/destroy/$a", "true")
	c.expect("GET session/info/$a", "[]")
	c.expect("PUT session/renew/$a", "404 Session id '$a' not found")
	c.expect("PUT kv/x?acquire=$a", `500 …invalid session "$a"`)

	// A session without checks needs no agent on its node.
	c.expect(`PUT session/create {"Node":"db","NodeChecks":[]}`, `{"ID":…`)
}

func conformInvalidSessionRequests(c apiTester) {
	c.expect(`PUT session/create {"Node":"nope"}`, "500 …Missing node registration")
	c.expect(`PUT session/create {"Node":"db"}`, "500 …Missing check 'serfHealth' registration")
	c.expect(`PUT session/create {"Checks":["nope"]}`, "500 …Missing check 'nope' registration")
	c.expect(`PUT session/create {"NodeChecks":["nope"]}`, "500 …Missing check 'nope' registration")

	c.expect(`PUT session/create {"TTL":"1s"}`,
		"500 Invalid Session TTL '1000000000', must be between [10s=24h0m0s]")
	c.expect(`PUT session/create {"TTL":"x"}`, "500 Session TTL 'x' invalid…")
	c.expect(`PUT session/create {"Behavior":"x"}`, "500 Invalid Behavior setting 'x'")
	c.expect(`PUT session/create {"LockDelay":"x"}`, "400 …Request decode failed…")
	c.expect("PUT session/create {", "400 …Request decode failed…")

	c.expect("PUT session/destroy/", "400 …Missing session")
	c.expect("PUT session/renew/", "400 …Missing session")
}
