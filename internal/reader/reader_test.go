package reader

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
)

// newTestReader returns a fake cluster, and a reader for a session under which numAcks
// nodes have acknowledged a job. The reader does not run yet.
func newTestReader(t *testing.T, numAcks int) (*exectest.Server, *Reader) {
	t.Helper()

	srv := exectest.NewServer()
	t.Cleanup(srv.Close)
	connection := &consul.Connection{Client: srv.Client()}
	pool := connection.Open()
	t.Cleanup(pool.Release)
	client := &consul.Client{API: connection.Client, Pool: pool, Log: slog.New(slog.DiscardHandler)}

	session, err := consul.CreateSession(t.Context(), client, "test", false)
	if err != nil {
		t.Fatalf("CreateSession: %v", err)
	}
	folder := "_rexec/" + session.ID + "/"

	for i := range numAcks {
		ack := &api.KVPair{Key: fmt.Sprintf("%snode-%03d/ack", folder, i), Session: session.ID}
		acquired, _, err := client.API.KV().Acquire(ack, nil)
		if !acquired || err != nil {
			t.Fatalf("Acquire(%s) = %v, %v, want true", ack.Key, acquired, err)
		}
	}
	return srv, New(session, folder, false, nil)
}

// startReader runs r until the test ends.
func startReader(t *testing.T, r *Reader) {
	var running sync.WaitGroup
	running.Go(func() { r.Run(t.Context()) })
	t.Cleanup(running.Wait)
}

// receiveListing receives the updates of one listing. It returns the number of their
// messages, and the listing's ListedAt.
func receiveListing(t *testing.T, r *Reader) (numMessages int, listedAt time.Time) {
	t.Helper()

	for {
		update := <-r.Updates
		if update.Err != nil {
			t.Fatalf("the reader failed: %v", update.Err)
		}
		if len(update.Messages) == 0 {
			return numMessages, update.ListedAt
		}
		numMessages += len(update.Messages)
	}
}

func TestKeysAreDeletedOnlyAfterDelivery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The fake cluster refuses large transactions, so the reader also has to fall back.
		const numAcks = 2*consul.MaxTxnOps + 1
		srv, r := newTestReader(t, numAcks)
		startReader(t, r)

		synctest.Wait()
		if got := len(srv.Keys(r.folder)); got != numAcks {
			t.Errorf("before delivery: %d keys are left, want all %d", got, numAcks)
		}

		if got, _ := receiveListing(t, r); got != numAcks {
			t.Errorf("got %d messages, want %d", got, numAcks)
		}

		synctest.Wait()
		if got := len(srv.Keys(r.folder)); got != 1 {
			t.Errorf("after delivery: %d keys are left, want the 1 that fills no transaction", got)
		}
	})
}

func TestSlowDeletionsDoNotHoldUpTheNextListing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, r := newTestReader(t, 4*consul.MaxTxnOps)
		srv.Fault(exectest.Fault{Match: exectest.Path("PUT", "/v1/txn"), Delay: time.Second})
		startReader(t, r)
		receiveListing(t, r)
		began := time.Now()

		receiveListing(t, r)

		if took := time.Since(began); took >= 2*time.Second {
			t.Errorf("the next listing came after %v, want it after one deletion", took)
		}
	})
}

func TestReaderFailsIfEvenASmallTransactionIsTooLarge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, r := newTestReader(t, 1)
		tooLarge := exectest.Respond(http.StatusRequestEntityTooLarge, "")
		srv.Fault(exectest.Fault{Match: exectest.Path("PUT", "/v1/txn"), Do: tooLarge})
		startReader(t, r)

		if err := (<-r.Updates).Err; !consul.HasStatus(err, http.StatusRequestEntityTooLarge) {
			t.Errorf("got the error %v, want that of the transaction", err)
		}
	})
}

// A kill gives up the last output if the reader is behind.
func TestLongListingIsNoBacklogWhileConsulIsQuick(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, r := newTestReader(t, (maxReadsLeft+2)*consul.MaxTxnOps)
		startReader(t, r)

		if (<-r.Updates).IsBehind {
			t.Error("the reader is behind at once, want that only after maxDeliveryTime")
		}
	})
}

func TestInterruptedReaderDeliversEachMessageOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, r := newTestReader(t, 3)
		for range 2 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			r.Run(ctx)
			cancel()
		}
		startReader(t, r)

		if got, _ := receiveListing(t, r); got != 3 {
			t.Errorf("got %d messages, want 3", got)
		}
	})
}

// Without a time, their nodes would seem to have been silent for ever.
func TestMessagesThatAnInterruptionHasDelayedHaveATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, r := newTestReader(t, 1)
		began := r.client.Clock.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		r.Run(ctx)

		startReader(t, r)

		if got := (<-r.Updates).ReceivedAt; got.Before(began) {
			t.Errorf("ReceivedAt = %v, want %v or later", got, began)
		}
	})
}

