package scenarios

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/test/testutil"
)

// A story is a run, what happens to it, and what its caller gets.
type story struct {
	nodes   []nodeSpec        // one, which is up, if there are none
	far     []exectest.Option // the nodes of another datacenter, dc2
	options options
	first   func(w *world) // what happens before the run
	at      string         // a callback, at whose first call something happens
	do      func(w *world)
	ends    time.Duration // of the run's context; a day if zero

	states string
	err    string // part of the error; none if empty
	kinds  string // of the error
	least  time.Duration
	most   time.Duration // a minute if zero
	late   bool          // what is left goes with its session
	events int           // how many it sends at most; any number if zero
}

// tell makes the runs of stories and compares what their callers get.
func tell(t *testing.T, stories map[string]story) {
	t.Helper()
	for name, s := range stories {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if s.nodes == nil {
				s.nodes = []nodeSpec{on("a", up)}
			}
			var more []exectest.Option
			if s.far != nil {
				more = append(more, exectest.Datacenter("dc2", s.far...))
			}
			in(t, s.nodes, func(_ *testing.T, w *world) { s.tell(w) }, more...)
		})
	}
}

// tell returns the recorder of the run.
func (s story) tell(w *world) *testutil.Recorder {
	cause := errors.New("lunch")
	ctx, end := context.WithCancelCause(w.t.Context())
	w.cancel = func() { end(cause) }
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(s.ends, 24*time.Hour))
	defer cancel()
	began, ended := time.Now(), time.Time{}
	rec := w.recorder()
	rec.Hook = func(call string) {
		if call == s.at {
			s.at = ""
			s.do(w)
		}
		if call != "done" && call != "error" {
			return
		}
		ended = time.Now()
		if left := w.left(); len(left) > 0 && !s.late {
			w.t.Errorf("left in Consul: %q", left)
		}
		w.calm()
		time.Sleep(time.Minute) // the times in the result are from before
	}
	if s.first != nil {
		s.first(w)
	}
	given := append(options{consulexec.WithToken(own)}, s.options...)
	var result *consulexec.Result
	if s.late {
		e := rec.New("x", given...)
		result, _ = e.Run(ctx)
		rec.CheckCalls(result)
		rec.CheckResult(result)
		time.Sleep(4 * time.Minute)
		if left := w.left(); len(left) > 0 {
			w.t.Errorf("left in Consul after four minutes: %q", left)
		}
	} else {
		result, _ = rec.Loop(ctx, "x", nil, given...)
	}
	w.check(result)
	w.checkSafe(result)
	if left := w.Keys("_rexec/"); !result.Submitted && len(left) > 0 {
		w.t.Errorf("no node got the job, and %q are left", left)
	}
	if got := testutil.States(result); got != s.states {
		w.t.Errorf("states %s\n    want %s", got, s.states)
	}
	s.checkError(w, result.Err())
	if s.kinds == "cancelled" && !errors.Is(result.Err(), cause) {
		w.t.Errorf("error %v lacks the cause of its context", result.Err())
	}
	if result.Ended.After(ended) {
		w.t.Errorf("ended at %v, before that OnDone or OnError was called", result.Ended.Sub(ended))
	}
	if s.most == 0 {
		s.most = time.Minute
	}
	if took := ended.Sub(began); took < s.least || took > s.most {
		w.t.Errorf("took %v, want %v to %v", took, s.least, s.most)
	}
	if n := w.count("PUT", "/v1/event/fire/"); s.events > 0 && n > s.events {
		w.t.Errorf("%d events, want at most %d", n, s.events)
	}
	return rec
}

// checkError checks the error of a run, or that of Targets.
func (s story) checkError(w *world, err error) {
	w.t.Helper()
	if (err != nil) != (s.err != "") || !strings.Contains(fmt.Sprint(err), s.err) || kindsOf(err) != s.kinds {
		w.t.Errorf("error %v of kind %q\nwant %s of kind %q", err, kindsOf(err), s.err, s.kinds)
	}
}
