package consulexec_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// The tests in this file are whole runs, as users write them. The clusters are those of package
// exectest. test/scenarios has what can go wrong, and test has real agents.

// TestOneNode runs a command on one node. Callbacks report each step, and the Result has all of it.
func TestOneNode(t *testing.T) {
	srv := exectest.NewServer(exectest.Node("web-1"), exectest.Node("db-1"))
	defer srv.Close()

	var calls []string
	result, err := consulexec.Run(t.Context(), `echo "$1"; exit 3`,
		consulexec.WithClient(srv.Client()),
		consulexec.WithNodes("web-1"),
		consulexec.WithArgs("it's well"),
		consulexec.OnAck(func(node string) { calls = append(calls, node+" takes it") }),
		consulexec.OnLine(func(node, line string) { calls = append(calls, node+" prints "+line) }),
		consulexec.OnExit(func(node string, code int) { calls = append(calls, fmt.Sprint(node, " exits with ", code)) }),
	)
	if want := "consulexec: 1 of 1 nodes failed: web-1: exit status 3"; err == nil || err.Error() != want {
		t.Errorf("error %v, want %s", err, want)
	}
	if want := []string{"web-1 takes it", "web-1 prints it's well", "web-1 exits with 3"}; !slices.Equal(calls, want) {
		t.Errorf("callbacks %q, want %q", calls, want)
	}
	node, found := result.Node("web-1")
	if !found || node.State != consulexec.StateExited || node.ExitCode != 3 || string(node.Output) != "it's well\n" || len(result.Nodes) != 1 {
		t.Errorf("nodes %+v", result.Nodes)
	}
	if node, found := result.Node("db-1"); found || node.Err == nil || srv.Executions("db-1") > 0 {
		t.Errorf("db-1 ran the command %d times, and is %+v", srv.Executions("db-1"), node)
	}
}

// TestFleet runs a command on a fleet in which one node is down, one ignores commands, and one fails.
// Every node is in the Result, with its reason. In a bubble of synctest, waiting takes no time.
func TestFleet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		web := exectest.WithService("web")
		srv := exectest.NewServer(
			exectest.Node("web-1", web, exectest.Run(exectest.Answer("1.4\n", 0))),
			exectest.Node("web-2", web, exectest.Run(exectest.Answer("no such file\n", 1))),
			exectest.Node("web-3", web, exectest.Down()),
			exectest.Node("web-4", web, exectest.ExecDisabled()),
			exectest.Node("db-1"),
		)
		defer srv.Close()

		result, err := consulexec.Run(t.Context(), "cat /etc/version",
			consulexec.WithClient(srv.Client()),
			consulexec.WithService("web"),
		)
		for i, want := range []string{
			"web-1 exited: <nil>",
			"web-2 exited: exit status 1",
			"web-3 no response: no response (is down)",
			`web-4 no response: no response (most likely disable_remote_exec is true there, its agent's token lacks key:write on "_rexec", or it has just gone down)`,
		} {
			if n := result.Nodes[i]; fmt.Sprintf("%s %v: %v", n.Node, n.State, n.Err) != want {
				t.Errorf("%s %v: %v, want %s", n.Node, n.State, n.Err, want)
			}
		}
		want := "consulexec: 2 of 4 nodes failed: web-2: exit status 1; web-4: " + result.Nodes[3].Err.Error() + "; 1 is down (WithoutDown leaves it out)"
		if err == nil || err.Error() != want || len(result.Nodes) != 4 {
			t.Errorf("%d nodes, error %v, want %s", len(result.Nodes), err, want)
		}
	})
}

// TestRolling changes one node, then half of them, then the others. A gate looks at the outcome of
// the batches before, so the last batch is spared.
func TestRolling(t *testing.T) {
	good, bad := exectest.Run(exectest.Answer("", 0)), exectest.Run(exectest.Answer("", 1))
	srv := exectest.NewServer(exectest.Node("web-1", good), exectest.Node("web-2", bad), exectest.Node("web-3", good), exectest.Node("web-4", good))
	defer srv.Close()

	var asked [][]string
	result, err := consulexec.Run(t.Context(), "systemctl restart web",
		consulexec.WithClient(srv.Client()),
		consulexec.WithBatches("1", "50%"),
		consulexec.WithGate(func(_ context.Context, next []string, soFar *consulexec.Result) error {
			asked = append(asked, next)
			return soFar.Err()
		}),
	)
	if want := "[[web-1] [web-2 web-3] [web-4]]"; fmt.Sprint(asked) != want {
		t.Errorf("asked about %v, want %s", asked, want)
	}
	if n, _ := result.Node("web-4"); n.State != consulexec.StateSkipped || err == nil || result.Done {
		t.Errorf("web-4 is %v, done %v, error %v", n.State, result.Done, err)
	}
}

// TestStartOnce starts Execs in each way, and then again. Only the first start counts, and any number
// of goroutines may wait for its end.
func TestStartOnce(t *testing.T) {
	srv := exectest.NewServer(exectest.Node("web-1", exectest.Run(exectest.Answer("", 0))))
	defer srv.Close()
	starts := map[string]func(context.Context, *consulexec.Exec) error{
		"Start": func(ctx context.Context, e *consulexec.Exec) error { return e.Start(ctx) },
		"Run":   func(ctx context.Context, e *consulexec.Exec) error { _, err := e.Run(ctx); return err },
		"Events": func(ctx context.Context, e *consulexec.Exec) error {
			err := errors.New("no event")
			for range e.Events(ctx) {
				err = nil
			}
			return err
		},
	}
	for name, start := range starts {
		e, err := consulexec.New("uptime", consulexec.WithClient(srv.Client()))
		if err != nil {
			t.Fatal(err)
		}
		if result, err := e.Wait(); fmt.Sprint(err) != "consulexec: not started" || result.Err() != err {
			t.Errorf("Wait before %s: %v", name, err)
		}
		if start(nil, e) == nil {
			t.Errorf("%s accepts a nil context", name)
		}
		if err := start(t.Context(), e); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		for again, start := range starts {
			if start(t.Context(), e) == nil {
				t.Errorf("%s after %s starts the run again", again, name)
			}
		}
		var waiters sync.WaitGroup
		for range 3 {
			waiters.Go(func() {
				if result, err := e.Wait(); err != nil || len(result.Nodes) != 1 {
					t.Errorf("error %v, %d nodes", err, len(result.Nodes))
				}
			})
		}
		waiters.Wait()
	}
	if n := srv.Executions("web-1"); n != len(starts) {
		t.Errorf("the command ran %d times, want %d", n, len(starts))
	}
}
