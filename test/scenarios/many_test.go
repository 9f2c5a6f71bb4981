package scenarios

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/test/testutil"
)

// TestManyRuns has thirty runs at once. Their events go out as gossip can carry them, even if all
// wait for Consul, for the end of the same run, or to end their commands.
func TestManyRuns(t *testing.T) {
	const runs = 30
	for name, test := range map[string]struct {
		command exectest.Handler
		options options
		first   func(*world)
		ends    time.Duration
		state   consulexec.State
	}{
		"plain":                       {up, options{consulexec.WithAckTimeout(time.Second)}, func(*world) {}, time.Hour, consulexec.StateExited},
		"without a leader at first":   {up, nil, during(4*time.Second, creates, noLeader), time.Hour, consulexec.StateExited},
		"with one ID":                 {sleeps(30 * time.Second), options{withID}, func(*world) {}, time.Hour, consulexec.StateExited},
		"whose context ends together": {forever, options{consulexec.WithKillOnCancel()}, func(*world) {}, time.Minute, consulexec.StateKilled},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testutil.Bubble(t, []exectest.Option{testutil.Node("a", test.command)}, func(t *testing.T, srv *exectest.Server) {
				test.first(&world{Server: srv})
				ctx, cancel := context.WithTimeout(t.Context(), test.ends)
				defer cancel()
				shared := consulexec.WithClient(srv.Client())
				var calls sync.WaitGroup
				for range runs {
					calls.Go(func() {
						result, err := consulexec.Run(ctx, "x", append(test.options, shared)...)
						if len(result.Nodes) != 1 || result.Nodes[0].State != test.state {
							t.Errorf("%s, error %v", testutil.States(result), err)
						}
					})
				}
				calls.Wait()
				var fired []time.Time
				for _, r := range srv.Requests() {
					if strings.HasPrefix(r.Path, "/v1/event/fire/") {
						fired = append(fired, r.Time)
					}
				}
				for i := 20; i < len(fired); i++ {
					if took := fired[i].Sub(fired[i-20]); took < 500*time.Millisecond {
						t.Fatalf("events %d to %d of %d went out in %v", i-20, i, len(fired), took)
					}
				}
			})
		})
	}
}

// TestGoesOnBesideMany has a run go on, and one end its command, while hundreds of runs begin. They do
// not wait behind these.
func TestGoesOnBesideMany(t *testing.T) {
	t.Parallel()
	in(t, []nodeSpec{on("a", up), on("b", up), on("c", up), on("d", forever)}, func(t *testing.T, w *world) {
		shared, start := w.reach(), time.Now()
		var calls sync.WaitGroup
		begin := func(ctx context.Context, most time.Duration, options ...consulexec.Option) {
			calls.Go(func() {
				result, err := consulexec.Run(ctx, "x", append(options, shared)...)
				if took := time.Since(start); took > most || err != nil && !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("%s after %v, error %v", testutil.States(result), took, err)
				}
			})
		}
		begin(t.Context(), 3*time.Second, consulexec.WithNodes("a", "b", "c"), consulexec.WithConcurrency(1))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		begin(ctx, 4*time.Second, consulexec.WithNodes("d"), consulexec.WithKillOnCancel())
		synctest.Wait()
		for range 300 {
			begin(t.Context(), time.Minute, consulexec.WithNodes("a"))
		}
		if calls.Wait(); time.Since(start) < 10*time.Second {
			t.Errorf("all runs took %v, so none of them had to wait", time.Since(start))
		}
	})
}

// TestRequestsHang has hundreds of requests hang. A run that has to renew its session goes on, and
// so do runs in another datacenter.
func TestRequestsHang(t *testing.T) {
	t.Parallel()
	in(t, []nodeSpec{on("a", sleeps(2*time.Minute))}, func(t *testing.T, w *world) {
		shared := w.reach()
		w.fault(func(r *http.Request) bool { return looks(r) && r.Header.Get("X-Consul-Token") == "hangs" }, hang)
		var calls sync.WaitGroup
		for i := range 400 {
			calls.Go(func() {
				time.Sleep(5 * time.Second)
				options := options{shared, consulexec.WithToken("hangs")}
				if i%2 == 0 {
					options = append(options, consulexec.WithDatacenter("dc2"))
				}
				e, err := consulexec.New("x", options...)
				if err == nil {
					_, err = e.Targets(t.Context())
				}
				if err == nil {
					t.Error("a request that hangs has succeeded")
				}
			})
		}
		if _, err := consulexec.Run(t.Context(), "x", shared, consulexec.WithToken(own)); err != nil {
			t.Error(err)
		}
		calls.Wait()
	}, exectest.Datacenter("dc2", exectest.Node("far")))
}

// TestManyNames runs on hundreds of named nodes. That takes few events, which reach no others.
func TestManyNames(t *testing.T) {
	t.Parallel()
	var nodes []nodeSpec
	var names []string
	for i := range 600 {
		names = append(names, fmt.Sprintf("web-%04d.eu-west-1.example.com", 3*i))
		nodes = append(nodes, on(names[i], up), on("not-"+names[i], up))
	}
	in(t, nodes, func(t *testing.T, w *world) {
		_, err := w.run(consulexec.WithNodes(names...))
		if events := w.count("PUT", "/v1/event/fire/"); err != nil || events > 6 || w.ran(names...) != 600 || w.ran(w.names...) != 600 {
			t.Errorf("%d events, %d of %d nodes have run the command, error %v", events, w.ran(names...), w.ran(w.names...), err)
		}
	})
}

