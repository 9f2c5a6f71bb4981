package scenarios

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/test/testutil"
)

// TestCancelled ends the context of runs. Their results say which nodes may have run the command.
func TestCancelled(t *testing.T) {
	cancel := func(w *world) { w.cancel() }
	afterAck := func(do func(w *world)) func(*world) { // when the agents have taken the job, and before the run knows
		return func(w *world) { time.Sleep(time.Second); do(w); w.cancel() }
	}
	two := []nodeSpec{on("a", sleeps(time.Minute)), on("off", up, off)}
	const cancelled, both = "cancelled", "a: running, off: no response"
	tell(t, map[string]story{
		"as the first event fails": {nodes: two, first: func(w *world) { w.Fault(exectest.Fault{Match: fires, Times: 1, Do: eof}) },
			at: "submit", do: cancel,
			states: "a: no response, off: no response", err: "context canceled", kinds: cancelled},
		"before the acks are read": {nodes: two, at: "submit", do: afterAck(func(*world) {}),
			states: both, err: "may still run the command: a", kinds: cancelled},
		"and no node can be fenced": {nodes: two, at: "submit", do: afterAck(func(w *world) { w.fault(path("PUT", "/v1/txn"), refuse) }),
			states: "a: lost, off: lost", err: "may have run the command", kinds: cancelled},
		"and nothing answers": {nodes: two, at: "submit", do: afterAck(func(w *world) { w.fault(all, hang) }),
			states: "a: lost, off: lost", err: "may have run the command", kinds: cancelled, late: true},
		"during a slow callback": {nodes: two, ends: time.Second, at: "ack a", do: func(*world) { time.Sleep(time.Minute) },
			states: "a: running, off: lost", err: "deadline", kinds: "deadline", most: 2 * time.Minute},
		"one at a time": {nodes: []nodeSpec{on("a", up), on("b", forever), on("c", up), on("d", up)},
			options: options{consulexec.WithConcurrency(1)}, ends: 10 * time.Second,
			states: "a: exit 0, b: running, c: skipped, d: skipped", err: "2 of 4 nodes skipped", kinds: "deadline"},
		"before any node has the job": {nodes: two, options: options{consulexec.WithKillOnCancel()}, ends: time.Second,
			first: func(w *world) { w.Fault(exectest.Fault{Match: looks, Delay: 3 * time.Second}) }, err: "deadline", kinds: "deadline", most: 2 * time.Second},
		"with nodes in each state": {
			nodes: []nodeSpec{
				on("a", up), on("b", silent(time.Hour)), on("c", exectest.Answer("", 3)), on("d", exectest.Answer("", -1)),
				on("e", forever), on("f", up, off), on("g", up),
			},
			options: options{consulexec.WithBatches("6"), consulexec.WithAckTimeout(time.Hour)}, ends: 30 * time.Second,
			states: "a: exit 0, b: lost, c: exit 3, d: exit -1, e: running, f: no response, g: skipped", kinds: "deadline",
			err: "4 of 7 nodes failed: c: exit status 3; d: ended by a signal; b: lost (silent for 15s); " +
				"f: no response (the run ended before the node had answered); 1 of 7 nodes may still run the command: e; 1 of 7 nodes skipped"},
		"before the run":   {first: cancel, err: "context canceled", kinds: cancelled},
		"at the last exit": {at: "exit a 0", do: cancel, states: "a: exit 0"},
		"and ended": {nodes: []nodeSpec{on("a", forever), on("b", forever)}, options: options{consulexec.WithKillOnCancel()}, ends: 10 * time.Second,
			states: "a: killed, b: killed", err: "the command was killed on 2 of 2 nodes", kinds: "deadline"},
		"and ended by a slow agent": {nodes: []nodeSpec{on("a", forever, exectest.AckAfter(2500*time.Millisecond))},
			options: options{consulexec.WithKillOnCancel()}, ends: 10 * time.Second, states: "a: killed", err: "killed on 1", kinds: "deadline"},
		"and not ended": {nodes: []nodeSpec{on("a", forever)}, options: options{consulexec.WithKillOnCancel()},
			at: "ack a", do: func(w *world) { w.Kill("a"); w.cancel() },
			states: "a: running", err: "may still run the command: a (does not confirm", kinds: cancelled},
		"and a lost node is back": {nodes: []nodeSpec{on("a", sleeps(30*time.Second)), on("b", forever)}, options: options{consulexec.WithKillOnCancel()}, ends: time.Minute,
			at: "ack a", do: soon(func(w *world) { w.Kill("a"); time.AfterFunc(50*time.Second, func() { w.Start("a") }) }),
			states: "a: exit 0, b: killed", err: "killed on 1", kinds: "deadline", most: 2 * time.Minute},
		"unheard by unknown nodes": {nodes: []nodeSpec{on("a", forever, exectest.AckAfter(4*time.Second)), on("b", forever), on("c", exectest.Answer("", 0))},
			options: options{consulexec.WithKillOnCancel(), consulexec.WithoutDiscovery(), consulexec.WithMinNodes(1)}, ends: 10 * time.Second,
			at: "submit", do: func(w *world) { w.away(9999*time.Millisecond, path("GET", "/v1/kv/"), refuse) },
			states: "a: killed, b: killed, c: exit 0", err: "killed on 2", kinds: "deadline"},
		"after the session": {nodes: []nodeSpec{on("a", forever), on("b", forever)}, options: options{consulexec.WithKillOnCancel()},
			at: "ack b", do: soon(func(w *world) {
				w.Fault(exectest.Fault{Match: renews, Times: 1, Delay: time.Second}) // so the run learns of the context first
				w.endSessions()
				w.cancel()
			}),
			states: "a: killed, b: killed", err: "killed on 2", kinds: cancelled},
	})
}

