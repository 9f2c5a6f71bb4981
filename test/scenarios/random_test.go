package scenarios

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// TestChaos has nodes, callers and accidents at random, and compares what the callers say with what
// the nodes did. TestSoak does so for as long as it is told.
func TestChaos(t *testing.T) {
	for seed := range uint64(16) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			chaos(t, seed)
		})
	}
}

// dice draw what is random.
type dice struct{ *rand.Rand }

// one draws true once in so many times.
func (d dice) one(in int) bool { return d.IntN(in) == 0 }

// upTo draws a time.
func (d dice) upTo(most time.Duration) time.Duration { return time.Duration(d.Int64N(int64(most))) }

// random is a run that is drawn before it begins, so that a seed repeats it.
type random struct {
	dice
	mild    bool // no accident can keep a node from being reported whole
	id      bool // the run has an ID, and perhaps several callers
	nodes   []node
	options options // of all callers
	callers []caller
	mishaps []mishap

	mu     sync.Mutex      // guards passed
	passed map[string]bool // the nodes that a gate has let pass
}

// A caller makes the same call as the others, when its time has come.
type caller struct {
	comes    time.Duration
	gate     time.Duration // how long it takes
	ends     time.Duration // when its context ends
	dies     bool          // then Consul gets no request of it
	callback time.Duration // how long one takes
}

// A mishap happens to the cluster, some time after the beginning.
type mishap struct {
	after time.Duration
	do    func(*world)
}

// command returns a command whose status is one that it prints.
func (c *random) command() exectest.Handler {
	steps, pause, size, status := c.IntN(8), c.upTo(4*time.Second), 1<<c.IntN(14), max(0, c.IntN(6)-3)
	gives, dies := -1, !c.mild && c.one(10)
	if c.one(4) {
		gives = c.IntN(steps + 1)
	}
	return func(ctx context.Context, j *exectest.Job) int {
		for i := range steps + 1 {
			if i == gives {
				j.Silence()
			}
			io.WriteString(j.Output, strings.Repeat(fmt.Sprint(i), size))
			sleeps(pause)(ctx, j)
		}
		if dies {
			j.Die()
		}
		return status
	}
}

func draw(seed uint64) *random {
	c := &random{dice: dice{rand.New(rand.NewPCG(seed, 0))}, passed: make(map[string]bool)}
	c.mild, c.id = c.one(2), c.one(2)
	for i := range 2 + c.IntN(4) {
		agent := []exectest.NodeOption{
			exectest.AckAfter(max(0, c.upTo(8*time.Second)-4*time.Second)),
			exectest.MissEvents(max(0, c.IntN(6)-3)),
		}
		if c.one(4) {
			agent = append(agent, exectest.RepeatEvents(1+c.IntN(2)))
		}
		if !c.mild && c.one(8) {
			agent = append(agent, off)
		}
		c.nodes = append(c.nodes, on(fmt.Sprint("n", i), c.command(), agent...))
	}
	c.drawOptions()
	for range 1 + c.IntN(3) {
		one := caller{comes: c.upTo(40 * time.Second), ends: 24 * time.Hour}
		if c.one(2) {
			one.gate, one.callback = c.upTo(3*time.Minute), c.upTo(10*time.Second)
		}
		if !c.mild && c.one(2) {
			one.ends, one.dies = c.upTo(time.Minute), c.one(2)
		}
		if c.callers = append(c.callers, one); !c.id {
			break
		}
	}
	for range c.IntN(4) {
		c.mishaps = append(c.mishaps, c.mishap())
	}
	return c
}

// drawOptions draws the options of the run.
func (c *random) drawOptions() {
	recovery, ack, failures := 15*time.Minute, 40*time.Second, 9
	if !c.mild {
		recovery, ack, failures = c.upTo(2*time.Minute), time.Second+c.upTo(10*time.Second), 1+c.IntN(4)
	}
	c.options = options{
		consulexec.WithRecovery(recovery), consulexec.WithAckTimeout(ack), consulexec.WithMaxFailures(failures),
		consulexec.WithHeartbeat(200*time.Millisecond + c.upTo(3*time.Second)),
	}
	if c.id {
		c.options = append(c.options, theID)
	}
	for _, some := range []options{
		{consulexec.WithBatches("1", "2")},
		{consulexec.WithBatches("3"), consulexec.WithConcurrency(2)},
		{consulexec.WithMaxOutput(c.Int64N(10000))},
		{consulexec.WithMinNodes(2)},
	} {
		if c.one(3) {
			c.options = append(c.options, some...)
		}
	}
}

