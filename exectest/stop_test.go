package exectest_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// The agent and the callback run at the same instant of the fake clock, so only the Server can order them.
func TestCommandHasStartedWhenItsAgentIsStoppedAtTheAck(t *testing.T) {
	t.Parallel()
	stops := []struct {
		name        string
		stop        func(srv *exectest.Server, node string)
		wantRunning bool
	}{
		{name: "KillAgent", stop: (*exectest.Server).KillAgent, wantRunning: true},
		{name: "Leave", stop: (*exectest.Server).Leave, wantRunning: true},
		{name: "KillControlGroup", stop: (*exectest.Server).KillControlGroup},
		{name: "Reboot", stop: (*exectest.Server).Reboot},
		{name: "RebootWithoutState", stop: (*exectest.Server).RebootWithoutState},
	}
	jobs := map[string][]consulexec.Option{
		"plain":  nil,
		"runner": {consulexec.WithCommandTimeout(time.Hour)},
	}

	for _, tt := range stops {
		for job, options := range jobs {
			t.Run(tt.name+"/"+job, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					isRunning := stopAtAck(t, tt.stop, options)
					if isRunning != tt.wantRunning {
						t.Errorf("the command is running: %t, want %t", isRunning, tt.wantRunning)
					}
				})
			})
		}
	}
}

// stopAtAck calls stop as soon as a node has acknowledged an endless command, and checks that the command
// does not start later. It reports whether the command keeps running.
func stopAtAck(t *testing.T, stop func(*exectest.Server, string), options []consulexec.Option) bool {
	t.Helper()

	var hasStarted, hasEnded atomic.Bool
	endless := func(ctx context.Context, _ *exectest.Job) int {
		hasStarted.Store(true)
		defer hasEnded.Store(true)
		<-ctx.Done()
		return 1
	}
	srv := exectest.NewServer(
		exectest.Node("server", exectest.ExecDisabled()),
		exectest.Node("web-1", exectest.Run(endless), exectest.AckAfter(200*time.Millisecond)),
	)
	defer srv.Close()

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	onAck := consulexec.OnAck(func(node string) {
		stop(srv, node)
		if got := srv.Executions(node); got != 1 {
			t.Errorf("the node has started %d commands when its agent stops, want 1", got)
		}
		cancel()
	})
	options = append([]consulexec.Option{
		consulexec.WithClient(srv.Client()), consulexec.WithNodes("web-1"), onAck,
	}, options...)
	if _, err := consulexec.Run(ctx, "endless", options...); err == nil {
		t.Error("the run has succeeded, want it cancelled")
	}

	synctest.Wait()
	if !hasStarted.Load() {
		t.Error("the Handler was not called")
	}
	return !hasEnded.Load()
}