// TestWhoseDeadline has requests run out of time. errors.Is finds the context's errors only if the
// caller's context has ended, whatever its cause.
func TestWhoseDeadline(t *testing.T) {
	const d = 2500 * time.Millisecond // less than a run waits for Consul
	for name, late := range map[string]func(*api.Config){
		"dial": func(c *api.Config) {
			c.Address = "127.0.0.1:1"
			c.HttpClient = &http.Client{Transport: &http.Transport{DialContext: (&net.Dialer{Timeout: 1}).DialContext}}
		},
		"answer": func(c *api.Config) { c.HttpClient.Timeout = time.Second },
	} {
		for kind, end := range map[string]func(context.Context) (context.Context, context.CancelFunc){
			"unavailable": context.WithCancel,
			"deadline":    func(ctx context.Context) (context.Context, context.CancelFunc) { return context.WithTimeout(ctx, d) },
			"cancelled": func(ctx context.Context) (context.Context, context.CancelFunc) {
				ctx, cancel := context.WithCancelCause(ctx)
				time.AfterFunc(d, func() { cancel(fmt.Errorf("somebody else had %w", context.DeadlineExceeded)) })
				return ctx, func() { cancel(nil) }
			},
		} {
			t.Run(name+" "+kind, func(t *testing.T) {
				in(t, nil, func(t *testing.T, w *world) {
					w.fault(all, hang)
					config := w.Config()
					late(config)
					client, err := api.NewClient(config)
					if err != nil {
						t.Fatal(err)
					}
					e, _ := consulexec.New("x", consulexec.WithClient(client))
					for _, call := range []func(context.Context) error{
						func(ctx context.Context) error { _, err := e.Targets(ctx); return err },
						func(ctx context.Context) error { _, err := e.Run(ctx); return err },
					} {
						ctx, cancel := end(t.Context())
						defer cancel()
						err := call(ctx)
						if got := kindsOf(err); strings.TrimSuffix(got, " and unavailable") != kind {
							t.Errorf("kind %q: %v", got, err)
						}
					}
				})
			})
		}
	}
}

// TestStuck has callbacks that return long after the end of the context. Meanwhile the commands are
// ended, and the result says so, even if the nodes have forgotten it by then.
func TestStuck(t *testing.T) {
	for name, d := range map[string]time.Duration{"meanwhile": 16 * time.Second, "a minute": time.Minute, "an hour": time.Hour} {
		for _, at := range []string{"submit", "ack b", "exit c 3"} {
			for who, more := range map[string]options{"known": nil, "unknown": {consulexec.WithoutDiscovery(), consulexec.WithMinNodes(3)}} {
				tell(t, map[string]story{name + " at " + at + ", nodes " + who: {
					nodes:   []nodeSpec{on("a", forever), on("b", forever), on("c", exectest.Answer("", 3))},
					options: append(more, consulexec.WithKillOnCancel()), ends: 10 * time.Second,
					at: at, do: func(w *world) {
						time.Sleep(d)
						for _, name := range []string{"a", "b"} {
							w.did[name].mu.Lock()
							if w.did[name].running && d > 20*time.Second {
								t.Errorf("%s still runs the command", name)
							}
							w.did[name].mu.Unlock()
						}
					},
					states: "a: killed, b: killed, c: exit 3", err: "killed on 2 of 3 nodes", kinds: "deadline", most: 2 * time.Hour,
				}})
			}
		}
	}
}