// TestDeletion has a node print much. The run deletes what it has read, so that listings stay short.
// If it can't, it does not try all the time, and no output is lost or comes twice.
func TestDeletion(t *testing.T) {
	const pieces = 400
	var output strings.Builder
	for i := range pieces {
		fmt.Fprintf(&output, "%4095d\n", i)
	}
	prints := func(ctx context.Context, j *exectest.Job) int {
		for line := range strings.Lines(output.String()) {
			io.WriteString(j.Output, line)
			sleeps(20*time.Millisecond)(ctx, j)
		}
		return 0
	}
	tooMany := func(w http.ResponseWriter, r *http.Request, next http.Handler) { // as Consul 1.12 does
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(body))
		if bytes.Count(body, []byte(`"KV"`)) > 64 {
			exectest.Respond(413, "Transaction contains too many operations")(w, r, next)
		}
		next.ServeHTTP(w, r)
	}
	through := func(w http.ResponseWriter, r *http.Request, next http.Handler) { next.ServeHTTP(w, r) }
	for name, way := range map[string]exectest.Action{
		"works": through, "too many at once": tooMany, "denied": denied, "refused": refuse, "no answer": drop, "failed": eof, "hangs": hang,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			in(t, []nodeSpec{on("a", prints)}, func(t *testing.T, w *world) {
				tries, most := 0, 0
				w.Fault(exectest.Fault{Match: path("PUT", "/v1/txn"), Do: func(rw http.ResponseWriter, r *http.Request, next http.Handler) {
					body, _ := io.ReadAll(r.Body)
					r.Body = io.NopCloser(bytes.NewReader(body))
					if !bytes.Contains(body, []byte(`"delete`)) || bytes.Contains(body, []byte(`/job"`)) {
						next.ServeHTTP(rw, r)
						return
					}
					tries++
					way(rw, r, next)
				}})
				var got strings.Builder
				_, err := w.run(consulexec.OnOutput(func(_ string, output []byte) {
					got.Write(output)
					most = max(most, len(w.Keys("_rexec/")))
				}))
				if err != nil || got.String() != output.String() {
					t.Errorf("error %v, %d bytes of output, want %d", err, got.Len(), output.Len())
				}
				if works := name == "works" || name == "too many at once"; tries == 0 || works && most > 250 || !works && tries > 1 {
					t.Errorf("%d deletions, up to %d keys", tries, most)
				}
			})
		})
	}
}

// TestManyAsked has hundreds of nodes whose names have nothing in common. One event asks them all,
// or ends their commands.
func TestManyAsked(t *testing.T) {
	many := func(n int, command exectest.Handler, agent func(i int) exectest.NodeOption) (nodes []nodeSpec) {
		for i := range n {
			nodes = append(nodes, on(fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, i))), command, agent(i)))
		}
		slices.SortFunc(nodes, func(a, b nodeSpec) int { return strings.Compare(a.name, b.name) })
		return nodes
	}
	web := func(int) exectest.NodeOption { return exectest.WithService("web") }
	busy := func(i int) exectest.NodeOption { return exectest.AckAfter(time.Duration(i) * 8 * time.Millisecond) } // Consul
	nodes, crowd := many(400, sleeps(time.Minute), web), many(1000, sleeps(time.Hour), busy)
	states := func(nodes []nodeSpec, state string) string {
		var all []string
		for _, n := range nodes {
			all = append(all, n.name+": "+state)
		}
		return strings.Join(all, ", ")
	}
	quick := on("quick", up)
	cancel := soon(func(w *world) { w.cancel() })
	tell(t, map[string]story{
		"after a lost session": {nodes: slices.Concat([]nodeSpec{on("server", up)}, nodes, []nodeSpec{quick}), options: options{consulexec.WithRecovery(time.Minute), consulexec.WithoutServers()},
			at: "exit quick 0", do: soon((*world).endSessions), states: states(nodes, "exit 0") + ", quick: exit 0", events: 3, most: 2 * time.Minute},
		"at the end": {nodes: append(slices.Clone(nodes), quick), options: options{consulexec.WithKillOnCancel()}, at: "exit quick 0", do: cancel,
			states: states(nodes, "killed") + ", quick: exit 0", err: "killed on 400 of 401 nodes", kinds: "cancelled", events: 2},
		"as fast as Consul takes their answers": {nodes: crowd, options: options{consulexec.WithKillOnCancel()}, ends: 10 * time.Second,
			states: states(crowd, "killed"), err: "killed on 1000 of 1000 nodes", kinds: "deadline", events: 2},
		"the command has ended the service": {nodes: nodes, options: options{consulexec.WithServiceIDRegexp("web"), consulexec.WithKillOnCancel()}, at: "submit", do: soon(func(w *world) {
			w.fault(func(r *http.Request) bool { return fires(r) && r.URL.Query().Has("service") }, exectest.Respond(200, "{}")) // no node matches
			w.cancel()
		}), states: states(nodes, "killed"), err: "killed on 400 of 400 nodes", kinds: "cancelled"},
	})
}
