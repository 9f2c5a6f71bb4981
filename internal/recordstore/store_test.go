package recordstore

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
)

func isRecordRead(r *http.Request) bool { return r.URL.Query().Has("recurse") }
func isListing(r *http.Request) bool    { return r.URL.Query().Has("keys") }

// findNothing answers as if the keys did not exist.
func findNothing(w http.ResponseWriter, r *http.Request, next http.Handler) {
	r.URL.Path += "nothing"
	next.ServeHTTP(w, r)
}

// findNothingWithoutLeader answers as a server does that has not caught up.
func findNothingWithoutLeader(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
	w.Header().Set("X-Consul-Index", "1")
	w.Header().Set("X-Consul-LastContact", "0")
	w.Header().Set("X-Consul-KnownLeader", "false")
	w.WriteHeader(http.StatusNotFound)
}

// editAnswer replaces a text in Consul's answer.
func editAnswer(old, forged string) exectest.Action {
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		answer := httptest.NewRecorder()
		next.ServeHTTP(answer, r)

		maps.Copy(w.Header(), answer.Header())
		w.Header().Del("Content-Length")
		io.WriteString(w, strings.Replace(answer.Body.String(), old, forged, 1))
	}
}

// One node is in the record, and the other only has its ack.
func TestMisleadingAnswerHidesNoNode(t *testing.T) {
	staleServer := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.URL.Query().Has("consistent") {
			next.ServeHTTP(w, r)
			return
		}
		findNothing(w, r, next)
	}
	partlyHidden := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		w.Header().Set("X-Consul-Results-Filtered-By-ACLs", "true")
		next.ServeHTTP(w, r)
	}
	tests := []struct {
		name    string
		answer  exectest.Action
		wantErr error
	}{
		{name: "a stale server", answer: staleServer},
		{name: "no leader", answer: findNothingWithoutLeader},
		{name: "404 from a gateway", answer: exectest.Respond(http.StatusNotFound, "")},
		{name: "null in the list", answer: editAnswer("[", "[null,")},
		{name: "hidden", answer: exectest.FilteredByACLs, wantErr: consul.ErrPermissionDenied},
		{name: "partly hidden", answer: partlyHidden, wantErr: consul.ErrPermissionDenied},
	}
	for _, tt := range tests {
		for subject, match := range map[string]matcher{"record": isRecordRead, "acks": isListing} {
			runWithCluster(t, subject+"/"+tt.name, func(t *testing.T, c *cluster) {
				c.newCall().succeedOn("a")
				c.newCall().leaveAcks("b")
				c.once(match, tt.answer)
				call := c.newCall()

				checkError(t, call.waitUnlocked(t.Context()), tt.wantErr)

				if tt.wantErr != nil {
					call = c.takeOver()
				}
				checkNames(t, "Acked", call.AckedNames(), "a", "b")
			})
		}
	}
}

// Before 1.11, Consul leaves keys out of a list without saying so.
func TestSilentlyHiddenNodesAreAnError(t *testing.T) {
	runWithCluster(t, "only the nodes", func(t *testing.T, c *cluster) {
		c.newCall().succeedOn("a")
		c.delete(nodesFolder)
		c.always(c.readsOf(nodesFolder), exectest.Deny)

		checkError(t, c.newCall().Read(t.Context()), consul.ErrPermissionDenied)
		c.checkReadersFail(consul.ErrPermissionDenied)
	})

	runWithCluster(t, "the whole record", func(t *testing.T, c *cluster) {
		first := c.newCall().succeedOn("a")
		c.delete("")
		c.always(c.readsOf(nodesFolder), exectest.Deny)

		checkError(t, first.Read(t.Context()), consul.ErrPermissionDenied)
		checkError(t, c.newCall().preview(t.Context()), consul.ErrPermissionDenied)
		checkError(t, c.newCall().RequestStop(t.Context()), consul.ErrPermissionDenied)
		c.checkReadersFail(consul.ErrPermissionDenied)
	})
}

func TestUsualReadsTakeOneRequest(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		checkEqual(t, "a new ID", c.countRequests(func() { c.read() }), 1)

		c.newCall().succeedOn("a")

		checkEqual(t, "Read", c.countRequests(func() { c.read() }), 1)
		checkEqual(t, "ReadStatus", c.countRequests(func() { c.status() }), 1)
		checkEqual(t, "Peek", c.countRequests(func() { c.peek() }), 1)
	})
}

