package scenarios

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/test/testutil"
)

// TestAgents has agents that miss the job, get it late or twice, or never end it.
func TestAgents(t *testing.T) {
	slow := on("slow", sleeps(20*time.Second), exectest.AckAfter(500*time.Millisecond)) // outlasts all events
	late, again := exectest.AckAfter(400*time.Millisecond), exectest.RepeatEvents(3)
	mute := func(ctx context.Context, j *exectest.Job) int { j.Silence(); return sleeps(40*time.Second)(ctx, j) }
	const whole, none = "a: exit 0, slow: exit 0", "a: no response, slow: exit 0"
	one, heartbeat := consulexec.WithConcurrency(1), consulexec.WithHeartbeat
	tell(t, map[string]story{
		"misses one event":     {nodes: []nodeSpec{on("a", up, exectest.MissEvents(1)), slow}, states: whole},
		"misses two events":    {nodes: []nodeSpec{on("a", up, exectest.MissEvents(2)), slow}, states: whole},
		"misses its own event": {nodes: []nodeSpec{on("a", up, exectest.MissEvents(1)), slow}, options: options{one}, states: whole},
		"misses every event":   {nodes: []nodeSpec{on("a", up, exectest.MissEvents(3)), slow}, states: none, err: "a: no response"},
		"gets copies later":    {nodes: []nodeSpec{on("a", up, again, late), slow}, states: whole},
		"gets a copy after an election": {nodes: []nodeSpec{on("a", sleeps(time.Minute), exectest.RepeatEvents(1), exectest.AckAfter(4*time.Second))},
			options: options{consulexec.WithAckTimeout(time.Minute)}, states: "a: exit 0", most: 2 * time.Minute,
			at: "ack a", do: during(2*time.Second, path("PUT", "/v1/txn"), noLeader)},
		"misses one and gets copies": {nodes: []nodeSpec{on("a", up, exectest.MissEvents(1), again, late), slow}, states: whole},
		"gets a copy while others wait": {nodes: []nodeSpec{on("a", prints("1", "2"), again, exectest.AckAfter(100*time.Millisecond)), slow},
			options: options{consulexec.WithRecovery(time.Minute)},
			states:  whole},
		"comes too late": {nodes: []nodeSpec{on("a", up, exectest.AckAfter(7*time.Second)), slow}, states: none, err: "a: no response"},
		"has a short time": {nodes: []nodeSpec{on("a", up, off)}, options: options{consulexec.WithAckTimeout(3 * time.Second)},
			states: "a: no response", err: "a: no response (it is a Consul server", least: 3 * time.Second, most: 4 * time.Second},
		"has more time if Consul is away": {nodes: []nodeSpec{on("a", up, off)}, options: options{consulexec.WithAckTimeout(50 * time.Second)},
			first: func(w *world) {
				time.AfterFunc(21*time.Second, func() { w.away(25*time.Second, path("GET", "/v1/kv/"), refuse) })
			},
			states: "a: no response", err: "a: no response", least: time.Minute, most: 80 * time.Second},
		"is quiet": {nodes: []nodeSpec{on("a", sleeps(5*time.Minute))}, states: "a: exit 0", most: 6 * time.Minute},
		"gives up": {nodes: []nodeSpec{on("a", silent(time.Hour))}, options: options{heartbeat(4 * time.Second)},
			states: "a: lost", err: "a: lost (silent for 20s", least: 20 * time.Second, most: 25 * time.Second},
		"dies, and gossip says so": {nodes: []nodeSpec{on("a", testutil.Dies(10*time.Second))},
			states: "a: lost", err: "serfHealth is critical", least: 11 * time.Second, most: 14 * time.Second},
		"dies while the catalog is away": {nodes: []nodeSpec{on("a", testutil.Dies(10*time.Second)), on("b", sleeps(time.Minute))},
			at: "ack a", do: during(50*time.Second, looks, noLeader),
			states: "a: lost, b: exit 0", err: "a: lost", most: 2 * time.Minute},
		"loses its keys while it prints": {nodes: []nodeSpec{on("a", prints("1", "2", "3")), on("b", sleeps(20*time.Second))},
			at: "output a", do: (*world).deleteKeys,
			states: "a: exit 0, b: exit 0"},
		"prints more than may be": {nodes: []nodeSpec{on("a", prints("ab\n", "cd\n", "ef\n"))}, options: options{consulexec.WithMaxOutput(4)},
			states: "a: exit 0"},
		"prints what looks like a note": {nodes: []nodeSpec{on("a", prints("\x00", "\x00consulexec", "\x00"))},
			options: options{consulexec.WithCommandTimeout(time.Hour)},
			states:  "a: exit 0"},
		"writes no exits": {options: options{consulexec.WithCommandTimeout(time.Hour)}, states: "a: exit 0",
			first: always(path("GET", "/v1/kv/"), func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				keys := httptest.NewRecorder()
				next.ServeHTTP(keys, r)
				maps.Copy(w.Header(), keys.Header())
				w.WriteHeader(keys.Code)
				io.WriteString(w, strings.ReplaceAll(keys.Body.String(), "/exit", "/none"))
			})},
		"is too slow for the command": {nodes: []nodeSpec{on("a", sleeps(time.Hour))}, options: options{consulexec.WithCommandTimeout(5 * time.Second)},
			states: "a: exit 124", err: "a: ", most: 6 * time.Second},
		"gets a question late, and Consul is away": {nodes: []nodeSpec{on("a", mute)},
			options: options{consulexec.WithCommandTimeout(time.Minute)},
			states:  "a: exit 0", at: "ack a", do: func(w *world) {
				w.Fault(exectest.Fault{Match: fires, Times: 1, Do: func(rw http.ResponseWriter, r *http.Request, next http.Handler) {
					io.WriteString(rw, "{}")
					time.AfterFunc(time.Second, func() { w.away(10*time.Second, all, refuse); w.RewindIndex() })
					time.AfterFunc(12*time.Second, func() { next.ServeHTTP(httptest.NewRecorder(), r.WithContext(context.Background())) })
				}})
			}},
	})
}