// mishap draws an accident.
func (c *random) mishap() mishap {
	m, name, takes := mishap{after: c.upTo(time.Minute)}, c.nodes[c.IntN(len(c.nodes))].name, c.upTo(20*time.Second)
	way := []exectest.Action{refuse, drop, hang, noLeader, eof, busy}[c.IntN(6)]
	requests := path("", []string{"", "/v1/event/", "/v1/txn", "/v1/kv/", "/v1/session/", "/v1/health/"}[c.IntN(6)])
	accidents := []func(*world){
		(*world).endSessions,
		during(takes, requests, way),
		func(w *world) { w.Kill(name); time.AfterFunc(takes, func() { w.Start(name) }) },
		func(w *world) { w.RewindIndex() },
		func(w *world) { w.Reboot(name) }, // from here on they are not mild
		func(w *world) { w.Kill(name) },
		during(3*time.Minute, all, refuse),
		(*world).deleteKeys, // with them, an ID begins a new run
	}
	switch {
	case c.mild:
		accidents = accidents[:4]
	case c.id:
		accidents = accidents[:7]
	}
	m.do = accidents[c.IntN(len(accidents))]
	return m
}

// chaos makes the run with a seed, and checks it.
func chaos(t *testing.T, seed uint64) {
	c := draw(seed)
	in(t, c.nodes, func(t *testing.T, w *world) {
		w.repeated = c.id
		for _, m := range c.mishaps {
			time.AfterFunc(m.after, func() { m.do(w) })
		}
		var calls sync.WaitGroup
		results := make([]*consulexec.Result, len(c.callers))
		for i, caller := range c.callers {
			calls.Go(func() {
				time.Sleep(caller.comes)
				results[i] = c.call(w, fmt.Sprint("caller-", i), caller)
			})
		}
		calls.Wait()
		time.Sleep(5 * time.Minute) // what is left goes with its session
		if c.id {
			last, again := c.call(w, "last", caller{ends: time.Hour}), c.call(w, "again", caller{ends: time.Hour})
			if results = append(results, last); outcome(last) != outcome(again) && c.mild {
				t.Errorf("the same call: %s\nthen %s", outcome(last), outcome(again))
			}
			for _, name := range w.names {
				if c.mild && w.ran(name) != 1 {
					t.Errorf("%s has run the command %d times", name, w.ran(name))
				}
			}
		}
		if left := w.left(); len(left) > 0 {
			t.Errorf("left: %q", left)
		}
		for i, result := range results {
			if w.check(result); c.mild && (!c.id || i == len(results)-1) { // the last call has all
				w.checkWhole(result)
			}
		}
		for _, name := range w.names {
			if w.ran(name) > 0 && !c.passed[name] {
				t.Errorf("%s has run the command, and no gate has let it pass", name)
			}
		}
	})
}

// call makes a caller's call.
func (c *random) call(w *world, token string, caller caller) *consulexec.Result {
	ctx, cancel := context.WithTimeout(w.t.Context(), caller.ends)
	defer cancel()
	if caller.dies {
		dies := time.Now().Add(caller.ends)
		w.fault(func(r *http.Request) bool { return r.Header.Get("X-Consul-Token") == token && !time.Now().Before(dies) }, refuse)
	}
	gate := consulexec.WithGate(func(_ context.Context, next []string, _ *consulexec.Result) error {
		time.Sleep(caller.gate)
		c.mu.Lock()
		defer c.mu.Unlock()
		for _, name := range next {
			c.passed[name] = true
		}
		return nil
	})
	rec := w.recorder()
	rec.Hook = func(call string) {
		if strings.HasPrefix(call, "ack") {
			time.Sleep(caller.callback)
		}
	}
	result, _ := rec.New("x", slices.Concat(c.options, options{consulexec.WithToken(token), gate})...).Run(ctx)
	rec.CheckCalls(result)
	rec.CheckResult(result)
	return result
}
