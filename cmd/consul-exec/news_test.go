package main

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/consulexec/consulexec/exectest"
)

// TestNews repeats an order. What other calls have reported is not printed again, unless a flag or
// a format for programs asks for it. The exit status is that of all nodes.
func TestNews(t *testing.T) {
	const order, failed = "-id=order -node=web-1|fails|down-1 ", "consulexec: 1 of 3 nodes failed: fails: exit status 7…\n"
	first := row{order, 2, "==> fails: …\n    web-1: up\n    web-1:\n==> web-1: …\n2 of 3 completed; no response: down-1\n", "==> down-1: no response (is down)\n" + failed}
	fleet(t, func(t *testing.T, srv *exectest.Server) {
		check(t, srv, new(screen), []row{
			first,
			{order, 2, "", ""},
			{order + "-format=group", 2, "", ""},
			{order + "-verbose", 2, "……==> web-1: finished with exit code 0\n……", "querying the status of the command: node=……==> down-1: no response (is down)\n" + failed},
			{order + "-verbose -format=group", 2, "……==> web-1 (1): finished with exit code 0\n    up\n……", "……" + failed},
			{order + "-format=json", 2, `……"status":2,"replayed":true,"retryable":true,……`, failed},
		})
		srv.Start("down-1")
		check(t, srv, new(screen), []row{
			{order + "-format=group", 2, "==> down-1 (1): finished with exit code 0\n    up\n3 / 3 node(s) completed / acknowledged\n", failed},
			{order + "-format=json", 2, `……"status":2,"replayed":true,"error":……`, failed},
			{order + "another", 1, "", "… the ID is taken…\n"},
		})
		time.Sleep(25 * time.Hour)
		check(t, srv, new(screen), []row{{order, 1, "", "consulexec: the ID has expired: …\n"}})
		srv.Fault(exectest.Fault{Do: exectest.Refuse})
		check(t, srv, new(screen), []row{{order, 1, "", "… refused…\n"}})
	})
}

// TestForgedOrder has a node write that another one has taken the command and failed. The next run
// must not go there.
func TestForgedOrder(t *testing.T) {
	fleet(t, func(t *testing.T, srv *exectest.Server) {
		for range 2 {
			failed := file(t, "")
			if got := call(t, srv, new(screen), "", "-id=order", "-node=fails", "-failed-file="+failed, "x"); read(t, failed) != "fails\n" || got.status != 2 {
				t.Errorf("the file has %q after %+v", read(t, failed), got)
			}
			hash := sha256.Sum256([]byte("order"))
			srv.Put(fmt.Sprintf("_rexec/ids/%x/nodes/%x", hash[:16], "web-1"), []byte(`{"State":"exited","ExitCode":1}`))
		}
	})
}

// TestQueue has a call on a terminal wait for another one that drives the order.
func TestQueue(t *testing.T) {
	fleet(t, func(t *testing.T, srv *exectest.Server) {
		var calls sync.WaitGroup
		for _, want := range []row{
			{"-id=order -node=slow", 0, "……" + one, "running on 1 node: slow\nwaiting for slow\n"},
			{"-id=order -node=slow", 0, "", "waiting for Consul, or for another call with this ID to end\nnothing new: …\n"},
		} {
			calls.Go(func() { check(t, srv, &screen{watched: true}, []row{want}) })
			time.Sleep(time.Second)
		}
		calls.Wait()
	}, exectest.Node("slow", prints(0, make([]string, 60)...)))
}

// TestStop stops a run from another program. Both say so, and so does a later call.
func TestStop(t *testing.T) {
	fleet(t, func(t *testing.T, srv *exectest.Server) {
		stopped := []row{{"-id=deploy -node=hangs", 1, "……", "consulexec: stopped by … at …; the command was killed on 1 of 1 nodes\n"}}
		var first sync.WaitGroup
		first.Go(func() { check(t, srv, new(screen), stopped) })
		time.Sleep(time.Second)
		if got := call(t, srv, new(screen), "", "-stop=deploy"); got != (outcome{0, "==> hangs: killed\n", ""}) {
			t.Errorf("-stop: %+v", got)
		}
		first.Wait()
		check(t, srv, new(screen), stopped)
		if got := call(t, srv, new(screen), "", "-stop=unused"); got.status != 1 || got.stdout != "" || !strings.Contains(got.stderr, "now it is spent") {
			t.Errorf("-stop=unused: %+v", got)
		}
	}, exectest.Node("hangs", exectest.Run(exectest.NeverExit)))
}