// TestMissingOutput deletes a piece of output before it was read: an early one, and one that the
// Result would not have kept.
func TestMissingOutput(t *testing.T) {
	t.Parallel()
	for _, missing := range []int{1, 20} {
		in(t, []nodeSpec{on("a", exectest.Answer(strings.Repeat("x", (missing+2)*4096), 0))}, func(t *testing.T, w *world) {
			_, err := w.run(consulexec.OnSubmit(func() {
				time.Sleep(time.Second)
				w.Delete("_rexec/" + w.Sessions()[0] + fmt.Sprintf("/a/out/%05x", missing))
			}))
			if !strings.Contains(fmt.Sprint(err), "output is missing") {
				t.Errorf("without piece %d: error %v", missing, err)
			}
		})
	}
}

// TestStrangersKeys has programs write keys that no agent writes.
func TestStrangersKeys(t *testing.T) {
	puts := func(keys ...string) exectest.Handler {
		return func(ctx context.Context, j *exectest.Job) int {
			for _, key := range keys {
				key, value, _ := strings.Cut(key, "=")
				j.Put(key, []byte(value))
			}
			return sleeps(5*time.Second)(ctx, j)
		}
	}
	unknown := puts("x", "a/x", "a/out/x", "a/out/000000", "a/out/0000A", "a/ack/deep", "a/out/00000/x", "/ack", "job/", "a/out/99999999999999999999")
	tell(t, map[string]story{
		"unknown": {nodes: []nodeSpec{on("a", unknown)},
			states: "a: exit 0"},
		"no status": {nodes: []nodeSpec{on("a", puts("a/exit=zero"))}, states: "a: lost", err: "not a number"},
		"without the session": {nodes: []nodeSpec{on("a", sleeps(5*time.Second)), on("off", up, off)}, at: "ack a",
			states: "a: exit 0, off: no response", err: "off: no response", do: func(w *world) {
				for _, key := range []string{"off/ack", "off/out/00000", "off/exit", "a/out/00009", "a/exit", "stranger/ack", "stranger/exit"} {
					w.Put("_rexec/"+w.Sessions()[0]+"/"+key, []byte("0"))
				}
			}},
	})
}