// Each request of each step fails in turn.
func TestNoStepSwallowsAnError(t *testing.T) {
	const permanent = http.StatusRequestEntityTooLarge // no step retries or tolerates it

	type step = func(context.Context) error
	setUps := map[string]func(*cluster) step{
		"waitUnlocked": func(c *cluster) step {
			c.newCall().leaveAcks("a")
			return c.newCall().waitUnlocked
		},
		"waitUnlocked on a tombstone": func(c *cluster) step {
			c.newCall().succeedOn("a")
			c.expire()
			time.Sleep(2 * day)
			return c.newCall().waitUnlocked
		},
		"tryLock": func(c *cluster) step {
			call := c.read()
			session := c.newSession(remoteSessionName)
			c.newCall().lock()
			return func(ctx context.Context) error {
				_, err := call.Lock.tryLock(ctx, session)
				return err
			}
		},
		"Check": func(c *cluster) step {
			call := c.newCall().lock()
			return func(ctx context.Context) error { return call.Check(ctx, call.session) }
		},
		"Flush": func(c *cluster) step {
			call := c.newCall().begin("a")
			c.delete(summaryKey)
			call.writer.SetOutcome("a", failed)
			return call.writer.Flush
		},
		"Checkpoint": func(c *cluster) step { return c.newCall().leaveAcks("a").checkpoint },
		"RequestStop": func(c *cluster) step {
			c.newCall().lock()
			return c.newCall().RequestStop
		},
		"RequestStop for a new ID": func(c *cluster) step { return c.newCall().RequestStop },
		"PeekAtNodes": func(c *cluster) step {
			c.newCall().leaveAcks("a")
			return c.peekAtNodes
		},
		"ReadStatus": func(c *cluster) step {
			return func(context.Context) error {
				_, err := c.readStatus()
				return err
			}
		},
		"List": func(c *cluster) step {
			c.newCall().succeedOn("a")
			return func(context.Context) error {
				_, err := c.readList()
				return err
			}
		},
	}
	for name, setUp := range setUps {
		var numRequests int
		withCluster(t, func(t *testing.T, c *cluster) {
			run := setUp(c)
			numRequests = c.countRequests(func() { run(t.Context()) })
		})

		for n := 1; n <= numRequests; n++ {
			runWithCluster(t, fmt.Sprintf("%s/request %d", name, n), func(t *testing.T, c *cluster) {
				run := setUp(c)
				c.once(startingWith(n, nil), exectest.Respond(permanent, ""))

				err := run(t.Context())

				if !consul.HasStatus(err, permanent) {
					t.Errorf("got the error %v, want that of the request", err)
				}
			})

			runWithCluster(t, fmt.Sprintf("%s/outage %d", name, n), func(t *testing.T, c *cluster) {
				run := setUp(c)
				c.outageAt(n)

				checkError(t, run(t.Context()), consul.ErrUnavailable)
			})
		}
	}
}

func TestOnlyACallThatHasReachedConsulOutlastsAnOutage(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		const outage = 25 * time.Second // the three that fail take 15 s
		call := c.read()
		time.AfterFunc(outage, c.always(nil, exectest.RefuseConnection))

		checkError(t, c.newCall().Read(t.Context()), consul.ErrUnavailable)
		_, err := ReadStatus(t.Context(), call.store.client, testPrefix, testID)
		checkError(t, err, consul.ErrUnavailable)
		_, err = c.readList()
		checkError(t, err, consul.ErrUnavailable)

		checkError(t, call.Read(t.Context()), nil)
	})
}

// newWatch returns a watch that has seen the current value of its key.
func (c *cluster) newWatch() *keyWatch {
	c.t.Helper()
	c.newCall().succeedOn("a")
	watch := &keyWatch{store: c.store, name: lockKey, wait: longPollWait}
	c.timeNext(watch)
	return watch
}

// timeNext returns how long a watch takes to return its key, which must exist.
func (c *cluster) timeNext(watch *keyWatch) time.Duration {
	c.t.Helper()
	start := time.Now()
	pair, err := watch.next(c.t.Context())
	if pair == nil || err != nil {
		c.t.Fatalf("the watch has returned %v, %v, want the key", pair, err)
	}
	return time.Since(start)
}

func TestWatchBlocksWithoutStoppingTheClockOfTheCall(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		watch := c.newWatch()
		time.Sleep(longPollWait) // a new watch blocks for less

		for range 2 {
			checkEqual(t, "the wait", c.timeNext(watch).Truncate(10*time.Second), longPollWait)
		}

		checkAtMost(t, "the lag of the clock", time.Since(c.store.client.Clock.Now()), 0)
	})
}

func TestWatchesLeaveRoomForOtherRequests(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		watch := c.newWatch()
		for range 50 {
			other := *watch
			c.start(func(ctx context.Context) { other.next(ctx) })
		}

		waited := elapsed(func() { must(t, c.store.checkReadable(t.Context())) })

		checkEqual(t, "the wait", waited, 0)
	})
}

func TestWatchStartsOverIfItsIndexIsInDoubt(t *testing.T) {
	runWithCluster(t, "after a restore", func(t *testing.T, c *cluster) {
		watch := c.newWatch()
		c.server.RewindIndex()
		c.timeNext(watch)

		checkEqual(t, "the next wait", c.timeNext(watch), 0)
	})

	runWithCluster(t, "after an election", func(t *testing.T, c *cluster) {
		watch := c.newWatch()
		c.once(nil, findNothingWithoutLeader)

		checkAtMost(t, "the wait", c.timeNext(watch), time.Second)
	})
}

func TestWatchPollsIfConnectionsAreScarce(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		watch := c.newWatch()
		for range 100 {
			t.Cleanup(c.store.client.Pool.AddReader())
		}

		checkEqual(t, "the wait", c.timeNext(watch).Round(time.Second), pollInterval)
	})
}
