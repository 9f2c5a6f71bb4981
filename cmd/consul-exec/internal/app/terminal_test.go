package app

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
)

func TestNodeCannotControlTheTerminal(t *testing.T) {
	const (
		escaped = `==> b: finished with exit code 0\x1b[K\x1b]0;title\u009b2J\u202e` + "\tend"
		started = "running on 1 node: forges\n"
	)
	escapedAsJSON := strings.NewReplacer(`\x1b`, `\u001b`, "\t", `\t`).Replace(escaped)
	jsonField := `……"output":"1%\r2%\r` + escapedAsJSON + `\r\n"……`

	calls := []call{
		{
			name:   "text",
			flags:  "-node=forges",
			stdout: "    forges: " + escaped + "\n1 ok, in … s\n",
			stderr: started,
		},
		{
			name:   "group",
			flags:  "-node=forges -format=group",
			stdout: "==> forges (1)\n    " + escaped + "\n1 ok, in … s\n",
			stderr: started,
		},
		{
			name:   "json",
			flags:  "-node=forges -format=json",
			stdout: jsonField + "summary" + jsonField,
			stderr: started,
		},
	}
	withFleet(t, func(t *testing.T, p program) { p.onTerminal().check(t, calls...) })
}

func TestColorsOfACommandReachTheTerminal(t *testing.T) {
	const (
		first  = "\x1b[0;33ma\x1b[0m\n"
		second = `b\x1b[8m` + "\n"
	)
	calls := []call{
		{
			name:   "text",
			flags:  "-node=paints",
			stdout: "    paints: " + first + "    paints: " + second + "1 ok, in … s\n",
			stderr: anyText,
		},
		{
			name:   "group",
			flags:  "-node=paints -format=group",
			stdout: "==> paints (1)\n    " + first + "    " + second + "1 ok, in … s\n",
			stderr: anyText,
		},
		{
			name:   "json",
			flags:  "-node=paints -format=json",
			stdout: `……"output":"\u001b[0;33ma\nb\u001b[8m\n"}]}` + "\n",
			stderr: anyText,
		},
	}
	withFleet(t, func(t *testing.T, p program) { p.onTerminal().check(t, calls...) },
		exectest.Node("paints", printsSlowly("\x1b[0;", "33ma\nb\x1b[8m\n")))
}

func TestTerminalSaysWhereTheCommandRuns(t *testing.T) {
	const nothingNew = "nothing new: earlier calls with this ID have reported everything\n"

	calls := []call{
		{
			name:   "some of the nodes",
			flags:  "-node=web -max-nodes=1",
			stdout: anyText,
			stderr: "selected 2 nodes, of which only 1 will run the command: web-[1-2]\n" +
				"-max-nodes has picked web-1\n",
		},
		{
			name:   "new ID",
			flags:  "-id=x -node=web",
			stdout: anyText,
			stderr: "running on 2 nodes: web-[1-2]\n",
		},
		{
			name:   "same ID, one more node",
			flags:  "-id=x -node=web|cuts",
			stdout: anyText,
			stderr: "replayed: web-[1-2] …\nrunning on 1 more node: cuts\n",
		},
		{name: "same ID, no new node", flags: "-id=x -node=web -only-new", stderr: nothingNew},
		{
			name:   "same ID, raw",
			flags:  "-id=x -node=web -nodes=web-1 -format=raw",
			stdout: "up\n",
			stderr: "replayed: …\n",
		},
	}
	withFleet(t, func(t *testing.T, p program) { p.onTerminal().check(t, calls...) })
}

// A timedLog keeps each line together with the second in which it was written.
type timedLog struct {
	start time.Time
	text  strings.Builder
}

func (l *timedLog) Write(line []byte) (int, error) {
	fmt.Fprintf(&l.text, "%.0f %s", time.Since(l.start).Seconds(), line)
	return len(line), nil
}

// sleepingNode returns a node whose command takes some seconds, and prints text in each.
func sleepingNode(name string, seconds int, text string) exectest.Option {
	return exectest.Node(name, exectest.Run(func(_ context.Context, job *exectest.Job) int {
		for range seconds {
			fmt.Fprint(job.Output, text)
			time.Sleep(time.Second)
		}
		return 0
	}))
}