// TestRecovery has accidents happen to runs with WithRecovery. They report all that the nodes
// have done.
func TestRecovery(t *testing.T) {
	long, much := testutil.Counts(400), prints(slices.Repeat([]string{strings.Repeat("x", 4096)}, 30)...)
	slow := on("slow", up, exectest.AckAfter(1500*time.Millisecond))
	whole := story{nodes: []nodeSpec{on("a", long), on("b", up)}, states: "a: exit 0, b: exit 0", most: 5 * time.Minute}
	after := func(at string, do func(*world)) story {
		s := whole
		s.at, s.do = at, soon(do)
		return s
	}
	noSession := func(w *world) { w.fault(creates, noLeader); w.endSessions() }
	firing := func(do exectest.Action) func(*world) {
		return func(w *world) { w.Fault(exectest.Fault{Match: fires, Times: 1, Do: do}) }
	}
	for name, s := range map[string]story{
		"the agent gives up": {nodes: []nodeSpec{on("a", silent(30*time.Second))}, states: "a: exit 0"},
		"the agent restarts": after("ack a", func(w *world) { w.Kill("a"); time.AfterFunc(time.Second, func() { w.Start("a") }) }),
		"the session ends":   after("ack a", (*world).endSessions),
		"it ends again and again": after("ack a", func(w *world) {
			for i := range 5 {
				time.AfterFunc(time.Duration(7*i)*time.Second, w.endSessions)
			}
		}),
		"it ends during an outage": after("ack a", func(w *world) { w.endSessions(); w.away(25*time.Second, all, noLeader) }),
		"it ends during a slow callback, and then Consul is away": {nodes: []nodeSpec{on("a", long)},
			states: "a: exit 0", most: 5 * time.Minute, at: "ack a", do: func(w *world) {
				w.endSessions()
				time.Sleep(time.Minute)
				w.away(10*time.Second, all, refuse)
			}},
		"it ends before a fenced node gets the job again": {nodes: []nodeSpec{on("a", up, exectest.MissEvents(1))},
			states: "a: exit 0", at: "submit", do: func(w *world) {
				w.Fault(exectest.Fault{Match: path("PUT", "/v1/kv/"), Times: 1, Do: func(rw http.ResponseWriter, r *http.Request, next http.Handler) {
					w.endSessions()
					next.ServeHTTP(rw, r)
				}})
			}},
		"the first event seems to fail": {nodes: []nodeSpec{on("a", exectest.Answer("up\n", 3))},
			states: "a: exit 3", err: "1 of 1 nodes failed: a: exit status 3", first: func(w *world) {
				firing(func(rw http.ResponseWriter, r *http.Request, next http.Handler) {
					next.ServeHTTP(httptest.NewRecorder(), r)
					time.Sleep(time.Second) // the node runs the command
					w.endSessions()
					noLeader(rw, r, next)
				})(w)
			}},
		"the node forgets the run before its ack is read": {states: "a: lost", err: "may have run", first: func(w *world) {
			firing(func(rw http.ResponseWriter, r *http.Request, next http.Handler) {
				next.ServeHTTP(rw, r)
				time.Sleep(time.Second)
				w.endSessions()
				w.Reboot("a")
			})(w)
		}},
		"it ends, and no node takes the place of one that may have the job": {nodes: []nodeSpec{on("a", up, off), on("b", up)},
			options: options{consulexec.WithMaxNodes(1)}, at: "submit", do: (*world).endSessions,
			states: "a: lost, b: skipped", err: "may have run", most: 2 * time.Minute},
		"the agent is dead for a minute": {nodes: []nodeSpec{on("a", sleeps(4*time.Minute))},
			options: options{consulexec.WithRecovery(10 * time.Minute)},
			states:  "a: exit 0", most: 5 * time.Minute, events: 3, at: "ack a", do: func(w *world) {
				w.Kill("a")
				time.AfterFunc(20*time.Second, func() { w.away(40*time.Second, looks, noLeader) }) // which says nothing of the agent
				time.AfterFunc(65*time.Second, func() { w.Start("a") })
			}},
		"the agent dies for good": {nodes: []nodeSpec{on("first", up), on("a", sleeps(time.Hour))},
			states: "a: lost, first: exit 0", err: "critical", most: 3 * time.Minute, at: "ack a", do: func(w *world) {
				w.Kill("a")
				w.away(15*time.Second, looks, refuse)
				time.AfterFunc(10*time.Second, w.endSessions)
			}},
		"a copy of the job comes after the end": {options: options{consulexec.WithAckTimeout(20 * time.Second)},
			nodes:  []nodeSpec{on("a", silent(0), exectest.AckAfter(time.Second), exectest.RepeatEvents(1)), on("off", up, off)},
			states: "a: exit 0, off: no response", err: "off: no response"},
		"copies of each event come while it prints": {nodes: []nodeSpec{on("a", much, exectest.AckAfter(500*time.Millisecond), exectest.RepeatEvents(1)), slow},
			states: "a: exit 0, slow: exit 0", events: 6},
		"Consul is away for five minutes": {nodes: []nodeSpec{on("a", sleeps(8*time.Minute))},
			options: options{consulexec.WithRecovery(10 * time.Minute)},
			at:      "ack a", do: during(5*time.Minute, all, refuse),
			states: "a: exit 0", most: time.Hour},
		"Consul is away for good": {nodes: []nodeSpec{on("a", sleeps(time.Hour))}, options: options{consulexec.WithRecovery(10 * time.Minute)},
			at: "ack a", do: always(all, refuse),
			states: "a: running", err: "session lost", least: 10 * time.Minute, most: 11 * time.Minute, late: true},
		"no new session, and a node is silent": {nodes: []nodeSpec{on("a", up, off)}, at: "submit", do: noSession,
			states: "a: lost", err: "no new one", most: 2 * time.Minute},
		"no new session for an ID": {nodes: []nodeSpec{on("a", up, off)}, options: options{withID}, at: "submit", do: noSession,
			states: "a: no response", err: "no new one", most: 2 * time.Minute},
		"no event goes out": {first: always(fires, noLeader), states: "a: no response", err: "No cluster leader", late: true},
	} {
		s.options = append(options{consulexec.WithRecovery(time.Minute)}, s.options...)
		tell(t, map[string]story{name: s})
	}
}

