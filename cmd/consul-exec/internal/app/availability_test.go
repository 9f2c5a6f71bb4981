package app

import (
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// oneByOne waits for health after each node of the service web.
const oneByOne = "-service-name=web -batches=1 -min-healthy-time=6s -healthy-deadline=1m "

func TestFirstLinesNameUnhealthyNodes(t *testing.T) {
	const line = "unhealthy already: web-[2-3]: " + criticalCheck + "\n"

	withWebService(t, func(t *testing.T, p program) {
		p.cluster.SetHealth("web-2", "web", api.HealthCritical)
		p.cluster.SetHealth("web-3", "web", api.HealthCritical)

		for _, format := range []string{"text", "group", "diff"} {
			p.check(t, call{
				flags:  oneByOne + "-format=" + format,
				status: 2,
				stdout: anyText,
				stderr: "selected 3 nodes: …\n" + line + "batch 1 of 3: web-2\n……",
			})
		}
		p.check(t,
			call{flags: oneByOne + "-dry-run", stdout: line + "batch 1 (1): web-2\n……"},
			call{
				flags:  oneByOne + "-dry-run -format=json",
				stdout: `…"unhealthy":[{"node":"web-2","check_id":"service:web",…},{"node":"web-3",…` + "\n",
			},
		)
	})
}

func TestNodeInMaintenanceIsNamed(t *testing.T) {
	const (
		flags   = oneByOne + "-without-down "
		opening = "selected 2 nodes: web-[2-3]\nlast, unless still in maintenance: web-1\n"
		warning = "warning: web-1 is in maintenance, so -without-down leaves it out\n"
	)
	withWebService(t, func(t *testing.T, p program) {
		p.cluster.SetHealth("web-1", "web", api.HealthMaint)

		p.check(t,
			call{flags: flags + "-dry-run", stdout: anyText, stderr: warning},
			call{flags: flags, stdout: anyText, stderr: opening + "……" + warning + "……"},
			call{flags: flags + "-id=a", stdout: anyText, stderr: opening + "……" + warning + "……"},
		)
	})
}

func TestDryRunWarnsOnce(t *testing.T) {
	const warning = longerWait

	withFleet(t, func(t *testing.T, p program) {
		p.cluster.Fault(testutil.ChecksEvery(10 * time.Second))
		for flag, stdout := range map[string]string{
			"":             "batch 1 ……",
			"-verbose":     "batch 1 ……",
			"-format=json": `…"warnings":["` + warning + `"]…` + "\n",
		} {
			flags := oneByOne + "-dry-run " + flag
			p.check(t, call{flags: flags, stdout: stdout, stderr: "warning: " + warning + "\n"})
		}
	})
}

func TestHaltAtTheFloorBeforeTheFirstBatch(t *testing.T) {
	const (
		flags = oneByOne + "-nodes=web-1 -min-available=2 "
		halt  = "consulexec: halted: 2 of 3 nodes of web healthy, and -min-available=2 keeps 2: " +
			"repair web-3…\n"
		names = `"error_is":["halted","min_available"]`
	)
	withWebService(t, func(t *testing.T, p program) {
		p.cluster.SetHealth("web-3", "web", api.HealthCritical)

		p.check(t,
			call{flags: flags, status: 3, stderr: halt + badEnd},
			call{flags: flags + "-format=raw", status: 255, stderr: halt},
			call{flags: flags + "-format=json", status: 3, stdout: "……" + names + "…\n", stderr: halt},
			call{flags: flags + "-dry-run", status: 3, stdout: "command: x\n", stderr: halt},
			call{flags: flags + "-dry-run -format=json", status: 3, stdout: "…" + names + "……", stderr: halt},
			call{
				name:   "nothing to stop",
				flags:  flags + "-id=a",
				status: 3,
				stderr: halt + continueAtFloor + badEnd,
			},
		)
		p.checkExecutions(t, "web-1", 0)

		p.cluster.SetHealth("web-3", "web", api.HealthPassing)
		p.mustEndWith(t, statusOK, flags+"-id=a x")
	})
}

func TestWaitForTheFloorNamesTheUnhealthyNode(t *testing.T) {
	withWebService(t, func(t *testing.T, p program) {
		time.AfterFunc(3*time.Second, func() { p.cluster.SetHealth("web-3", "web", api.HealthCritical) })
		time.AfterFunc(30*time.Second, func() {
			page := "……not passing: web-3: " + criticalCheck + "\ndeadline: ……"
			p.checkView(t, "-status=a", outcome{status: 4, stdout: page})
		})

		p.check(t, call{
			flags:  oneByOne + "-id=a -exclude=web-3 -min-available=2",
			status: 3,
			stdout: anyText,
			stderr: "……to stay healthy\nwaiting for web-3 to become healthy: " + criticalCheck + "\n" +
				"consulexec: halted: …\n" + continueAtFloor + retryOrRollBack + badEnd,
		})
		p.checkView(t, "-status=a", outcome{status: 3, stdout: "……halted (……-min-available=2……"})
	})
}

func TestWaitForTheFloorWithoutAnUnhealthyNode(t *testing.T) {
	fails := exectest.Node("web-0", exectest.Run(exectest.Answer("", 7)), exectest.WithService("web"))

	withFleet(t, func(t *testing.T, p program) {
		followed := make(chan struct{})
		time.AfterFunc(30*time.Second, func() {
			defer close(followed)

			const page = "……health:      no check is failing; waiting until ……"
			p.checkView(t, "-status=a", outcome{status: 4, stdout: page})
			p.checkView(t, "-follow=a", outcome{status: 2, stdout: page})
		})

		p.check(t, call{
			flags:  oneByOne + "-id=a -min-available=2 -max-failures=2",
			status: 2,
			stdout: anyText,
			stderr: "……\nwaiting for enough nodes for -min-available\nconsulexec: halted: ……",
		})
		<-followed
	}, fails)
}

func TestIneligibleNodesHaveAReasonAndAreNotRetried(t *testing.T) {
	const (
		flags       = oneByOne + "-min-available=0 "
		named       = flags + "-nodes=web-[1-3] "
		maintenance = "web-2 (is in maintenance)"
		noService   = "web-3 (does not have the service)"
	)
	withWebService(t, func(t *testing.T, p program) {
		p.cluster.SetHealth("web-2", "web", api.HealthMaint)
		p.cluster.SetServices("web-3")

		for _, flag := range []string{"-id=a", "-format=group", "-format=diff"} {
			for _, p := range []program{p, p.onTerminal()} {
				got := p.runWithFailedFile(t, "", strings.Fields(named+flag)...)
				fixture.CheckContains(t, flag, got.stdout+got.stderr, maintenance, noService)
				fixture.CheckOmits(t, flag, got.stdout+got.stderr, "-without-down")
			}
		}
		for _, line := range []string{named + "-dry-run x", "-status=a"} {
			got := p.mustEndWith(t, statusIncomplete, line)
			fixture.CheckContains(t, line, got.stdout, maintenance, noService)
			fixture.CheckOmits(t, line, got.stdout+got.stderr, "catalog")
		}

		// No other node is selected.
		p.runWithFailedFile(t, "", strings.Fields(flags+"-node=web-2")...)
		p.runWithFailedFile(t, "", strings.Fields(flags+"-nodes=web-2 -without-down")...)

		// The run is cut short, and its result lacks the two nodes.
		p.timeout = 3 * time.Second
		p.runWithFailedFile(t, "web-1\n", strings.Fields(named+"-without-down")...)
	})
}

func TestHeadingSaysThatANodeHasLostAnInstance(t *testing.T) {
	withWebService(t, func(t *testing.T, p program) {
		first := exectest.WithServiceInstance("web-a", "web")
		p.cluster.SetServices("web-1", first, exectest.WithServiceInstance("web-b", "web"))
		time.AfterFunc(3*time.Second, func() { p.cluster.SetServices("web-1", first) })

		got := p.mustEndWith(t, statusCommandFailed, oneByOne+"-format=group x")

		fixture.CheckMatches(t, "stdout", got.stdout, "……==> web-1 (1): unhealthy: …instances……")
	})
}