func TestTerminalSaysWhatAQuietRunWaitsFor(t *testing.T) {
	const (
		started  = "0 running on all 13 nodes: a,f-[01-12]\n"
		withHint = "3 waiting for f-[01-10] and 2 more (…-live…)\n25 waiting for f-01\n"
		waiting  = "10 waiting for f-[01-10] and 2 more\n25 waiting for f-01\n"
	)
	tests := []struct {
		name       string
		format     string
		live       bool
		piped      bool
		slowOutput string // what the slowest node prints each second
		want       string
	}{
		{name: "text", format: "text", want: started + withHint},
		{name: "live", format: "text", live: true, want: started + waiting},
		{name: "group", format: "group", want: started + waiting},
		{
			name:       "output that is not shown yet",
			format:     "group",
			slowOutput: "here\n",
			want:       started + waiting,
		},
		{name: "output that is shown", format: "text", slowOutput: "here\n", want: started},
		{name: "json", format: "json", want: started},
		{name: "pipe", format: "text", piped: true, want: ""},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := []exectest.Option{
					fixture.AnsweringNode("a", "", 0),
					sleepingNode("f-01", 60, test.slowOutput),
				}
				for i := 2; i <= 12; i++ {
					nodes = append(nodes, sleepingNode(fmt.Sprintf("f-%02d", i), 15, ""))
				}
				log := &timedLog{start: time.Now()}
				p := program{cluster: fixture.NewCluster(t, nodes...), stderr: log,
					stderrIsTerminal: !test.piped}

				live := fmt.Sprintf("-live=%t", test.live)
				if status := p.run(t, "-format="+test.format, live, "true").status; status != 0 {
					t.Errorf("status %d, want 0", status)
				}
				fixture.CheckMatches(t, "stderr", log.text.String(), test.want)
			})
		})
	}
}

func TestLiveIsNotSuggestedForTheCommandOfAnEarlierCall(t *testing.T) {
	withFleet(t, func(t *testing.T, p program) {
		interrupted := p
		interrupted.timeout = time.Second
		interrupted.run(t, "-id=x", "-node=slow", "x")

		stderr := p.onTerminal().run(t, "-id=x", "-node=slow", "x").stderr
		fixture.CheckContains(t, "stderr", stderr, "waiting for slow\n")
		fixture.CheckOmits(t, "stderr", stderr, "-live")
	}, sleepingNode("slow", 30, ""))
}

func TestTerminalFoldsErrorsAndCountsOutcomes(t *testing.T) {
	calls := []call{
		{
			name:   "mixed outcomes",
			flags:  "-node=web-1|fails|down",
			status: 2,
			stdout: "    web-1: up\n1 ok, 1 failed: fails (exit 7), 2 down: down-[1-2], in 1.… s\n",
			stderr: "running …\n==> down-[1-2]: down; -without-down …\n" + failsText,
		},
		{
			name:   "no advice to skip a name, which may be mistyped",
			flags:  "-nodes=web-1,typo",
			status: 3,
			stdout: anyText,
			stderr: "running …\n==> typo: down (…)\n",
		},
		{
			name:   "all time out",
			flags:  "-node=hangs -command-timeout=1s",
			status: 2,
			stdout: "0 ok, 2 failed: hangs-[1-2] (timed out), in … s\n",
			stderr: "running …\n==> hangs-[1-2]: finished with exit code 124 (timed out after 1s)\n",
		},
		{
			name:   "the reason for a halt remains",
			flags:  "-node=fails|web -concurrency=1 -max-failures=1",
			status: 2,
			stdout: "0 ok, 1 failed: fails (exit 7), 2 skipped: web-[1-2], in … s\n",
			stderr: noWaitOrBatches + "selected …\n" + failsText + "consulexec: halted …\n",
		},
	}
	withFleet(t, func(t *testing.T, p program) { p.onTerminal().check(t, calls...) },
		fixture.HangingNode("hangs-1"), fixture.HangingNode("hangs-2"))
}

func TestTerminalAnnouncesEachBatch(t *testing.T) {
	withFleet(t, func(t *testing.T, p program) {
		p.onTerminal().check(t, call{
			name:   "canary first",
			flags:  "-nodes=cuts,web-[1-2] -batches=1,2",
			stdout: anyText,
			stderr: noWait + "selected …\nbatch 1 of 2: cuts\nbatch 2 of 2: web-[1-2]\n",
		})
	})
}