// TestQuestionFails has a node whose shell can't start a process when the run asks what became of
// the command. What the shell prints is no answer, so the run asks again.
func TestQuestionFails(t *testing.T) {
	command := func(ctx context.Context, j *exectest.Job) int {
		if j.Command == "question" {
			io.WriteString(j.Output, "sh: 1: Cannot fork\n")
			return 2
		}
		return prints("up\n", "down\n")(ctx, j)
	}
	question := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		r.Body = io.NopCloser(strings.NewReader(`{"Command": "question", "Wait": 2000000000}`))
		next.ServeHTTP(w, r)
	}
	for fails, want := range map[int]string{2: "a: exit 0 up\ndown\n", 1000: "a: lost up\n"} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			testutil.Bubble(t, []exectest.Option{testutil.Node("a", command)}, func(t *testing.T, srv *exectest.Server) {
				loses := consulexec.OnOutput(func(_ string, output []byte) {
					if string(output) == "up\n" {
						srv.DestroySession(srv.Sessions()[0])
						srv.Fault(exectest.Fault{Match: path("PUT", "/v1/kv/"), Times: fails, Do: question})
					}
				})
				result, _ := consulexec.Run(t.Context(), "x", consulexec.WithClient(srv.Client()), consulexec.WithRecovery(time.Minute), loses)
				if got := testutil.States(result) + " " + string(result.Nodes[0].Output); got != want {
					t.Errorf("%s, want %s", got, want)
				}
			})
		})
	}
}
