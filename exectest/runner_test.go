package exectest

import (
	"context"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/runner"
)

// wrapped returns the spec of a command. The node remembers it for a minute.
func wrapped(keep bool) runner.Spec {
	return runner.Spec{Command: "x", MaxOutput: runner.NoLimit, Killable: true, RetainOutput: keep, Retention: time.Minute}
}

// TestRunnerJobs gives web-1 jobs of the runner, one after the other, and checks
// what each of them reports. A command prints "up" and exits with 7 after a
// minute.
func TestRunnerJobs(t *testing.T) {
	start := func(keep bool, dispatch string) runner.Job { spec := wrapped(keep); return spec.Job("id", dispatch) }
	tell := func(keep bool, dispatch string, from int64) runner.Job {
		return runner.StatusJob("id", dispatch, keep, from, time.Minute)
	}
	end := func(dispatch string) runner.Job { return runner.KillJob("id", dispatch, false, 0, time.Minute) }
	note := func(n runner.Trailer) string { return string(n.Text("id")) }
	over, never, gone := note(runner.Trailer{Status: 7, Length: 2}), note(runner.Trailer{NeverStarted: true}), note(runner.Trailer{RunnerDied: true})
	ended := note(runner.Trailer{Status: 143, Length: 2, Killed: true})
	type does struct {
		job    runner.Job
		after  time.Duration // nothing happens for so long before
		output string
		exit   string        // none if empty
		within time.Duration // of the exit
	}
	restart := func(srv *Server) { srv.Kill("web-1"); srv.Start("web-1") }
	for _, test := range []struct {
		name     string
		jobs     []does
		accident func(srv *Server) // after the first job has begun
		ran      int
	}{
		{"once", []does{{job: start(false, "1"), output: "up" + over, exit: "7", within: time.Minute}}, nil, 1},
		{"a copy while it runs", []does{{job: start(false, "1")}, {job: start(false, "1"), exit: "-1"}}, nil, 1},
		{"a copy after the end", []does{{job: start(false, "1"), output: "up" + over, exit: "7", within: time.Minute}, {job: start(false, "1"), exit: "-1"}}, nil, 1},
		{"another dispatch", []does{{job: start(false, "1")}, {job: start(false, "2"), output: over, exit: "0", within: time.Minute}}, nil, 1},
		{"when it is forgotten", []does{{job: start(false, "1"), output: "up" + over, exit: "7", within: time.Minute}, {job: start(false, "1"), after: 61 * time.Second, output: "up" + over, exit: "7", within: time.Minute}}, nil, 2},
		{"asked while it runs", []does{{job: start(true, "1")}, {job: tell(true, "2", 1), output: "p" + over, exit: "0", within: time.Minute}}, restart, 1},
		{"asked for the status", []does{{job: start(false, "1")}, {job: tell(false, "2", 0), output: over, exit: "0", within: time.Minute}}, restart, 1},
		{"asked after the end", []does{{job: start(true, "1"), output: "up" + over, exit: "7", within: time.Minute}, {job: tell(true, "2", 0), after: 58 * time.Second, output: "up" + over, exit: "0"}}, nil, 1},
		{"asked for what is not there", []does{{job: start(true, "1")}, {job: tell(true, "2", 3), output: over, exit: "0", within: time.Minute}}, restart, 1},
		{"asked too late", []does{{job: start(true, "1"), output: "up" + over, exit: "7", within: time.Minute}, {job: tell(true, "2", 0), after: 61 * time.Second, output: never, exit: "0"}}, nil, 1},
		{"a copy of a question", []does{{job: start(true, "1")}, {job: tell(true, "2", 0)}, {job: tell(true, "2", 0), exit: "-1"}, {job: tell(true, "3", 2), output: over, exit: "0", within: time.Minute}}, nil, 1},
		{"asked first", []does{{job: tell(false, "1", 0), output: never, exit: "0"}, {job: start(true, "2"), output: never, exit: "0"}}, nil, 0},
		{"ended first", []does{{job: end("1"), output: never, exit: "0"}, {job: start(false, "2"), output: never, exit: "0"}}, nil, 0},
		{"ended", []does{{job: start(true, "1")}, {job: end("2"), output: ended, exit: "0"}, {job: tell(true, "3", 0), output: "up" + ended, exit: "0"}}, nil, 1},
		{"killed", []does{{job: start(true, "1")}, {job: tell(true, "2", 0), output: "up" + gone, exit: "0"}, {job: end("3"), output: gone, exit: "0"}},
			func(srv *Server) { srv.KillControlGroup("web-1"); srv.Start("web-1") }, 1},
		{"rebooted", []does{{job: start(true, "1")}, {job: tell(true, "2", 0), output: never, exit: "0"}}, func(srv *Server) { srv.Reboot("web-1") }, 1},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv := NewServer(Node("consul"), Node("web-1", Run(func(ctx context.Context, j *Job) int {
					io.WriteString(j.Output, "up")
					sleep(ctx, time.Minute)
					return 7
				})))
				defer srv.Close()
				for i, do := range test.jobs {
					time.Sleep(do.after)
					session, dir := submit(t, srv.Client(), spec{Args: do.job.Args, Script: do.job.Script, Wait: time.Hour}, api.UserEvent{NodeFilter: "web"})
					renew(t, srv, do.within+time.Second)
					keys := await(t, srv.Client(), dir, has("job"))
					if got := keys["web-1/exit"]; got != do.exit {
						t.Errorf("job %d: exit %q, want %q", i+1, got, do.exit)
					}
					if _, got, _ := strings.Cut(output(keys), begins); do.exit != "" && got != do.output || do.exit == "-1" && output(keys) != "" {
						t.Errorf("job %d: output %q, want %q", i+1, output(keys), do.output)
					}
					if i == 0 && test.accident != nil {
						test.accident(srv)
					}
					if do.exit != "" {
						srv.DestroySession(session)
					}
				}
				if ran := srv.Executions("web-1"); ran != test.ran {
					t.Errorf("%d executions, want %d", ran, test.ran)
				}
			})
		})
	}
}

// begins is how the runner's output begins.
var begins = string(runner.Begin("id"))

// TestKillControlGroup ends the commands of one node, whether the runner runs
// them or not.
func TestKillControlGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ended := map[string]*atomic.Int64{"web-1": new(atomic.Int64), "web-2": new(atomic.Int64)}
		run := Run(func(ctx context.Context, j *Job) int {
			<-ctx.Done()
			ended[j.Node].Add(1)
			return 0
		})
		srv := NewServer(Node("consul"), Node("web-1", run), Node("web-2", run))
		defer srv.Close()
		under := wrapped(false)
		for _, job := range []spec{{Command: "x"}, {Args: under.Job("id", "1").Args}} {
			job.Wait = time.Hour
			submit(t, srv.Client(), job, api.UserEvent{NodeFilter: "web"})
		}
		synctest.Wait()
		srv.KillControlGroup("web-1")
		synctest.Wait()
		if one, two := ended["web-1"].Load(), ended["web-2"].Load(); one != 2 || two != 0 {
			t.Errorf("%d commands ended on web-1, want 2; %d on web-2, want none", one, two)
		}
	})
}