// TestFirstEventUnanswered has Consul not answer the first event, which has reached the nodes. No
// error may say that they did not run the command.
func TestFirstEventUnanswered(t *testing.T) {
	for name, test := range map[string]struct {
		do    func(*world)
		state string
		kinds string
	}{
		"the session ends":      {(*world).endSessions, "lost", ""},
		"the context is ended":  {func(w *world) { w.cancel() }, "running", "cancelled"},
		"the context ends then": {func(*world) {}, "running", "deadline"},
	} {
		s := story{nodes: []nodeSpec{on("a", sleeps(time.Hour))}, options: options{consulexec.WithNodes("a", "gone")}, ends: 10 * time.Second}
		s.states, s.err, s.kinds = "a: "+test.state+", gone: no response", "a", test.kinds
		s.first = func(w *world) {
			w.Fault(exectest.Fault{Match: fires, Times: 1, Do: func(rw http.ResponseWriter, r *http.Request, next http.Handler) {
				next.ServeHTTP(httptest.NewRecorder(), r)
				time.Sleep(500 * time.Millisecond) // gossip takes less
				test.do(w)
				hang(rw, r, next)
			}})
		}
		tell(t, map[string]story{name: s})
	}
}

// TestAborted has a callback, a gate or the body of the loop not return. Consul has nothing left
// of the run, and the commands are ended if they would be at the end of the context.
func TestAborted(t *testing.T) {
	for how, abort := range map[string]func(){"panic": func() { panic("on purpose") }, "goexit": runtime.Goexit} {
		for _, where := range []string{"submit", "ack b", "output a", "loop", "gate"} {
			for state, more := range map[string]options{"running": nil, "killed": {consulexec.WithKillOnCancel()}} {
				t.Run(how+" at "+where+" "+state, func(t *testing.T) {
					t.Parallel()
					in(t, []nodeSpec{on("a", prints("begun", strings.Repeat("\n", 5000))), on("b", forever)}, func(t *testing.T, w *world) {
						rec := w.recorder()
						rec.Hook = func(call string) {
							if call == where {
								time.Sleep(2 * time.Second) // the agents' time to take the job
								abort()
							}
						}
						if where == "gate" {
							gate := func(_ context.Context, next []string, _ *consulexec.Result) error {
								if next[0] == "b" {
									abort()
								}
								return nil
							}
							more = append(more, consulexec.WithBatches("1"), consulexec.WithGate(gate))
						}
						e := rec.New("x", append(more, consulexec.WithToken(own))...)
						ended := make(chan any)
						go func() {
							defer func() { ended <- recover() }()
							if where != "loop" {
								_, err := e.Run(t.Context())
								t.Errorf("Run returns %v", err)
							}
							for event := range e.Events(t.Context()) {
								if event.Type == consulexec.EventAck {
									time.Sleep(time.Second)
									abort()
								}
							}
							t.Error("the loop ends")
						}()
						if got := <-ended; (got == "on purpose") != (how == "panic") {
							t.Errorf("panic %v", got)
						}
						if left := w.left(); len(left) > 0 {
							t.Errorf("left: %q", left)
						}
						result, err := e.Wait()
						w.check(result)
						want := "b: " + state
						if where == "gate" {
							want = "b: skipped"
						}
						if states := testutil.States(result); err == nil || !strings.HasSuffix(states, want) {
							t.Errorf("error %v, states %s, want %s", err, states, want)
						}
					})
				})
			}
		}
	}
}

const panicsVariable = "CONSULEXEC_TEST_PANICS"

// TestPanicAfterStart runs a program in which a callback panics. The panic ends the program, but
// only after session and keys are gone.
func TestPanicAfterStart(t *testing.T) {
	if os.Getenv(panicsVariable) != "" {
		e, err := consulexec.New("x", consulexec.OnOutput(func(string, []byte) { panic("on purpose") }))
		if err != nil {
			t.Fatal(err)
		}
		if err := e.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		select {} // only the panic ends this
	}
	srv := exectest.NewServer(testutil.Node("a", up))
	defer srv.Close()
	program := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestPanicAfterStart$")
	program.Env = append(os.Environ(), panicsVariable+"=yes", api.HTTPAddrEnvName+"="+srv.URL)
	output, err := program.CombinedOutput()
	if left := append(srv.Keys(""), srv.Sessions()...); err == nil || !bytes.Contains(output, []byte("panic: on purpose")) || len(left) > 0 {
		t.Errorf("left %q, error %v, output %s", left, err, output)
	}
}