// The run takes a node for silent if a listing ends without its keys.
func TestListingEndsOnlyAfterAllKeysThatExist(t *testing.T) {
	t.Run("one is deleted before its value is read", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			const numOthers = 2 * largeTxnOps // so that some come after the transaction that fails
			srv, r := newTestReader(t, numOthers+1)
			srv.Fault(exectest.Fault{Match: exectest.Path("PUT", "/v1/txn"), Delay: time.Second})
			startReader(t, r)
			synctest.Wait()

			srv.Delete(r.folder + "node-001/ack")

			if got, _ := receiveListing(t, r); got != numOthers {
				t.Errorf("got %d messages, want the other %d", got, numOthers)
			}
		})
	})

	t.Run("one is deleted while Consul is slow", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			const latency = 4 * time.Second // three requests take longer than the timeout of one
			srv, r := newTestReader(t, 3)
			srv.Fault(exectest.Fault{Delay: latency})
			startReader(t, r)
			time.Sleep(latency + time.Second) // the keys have been listed

			srv.Delete(r.folder + "node-001/ack")

			if got, _ := receiveListing(t, r); got != 2 {
				t.Errorf("got %d messages, want the other 2", got)
			}
		})
	})

	wrongAnswers := map[string]exectest.Fault{
		"a gateway has no route for the listing": {Do: exectest.Respond(http.StatusNotFound, "")},
		"an answer has empty results": {
			Match: exectest.Path("PUT", "/v1/txn"),
			Do:    exectest.Respond(http.StatusOK, `{"Results": [{}, {}, {}], "Errors": null}`),
		},
		"an answer has too few values": {
			Match: exectest.Path("PUT", "/v1/txn"),
			Do:    exectest.Respond(http.StatusOK, `{"Results": [null, {"KV": {}}], "Errors": null}`),
		},
	}
	for name, fault := range wrongAnswers {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv, r := newTestReader(t, 3)
				fault.Times = 1
				srv.Fault(fault)
				startReader(t, r)

				if got, _ := receiveListing(t, r); got != 3 {
					t.Errorf("got %d messages, want all 3", got)
				}
			})
		})
	}
}

func TestRefreshInterruptsBlockingQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, r := newTestReader(t, 1)
		startReader(t, r)
		receiveListing(t, r)
		time.Sleep(maxWaitTime / 2)

		refreshedAt := time.Now()
		r.Refresh(refreshedAt)

		if _, listedAt := receiveListing(t, r); !listedAt.Equal(refreshedAt) {
			t.Errorf("ListedAt = %v, want %v", listedAt, refreshedAt)
		}
		if waited := time.Since(refreshedAt); waited > 0 {
			t.Errorf("the listing came %v after Refresh, want it at once", waited)
		}
	})
}

// The agent grants one connection, and no new one if a cancelled request closes that. It
// has refused nothing before the Refresh, so the pool is not throttled yet.
func TestRefreshDoesNotCloseTheOnlyConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, r := newTestReader(t, 1)
		var isBusy atomic.Bool
		srv.Fault(exectest.Fault{Do: func(w http.ResponseWriter, req *http.Request, next http.Handler) {
			if isBusy.Swap(true) {
				http.Error(w, "too many concurrent connections", http.StatusTooManyRequests)
				return
			}
			defer isBusy.Store(false)

			defer func() { // a cancelled request ends in a panic
				if req.Context().Err() != nil && t.Context().Err() == nil {
					t.Error("the reader cancelled the request on its only connection")
				}
			}()
			next.ServeHTTP(w, req)
		}})
		startReader(t, r)
		receiveListing(t, r)
		time.Sleep(maxWaitTime / 2)

		refreshedAt := time.Now()
		r.Refresh(refreshedAt)

		if _, listedAt := receiveListing(t, r); !listedAt.Equal(refreshedAt) {
			t.Errorf("ListedAt = %v, want %v", listedAt, refreshedAt)
		}
	})
}

// The run takes a node for silent if a listing after the Refresh lacks its key. A
// listing that was requested earlier proves nothing.
func TestRefreshDuringListingNeedsAnotherListing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const latency = 500 * time.Millisecond
		srv, r := newTestReader(t, 1)
		srv.Fault(exectest.Fault{Match: exectest.Path("GET", "/v1/kv/"), Times: 1, Delay: latency})
		startReader(t, r)
		time.Sleep(latency / 2)

		refreshedAt := time.Now()
		r.Refresh(refreshedAt)

		if _, listedAt := receiveListing(t, r); !listedAt.Before(refreshedAt) {
			t.Errorf("first listing: ListedAt = %v, want a time before %v", listedAt, refreshedAt)
		}
		if _, listedAt := receiveListing(t, r); !listedAt.Equal(refreshedAt) {
			t.Errorf("second listing: ListedAt = %v, want %v", listedAt, refreshedAt)
		}
		if waited := time.Since(refreshedAt); waited > latency {
			t.Errorf("the second listing came after %v, want it without waiting for a change", waited)
		}
	})
}

func TestNoUpdateIsSentAfterContextHasEnded(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	r := &Reader{Updates: make(chan Update, 1)}

	// A select chooses at random among the cases that are ready.
	for range 100 {
		r.send(ctx, Update{})
	}

	if len(r.Updates) > 0 {
		t.Error("an update was sent, want none")
	}
}

func TestReaderGivesUpASessionWithTooManyStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, r := newTestReader(t, 1)
		r.ledger.streamBytes = maxStreamBytes
		startReader(t, r)

		<-r.Updates // the ack
		if err := (<-r.Updates).Err; !errors.Is(err, consul.ErrSessionLost) {
			t.Errorf("got the error %v, want ErrSessionLost", err)
		}
	})
}
