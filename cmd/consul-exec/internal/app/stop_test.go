package app

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
)

const stoppedDeploy = "stopped deploy: no call can start its command any more\n"

// withHangingRollout runs a test after a rollout with the ID deploy has been interrupted. The command has
// ended on web-1 and fails, is running on hangs, and has not started on web-2 and down-1.
func withHangingRollout(t *testing.T, test func(*testing.T, program)) {
	const line = "-id=deploy -nodes=web-1,fails,hangs,web-2,down-1 -batches=1 -max-failures=2 x"

	withFleet(t, func(t *testing.T, p program) {
		interrupted := p
		interrupted.timeout = time.Minute
		interrupted.run(t, strings.Fields(line)...)

		test(t, p)
	}, fixture.HangingNode("hangs"))
}

func TestStopAccountsForEveryNode(t *testing.T) {
	const page = stoppedDeploy +
		"killed:         hangs\n" +
		"had finished:   fails (exit 7)\n" +
		"had finished:   web-1 (ok)\n" +
		"will never run: down-1,web-2\n"

	withHangingRollout(t, func(t *testing.T, p program) {
		p.checkView(t, "-stop=deploy", outcome{stdout: page})
		p.checkView(t, "-stop=deploy", outcome{stdout: page})
		p.checkView(t, "-stop=deploy -format=json", outcome{
			stdout: `{"type":"summary","time":"…Z","status":0,"seconds":…` +
				`"nodes":[{"node":"down-1","state":"down"…{"node":"hangs","state":"killed"…` +
				`{"node":"web-2","state":"skipped"…}` + "\n",
		})
		p.checkView(t, "-stop=unused -format=json", outcome{
			status: 1,
			stdout: `{"type":"summary",…"status":1,…"error_is":["unknown_id"],…"nodes":[]}` + "\n",
			stderr: "…nothing was stopped……",
		})
		p.checkView(t, "-stop=deploy -format=json -prefix=../x", outcome{status: 1, stderr: "…-prefix…\n"})
	})
}

func TestJSONHasTheResultsOfKilledAndSkippedNodes(t *testing.T) {
	withFleet(t, func(t *testing.T, p program) {
		p.timeout = time.Minute

		got := p.run(t, "-format=json", "-nodes=hangs,web-2", "-batches=1", "-kill-on-cancel", "x")

		fixture.CheckContains(t, "stdout", got.stdout,
			`{"type":"node_result","node":"hangs","state":"killed","time":`,
			`{"type":"node_result","node":"web-2","state":"skipped","time":`)
		fixture.CheckOmits(t, "stdout", got.stdout, "exit_code")
	}, fixture.HangingNode("hangs"))
}

func TestOutputOfShowsTheStderrOfAKilledCommand(t *testing.T) {
	complains := exectest.Run(func(ctx context.Context, job *exectest.Job) int {
		io.WriteString(job.Stderr, "no database\n")
		return exectest.NeverExit(ctx, job)
	})
	withFleet(t, func(t *testing.T, p program) {
		p.timeout = time.Minute
		p.run(t, "-id=a", "-format=json", "-nodes=complains", "x")
		p.mustEndWith(t, 0, "-stop=a")

		got := p.run(t, "-output-of=a")

		fixture.CheckMatches(t, "stderr", got.stderr, "complains (stderr): no database\nconsulexec: …\n")
	}, exectest.Node("complains", complains))
}

func TestProgressLineCountsAKilledNodeAsDone(t *testing.T) {
	p := newProgress(&cmdline.Config{})
	p.record(consulexec.Event{Type: consulexec.EventAck, Node: "a"})
	p.record(consulexec.Event{Type: consulexec.EventAck, Node: "b"})

	p.record(consulexec.Event{Type: consulexec.EventNodeResult, Node: "a", State: consulexec.StateKilled})

	fixture.CheckMatches(t, "the progress line", p.line(), "… 1/2 done, 1 running, 0 failed")
}

func TestStopSaysWhatToDoAboutALostNode(t *testing.T) {
	withHangingRollout(t, func(t *testing.T, p program) {
		p.cluster.KillAgent("hangs")

		p.onTerminal().checkView(t, "-stop=deploy", outcome{
			status: 3,
			stdout: stoppedDeploy + "……may be running: hangs\n",
			stderr: "still stopping: …\nconsulexec: …: hangs…\n" +
				"no answer from hangs: repeat -stop when those nodes are back\n",
		})

		later := p.onTerminal().run(t, "-id=deploy", "x")
		fixture.CheckContains(t, "a later call", later.stderr, "-stop=deploy tries again\n")
	})
}

func TestStopDoesNotClaimWhatItHasNotDone(t *testing.T) {
	withHangingRollout(t, func(t *testing.T, p program) {
		p.cluster.Fault(exectest.Fault{Do: exectest.RefuseConnection})

		p.checkView(t, "-stop=deploy", outcome{
			status: 1,
			stderr: "… refused…\nthe run may be continuing: repeat -stop, which is safe\n",
		})
	})
}

func TestStopThroughTheWrongAgentSaysThatTheRunMayContinue(t *testing.T) {
	const refusal = "cross datacenter lock must be created at server agent"

	withHangingRollout(t, func(t *testing.T, p program) {
		p.cluster.Fault(exectest.Fault{
			Match: exectest.Path("PUT", "/v1/session/create"),
			Do:    exectest.Respond(http.StatusInternalServerError, refusal),
		})

		p.checkView(t, "-stop=deploy", outcome{
			status: 1,
			stderr: "… -http-addr, to an agent in that datacenter…\nthe run may be continuing\n",
		})
	})
}

func TestStopLeavesAnExcludedNodeAlone(t *testing.T) {
	withHangingRollout(t, func(t *testing.T, p program) {
		p.checkView(t, "-stop=deploy -exclude=hangs", outcome{
			stdout: stoppedDeploy + "……excluded:       hangs (the command may still be running)\n",
		})
	})
}

func TestStopTellsSurvivorsFromANodeThatIsAway(t *testing.T) {
	const survived = "consulexec: …\nprocesses have survived on tough: …\n"

	withFleet(t, func(t *testing.T, p program) {
		interrupted := p
		interrupted.timeout = time.Minute
		interrupted.run(t, "-id=a", "-nodes=tough", "x")
		interrupted.run(t, "-id=b", "-nodes=tough", "-command-timeout=1s", "x")
		interrupted.run(t, "-id=c", "-nodes=tough,hangs", "x")

		var active sync.WaitGroup
		active.Go(func() { p.run(t, "-id=d", "-nodes=tough", "x") })
		defer active.Wait()
		time.Sleep(time.Minute)

		for _, id := range []string{"a", "a", "b", "d"} {
			p.checkView(t, "-stop="+id, outcome{status: 3, stdout: anyText, stderr: survived})
		}

		p.cluster.KillAgent("hangs")
		p.checkView(t, "-stop=c", outcome{
			status: 3,
			stdout: anyText,
			stderr: survived + "no answer from hangs: …\n",
		})
	},
		exectest.Node("tough", exectest.Run(exectest.NeverExit), exectest.Unkillable()),
		fixture.HangingNode("hangs"))
}