// TestHandedOver has callbacks, the gate and the loop change all that they get. The run goes on as if
// they had not, and tells the others the truth.
func TestHandedOver(t *testing.T) {
	spoil := func(texts ...[]byte) {
		for _, text := range texts {
			copy(text, bytes.Repeat([]byte("X"), len(text)))
			_ = append(text, "and more"...)
		}
	}
	long := strings.Repeat("0123456789\n", 1000)
	talks := func(ctx context.Context, j *exectest.Job) int {
		io.WriteString(j.Output, long)
		io.WriteString(j.Stderr, "error")
		return 3
	}
	for name, more := range map[string]options{"plain": nil, "apart": {consulexec.WithStderr()}} {
		in(t, []nodeSpec{on("a", talks), on("b", talks), on("c", talks)}, func(t *testing.T, w *world) {
			asked, lines, loop := 0, 0, make(map[string]string)
			gate := func(_ context.Context, next []string, soFar *consulexec.Result) error {
				if _, found := soFar.Node("a"); len(next) != 1 || len(soFar.Nodes) != asked || found != (asked > 0) {
					t.Errorf("%s: asked about %q after %s", name, next, testutil.States(soFar))
				}
				for _, n := range soFar.Nodes {
					if !strings.HasPrefix(string(n.Output), long) {
						t.Errorf("%s: the gate gets %.20q", name, n.Output)
					}
					spoil(n.Output, n.Stderr)
				}
				clear(soFar.Nodes)
				asked, next[0] = asked+1, "c"
				return nil
			}
			rec := w.recorder()
			e := rec.New("x", append(more, consulexec.WithBatches("1"), consulexec.WithMaxFailures(9), consulexec.WithGate(gate), consulexec.WithToken(own),
				consulexec.OnOutput(func(_ string, output []byte) { spoil(output) }),
				consulexec.OnOutput(func(_ string, output []byte) { spoil(output) }),
				consulexec.OnLine(func(_, line string) {
					if lines++; !strings.Contains(long+"error\n", line+"\n") {
						t.Errorf("%s: line %q", name, line)
					}
				}))...)
			for event := range e.Events(t.Context()) {
				loop[event.Node] += string(event.Output)
				spoil(event.Output, event.Stderr)
				clear(event.Nodes)
			}
			result, _ := e.Wait()
			for _, n := range result.Nodes {
				if !strings.HasPrefix(string(n.Output), long) || loop[n.Node] != string(n.Output) || more != nil && string(n.Stderr) != "error" {
					t.Errorf("%s: %s has the output %.20q and %q, the loop got %.20q", name, n.Node, n.Output, n.Stderr, loop[n.Node])
				}
			}
			w.check(result)
			if asked != 3 || lines < 3000 || len(loop) != 4 {
				t.Errorf("%s: asked %d times, %d lines, loop %d", name, asked, lines, len(loop))
			}
			clear(result.Nodes)
			if again, _ := e.Wait(); testutil.States(again) != "a: exit 3, b: exit 3, c: exit 3" {
				t.Errorf("%s: the next caller of Wait gets %s", name, testutil.States(again))
			}
		})
	}
}

// variety are nodes on which a run has events of every type. No command ends just when its
// heartbeat is due, so their number is always the same.
var variety = []nodeSpec{on("a", prints("one\n", "two\n")), on("b", testutil.Dies(10*time.Second)), on("c", sleeps(29*time.Second)), on("off", up, off)}

// TestLoopLeft leaves the loop at each event of a run in turn. The run ends soon, and as if it
// were cancelled, unless all nodes had ended.
func TestLoopLeft(t *testing.T) {
	t.Parallel()
	for at, total := 0, 1; at < total; at++ {
		in(t, variety, func(t *testing.T, w *world) {
			seen, left := 0, time.Time{}
			result, err := w.recorder().Loop(t.Context(), "x", func(consulexec.Event) bool {
				seen, left = seen+1, time.Now()
				return seen <= at || at == 0 && total == 1 // the first run counts the events
			}, consulexec.WithToken(own))
			w.check(result)
			if total = max(total, seen); seen == total && at == 0 {
				return
			}
			running := strings.Contains(testutil.States(result), "running")
			if seen != at+1 || result.Done == errors.Is(err, context.Canceled) || result.Done && running || time.Since(left) > 5*time.Second {
				t.Errorf("left at event %d of %d: %d seen, done %v, error %v after %v", at, total, seen, result.Done, err, time.Since(left))
			}
		})
	}
}

