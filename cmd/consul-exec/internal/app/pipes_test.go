package app

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
)

func TestLogOfARolloutEndsWithItsOutcome(t *testing.T) {
	const last = "……\n2 ok, 1 failed: web-3 (unhealthy), in … s; consul-exec exits with 2\n"

	withWebService(t, func(t *testing.T, p program) {
		p.isMerged = true
		for _, flag := range []string{"", "-id=a", "-lines", "-verbose", "-format=group", "-format=diff"} {
			p.check(t, call{flags: oneByOne + flag, status: 2, stdout: last})
			p.cluster.SetHealth("web-3", "web", api.HealthPassing)
		}

		p.isMerged = false
		p.stdoutIsTerminal = true
		p.check(t, call{name: "2>log", flags: oneByOne, status: 2, stdout: anyText, stderr: last})
	}, "web-3")
}

func TestLogOfAFailedCallDoesNotEndAsASuccess(t *testing.T) {
	withFleet(t, func(t *testing.T, p program) {
		p.isMerged = true
		p.check(t,
			call{flags: "-nodes=fails", status: 2, stdout: "……" + oneCompleted + "consulexec: … failed: …\n"},
			call{
				flags:  "-nodes=web-1 -batches=1 -failed-file=/nowhere/at/all",
				status: 1,
				stdout: "……\n1 ok, in … s; consul-exec exits with 1\n",
			},
		)
	})
}

func TestLinesLeavesStandardOutputToTheNodes(t *testing.T) {
	const (
		flags = "-lines -nodes=web-1,mute "
		line  = "web-1: up\n"
	)
	withFleet(t, func(t *testing.T, p program) {
		p.check(t,
			call{flags: flags, stdout: line},
			call{flags: flags + "-id=a", stdout: line},
			call{flags: flags + "-id=a", stdout: line, stderr: "replayed: …\n"},
			call{flags: flags + "-batches=1", stdout: line, stderr: anyText + goodEnd},
			call{flags: flags + "-verbose", stdout: line, stderr: "Created ……exit code 0\nCompleted in …\n"},
			call{flags: flags + "-node=nothing", status: 1, stderr: "consulexec: …\n"},
			call{
				flags:  "-lines -nodes=dies,fails",
				status: 2,
				stdout: "dies: half\n",
				stderr: "==> fails: finished with exit code 7\n==> dies: lost (…)\nconsulexec: …\n",
			},
		)
		p.checkView(t, flags+"-output-of=a", outcome{stdout: line})
		p.onTerminal().check(t, call{
			flags:  flags + "-id=a",
			stdout: line,
			stderr: "replayed: …\n==> web-1: its output is old, …\n" + goodEnd,
		})
	}, fixture.AnsweringNode("mute", "", 0))
}

func TestCronSendsNoMailAboutASilentSuccess(t *testing.T) {
	variants := []string{
		"", "-lines", "-live", "-format=group", "-format=diff", "-concurrency=1", "-batches=1",
		"-batches=1 -service-name=web -min-healthy-time=6s", "-max-nodes=1 -nodes=down-1,off",
		"-max-nodes=1 -format=group", "-without-down -nodes=down-1 -failed-file=" + fixture.TempFile(t, ""),
	}
	mute := exectest.Run(exectest.Answer("", 0))
	web := exectest.WithService("web")

	withFleet(t, func(t *testing.T, p program) {
		for i, variant := range variants {
			flags := fmt.Sprintf("-only-new -id=%d %s -nodes=mute-[1-2]", i, variant)
			p.check(t, call{name: "first", flags: flags}, call{name: "repeated", flags: flags})
		}

		const flags = "-only-new -nodes=mute-1 "
		p.check(t,
			call{flags: flags + "-id=a -nodes=web-1", stdout: anyText + web1Text + twoCompleted},
			call{flags: flags + "-id=b -nodes=fails", status: 2, stdout: anyText, stderr: "…fails…\n"},
			call{flags: flags + "-id=c -nodes=off", status: 3, stdout: anyText, stderr: "==> off: ……"},
			call{flags: flags + "-id=d -verbose", stdout: anyText + oneCompleted + anyText},
			call{flags: flags + "-id=d -failed-file=/no/where", status: 1, stderr: "-failed-file: …\n"},
		)
		p.onTerminal().check(t, call{flags: flags + "-id=e", stdout: goodEnd, stderr: "running on …\n"})

		p.stderrIsTerminal = true
		p.check(t, call{flags: flags + "-id=f", stderr: "running on …\n"})
	}, exectest.Node("mute-1", mute, web), exectest.Node("mute-2", mute, web))
}

func TestRawNeverJoinsTheOutputOfTwoNodes(t *testing.T) {
	const (
		flags   = "-id=a -format=raw -max-nodes=1 -concurrency=1 -service-name=web "
		refusal = "-format=raw prints the output of one node, and 2 have started the command: web-[1-2]; …\n"
	)
	withFleet(t, func(t *testing.T, p program) {
		var other sync.WaitGroup
		other.Go(func() { p.run(t, "-id=a", "-nodes=web-2,web-1", "-concurrency=1", "x") })
		time.Sleep(time.Second)
		both := flags + "-nodes=web-[1-2] "
		p.check(t, call{name: "waiting", flags: both, status: 255, stdout: "up\n", stderr: "……" + refusal})
		other.Wait()

		numEarlier := len(p.cluster.Requests())
		p.check(t,
			call{flags: flags, status: 255, stderr: refusal},
			call{flags: flags + "-nodes=web-[1-2]", status: 255, stderr: refusal},
			call{flags: flags + "-node=web-1", status: 255, stderr: refusal},
			call{flags: flags + "-dry-run", status: 255, stderr: refusal},
		)
		fixture.CheckOnlyReads(t, p.cluster.Requests()[numEarlier:])

		p.check(t,
			call{flags: flags + "-nodes=web-1", stdout: "up\n", stderr: "replayed: web-1 …\n"},
			call{flags: flags + "-nodes=web-1,cuts", stdout: "up\n", stderr: "replayed: web-1 …\n"},
			call{flags: both + "-exclude=web-1", stdout: "up\n", stderr: "replayed: web-2 …\n"},
		)
	})
}

func TestRawCallWithoutConsulStillAccountsForItsFailedFile(t *testing.T) {
	withFleet(t, func(t *testing.T, p program) {
		p.cluster.Fault(exectest.Fault{Do: exectest.Hang})

		got := p.runWithFailedFile(t, unchanged, "-id=a", "-format=raw", "-max-nodes=1", "-node=web")
		fixture.CheckContains(t, "stderr", got.stderr, "-failed-file was not written")
	})
}
