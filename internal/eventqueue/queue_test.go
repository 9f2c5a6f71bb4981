package eventqueue

import (
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/nodes"
)

// newQueue returns a fake cluster, and a queue with one event that offers a job to the
// named nodes. Without names, the run does not know its nodes.
func newQueue(t *testing.T, names []string) (*exectest.Server, *Queue) {
	srv := exectest.NewServer()
	t.Cleanup(srv.Close)
	connection := &consul.Connection{Client: srv.Client()}
	pool := connection.Open()
	t.Cleanup(pool.Release)
	client := &consul.Client{API: connection.Client, Pool: pool, Log: slog.New(slog.DiscardHandler)}

	set, controller := nodes.New(nodes.Config{CanName: func(string) bool { return true }}, nil)
	if names != nil {
		controller.Expect(names, true)
	}
	set.Offer("", names)

	q := New(client, set, func(time.Time) bool { return false })
	q.Add(Event{Nodes: names, Build: func([]string) *api.UserEvent { return &api.UserEvent{Name: "test"} }})
	return srv, q
}

// A node runs the command once for each event that it gets.
func TestRequestIsRepeatedOnlyIfNoEventHasGoneOut(t *testing.T) {
	known := []string{"a"}
	rateLimited := exectest.Respond(http.StatusInternalServerError, "RPC rate limit exceeded")

	tests := []struct {
		name            string
		nodes           []string
		firstAnswer     exectest.Action
		isBatchStale    bool
		wantRequests    int
		wantUnconfirmed bool
		wantErr         bool
	}{
		{name: "the event is confirmed", nodes: known, wantRequests: 1},
		{
			name:         "the connection is refused",
			nodes:        known,
			firstAnswer:  exectest.RefuseConnection,
			wantRequests: 2,
		},
		{
			name:            "the answer is lost",
			nodes:           known,
			firstAnswer:     exectest.DropResponse,
			wantRequests:    1,
			wantUnconfirmed: true,
		},
		{
			name:            "the answer is lost, and the nodes are not known",
			firstAnswer:     exectest.DropResponse,
			wantRequests:    1,
			wantUnconfirmed: true,
		},
		{
			name:            "the answer is lost, and the batch needs another look at the health",
			nodes:           known,
			firstAnswer:     exectest.DropResponse,
			isBatchStale:    true,
			wantRequests:    1,
			wantUnconfirmed: true,
		},
		{
			name:            "no leader, perhaps only at the agent's second attempt",
			nodes:           known,
			firstAnswer:     exectest.Respond(http.StatusInternalServerError, "No cluster leader"),
			wantRequests:    1,
			wantUnconfirmed: true,
		},
		{
			name:            "a rate limit, perhaps only at the agent's second attempt",
			nodes:           known,
			firstAnswer:     rateLimited,
			wantRequests:    1,
			wantUnconfirmed: true,
		},
		{name: "a rate limit is trusted if no node can be fenced", firstAnswer: rateLimited, wantRequests: 2},
		{
			name:         "the event is denied",
			nodes:        known,
			firstAnswer:  exectest.Deny,
			wantRequests: 1,
			wantErr:      true,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv, q := newQueue(t, test.nodes)
				q.isBatchStale = func(time.Time) bool { return test.isBatchStale }
				srv.Fault(exectest.Fault{Times: 1, Do: test.firstAnswer})

				err := q.Fire(t.Context())

				if got := len(srv.Requests()); got != test.wantRequests {
					t.Errorf("the event was sent %d times, want %d", got, test.wantRequests)
				}
				if got := q.Unconfirmed(); (got != nil) != test.wantUnconfirmed {
					t.Errorf("Unconfirmed() = %v, want an error: %v", got, test.wantUnconfirmed)
				}
				if (err != nil) != test.wantErr {
					t.Errorf("Fire() = %v, want an error: %v", err, test.wantErr)
				}
			})
		})
	}
}

func TestEventsKeepTheirOrderButOvertakeThoseForUnexpectedNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, q := newQueue(t, nil)
		var got []string
		for _, name := range []string{"a", "unexpected 1", "unexpected 2", "b"} {
			build := func([]string) *api.UserEvent {
				got = append(got, name)
				return &api.UserEvent{Name: "test"}
			}
			q.Add(Event{Unexpected: strings.HasPrefix(name, "unexpected"), Build: build})
		}

		for len(q.events) > 0 {
			if err := q.Fire(t.Context()); err != nil {
				t.Fatal(err)
			}
		}

		if want := []string{"a", "b", "unexpected 1", "unexpected 2"}; !slices.Equal(got, want) {
			t.Errorf("got the events %q, want %q", got, want)
		}
	})
}

func TestFailuresOfThePreviousSessionDoNotCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, q := newQueue(t, []string{"a"})
		srv.Fault(exectest.Fault{Do: exectest.DropResponse})
		event := q.events[0]

		for range 2 {
			if err := q.Fire(t.Context()); err != nil {
				t.Errorf("Fire() = %v, want nil, so that the node gets another offer", err)
			}
			time.Sleep(time.Hour)
			q.Reset()
			q.Add(event)
		}
	})
}

func TestResetDropsTheEventsOfThePreviousSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, q := newQueue(t, nil)

		q.Reset()

		if ready, delay := q.Next(); ready != nil || delay != nil {
			t.Error("an event is due after Reset, want none")
		}
	})
}

func TestBackoffDoublesUpToItsLimit(t *testing.T) {
	const ms = time.Millisecond
	want := []time.Duration{200 * ms, 400 * ms, 800 * ms, 1600 * ms, 2000 * ms, 2000 * ms}

	synctest.Test(t, func(t *testing.T) {
		var b backoff
		var got []time.Duration
		for range want {
			b.fail(consul.ErrUnavailable)
			got = append(got, time.Until(b.until))
		}

		if !slices.Equal(got, want) {
			t.Errorf("got the delays %v, want %v", got, want)
		}
	})
}

func TestBackoffIsExhaustedAfterTheLifetimeOfASession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b backoff
		start := time.Now()
		for _, pause := range []time.Duration{0, consul.SessionLifetime, time.Second} {
			time.Sleep(pause)
			b.fail(consul.ErrUnavailable)

			failingFor := time.Since(start)
			if got, want := b.exhausted(), failingFor > consul.SessionLifetime; got != want {
				t.Errorf("exhausted() = %v after failures for %v, want %v", got, failingFor, want)
			}
		}
	})
}