// TestSession looks at the session of a run, on servers that want a TTL of 40 s at least. It names
// the run and its host, and it has no checks, whose failure would end it.
func TestSession(t *testing.T) {
	t.Parallel()
	in(t, []nodeSpec{on("a", up)}, func(t *testing.T, w *world) {
		w.Fault(exectest.Fault{Match: creates, Times: 1, Do: exectest.Respond(500, "Invalid Session TTL '15000000000', must be between [40s=24h0m0s]")})
		var sessions []*api.SessionEntry
		result, err := w.run(consulexec.OnAck(func(string) { sessions, _, _ = w.Client().Session().List(nil) }))
		if err != nil || len(sessions) != 1 {
			t.Fatalf("error %v, %d sessions", err, len(sessions))
		}
		host, _ := os.Hostname()
		if s := sessions[0]; !strings.Contains(s.Name, result.ID) || !strings.Contains(s.Name, host) || len(s.Checks)+len(s.NodeChecks) > 0 || s.TTL != "40s" {
			t.Errorf("%+v", s)
		}
		if n, looks := len(w.Requests()), w.count("GET", "/v1/health/state/critical"); n > 25 || looks > 0 {
			t.Errorf("%d requests for a small run, %d of them ask whether its node has failed", n, looks)
		}
	})
}

// TestSecrets looks for the command, its input and the token in the log, in errors and in the Exec.
// The log has each step.
func TestSecrets(t *testing.T) {
	t.Parallel()
	in(t, []nodeSpec{on("a", exectest.Answer("S3cret", 3)), on("off", up, off)}, func(t *testing.T, w *world) {
		var log bytes.Buffer
		logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
		e, err := consulexec.New("echo S3cret", w.reach(), consulexec.WithLogger(logger),
			consulexec.WithToken("S3cret"), consulexec.WithEnv(map[string]string{"A": "S3cret"}), consulexec.WithArgs("S3cret"))
		if err != nil {
			t.Fatal(err)
		}
		_, err = e.Run(t.Context())
		if text := fmt.Sprintf("%v %+v %#v %v %s", e, e, e, err, &log); strings.Contains(text, "S3cret") {
			t.Errorf("there is a secret in %s", text)
		}
		for _, step := range []string{
			"session created", "job written", "targets found", "event fired", "msg=ack", "msg=output", "msg=exit",
			"fenced", "session destroyed", "keys deleted", "msg=ended",
		} {
			if !strings.Contains(log.String(), step) {
				t.Errorf("the log lacks %q:\n%s", step, &log)
			}
		}
		if lines := slices.Collect(strings.Lines(log.String())); strings.Count(log.String(), "run="+e.ID()) != len(lines) {
			t.Errorf("some of %d lines do not name the run", len(lines))
		}
	})
}

// TestHints has all nodes fail in the same way. The error has the most likely reason.
func TestHints(t *testing.T) {
	const shell, disabled = "see WithShell", "disable_remote_exec"
	nologin := exectest.Answer("This account is currently not available.\n", 1)
	for name, test := range map[string]struct {
		nodes   []nodeSpec
		options options
		want    string
	}{
		"nologin":          {[]nodeSpec{on("a", nologin), on("b", nologin)}, nil, shell},
		"silent failures":  {[]nodeSpec{on("a", fails), on("b", fails)}, nil, ""}, // as grep -q
		"one skipped":      {[]nodeSpec{on("a", nologin), on("b", up)}, options{consulexec.WithConcurrency(1), consulexec.WithMaxFailures(1)}, shell},
		"one success":      {[]nodeSpec{on("a", nologin), on("b", up)}, nil, ""},
		"other output":     {[]nodeSpec{on("a", exectest.Answer("no\n", 1))}, nil, ""},
		"another status":   {[]nodeSpec{on("a", exectest.Answer("", 2))}, nil, ""},
		"another shell":    {[]nodeSpec{on("a", nologin)}, options{consulexec.WithShell("/bin/bash")}, ""},
		"no response":      {[]nodeSpec{on("a", up, off), on("b", up, off)}, nil, disabled},
		"nobody known":     {[]nodeSpec{on("a", up, off)}, options{consulexec.WithoutDiscovery()}, disabled},
		"one response":     {[]nodeSpec{on("a", up, off), on("b", up)}, nil, ""},
		"nobody was alive": {[]nodeSpec{on("a", up)}, options{consulexec.WithNodes("gone")}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			in(t, test.nodes, func(t *testing.T, w *world) {
				_, err := w.run(test.options...)
				for _, hint := range []string{shell, disabled} {
					if n := strings.Count(fmt.Sprint(err), hint); (n == 1) != (hint == test.want) || n > 1 || err == nil {
						t.Errorf("%d times %q in %v", n, hint, err)
					}
				}
			})
		})
	}
}
