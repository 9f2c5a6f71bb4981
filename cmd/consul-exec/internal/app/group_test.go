package app

import (
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

const deployAnew = ": deploy the release that you want under a new ID"

func TestOldJobFailsAndSaysWhatHasSupersededIt(t *testing.T) {
	withWebService(t, func(t *testing.T, p program) {
		p.mustEndWith(t, statusOK, healthRollout+"-id=a x")
		p.check(t,
			call{flags: healthRollout + "-id=b -dry-run", stdout: "would supersede: a\nbatch 1 ……"},
			call{flags: healthRollout + "-id=b -dry-run -format=json", stdout: `…"supersedes":["a"]……`},
		)
		p.mustEndWith(t, statusOK, healthRollout+"-id=a x")
		p.mustEndWith(t, statusOK, healthRollout+"-id=b x")

		for _, flags := range []string{"-id=a x", "-id=undo -rollback-of=a x"} {
			got := p.mustEndWith(t, statusError, healthRollout+flags)
			fixture.CheckContains(t, "stderr", got.stderr, `superseded by "b"`, deployAnew)

			got = p.mustEndWith(t, statusError, healthRollout+"-format=json "+flags)
			fixture.CheckContains(t, "stdout", got.stdout, `"superseded"]`)
		}
		p.checkExecutions(t, "web-1", 2)

		p.checkView(t, "-status=a", outcome{stdout: "……state:       succeeded\n……superseded:  by b\n……"})
		p.checkView(t, "-status=a -format=json", outcome{stdout: `…"superseded_by":"b"……`})
		p.checkView(t, "-list-runs", outcome{stdout: "STARTED …\n…  b  …\n…  a  …(superseded by b)\n"})
	})
}

func TestRepeatedJobRepeatsItsRollback(t *testing.T) {
	withWebService(t, func(t *testing.T, p program) {
		for _, attempt := range []string{"undo-1", "undo-2"} {
			p.mustEndWith(t, statusCommandFailed, healthRollout+"-id=a x")

			time.AfterFunc(4*time.Second, func() { p.cluster.SetHealth("web-1", "web", api.HealthPassing) })
			p.mustEndWith(t, statusOK, healthRollout+"-id="+attempt+" -rollback-of=a undo")
		}

		p.checkExecutions(t, "web-1", 3)
		p.checkExecutions(t, "web-2", 0)
	}, "web-1")
}

func TestRollbackIsIncompleteWithoutANodeThatItsDeployMissed(t *testing.T) {
	const rollback = healthRollout + "-id=undo -rollback-of=b "

	withWebService(t, func(t *testing.T, p program) {
		p.mustEndWith(t, statusCommandFailed, healthRollout+"-id=a -nodes=web-2 x")
		p.cluster.Leave("web-2")
		p.mustEndWith(t, statusOK, healthRollout+"-id=b x")

		p.mustEndWith(t, statusIncomplete, rollback+"-dry-run undo")
		got := p.mustEndWith(t, statusIncomplete, rollback+"undo")
		fixture.CheckContains(t, "stderr", got.stderr, "web-2", "has left the catalog")
		p.checkExecutions(t, "web-3", 2)
		p.mustEndWith(t, statusIncomplete, "-status=undo")

		got = p.mustEndWith(t, statusOK, rollback+"-exclude=web-2 undo")
		fixture.CheckContains(t, "stderr", got.stderr, "warning: this call leaves out web-2")
		p.mustEndWith(t, statusOK, "-status=undo")
	}, "web-2")
}

func TestStoppedJobRepeatsOnlyARollbackThatHasBegun(t *testing.T) {
	withWebService(t, func(t *testing.T, p program) {
		p.mustEndWith(t, statusCommandFailed, healthRollout+"-id=a x")
		p.mustEndWith(t, statusOK, "-stop=a")
		p.mustEndWith(t, statusError, healthRollout+"-id=a x")

		p.mustEndWith(t, statusCommandFailed, healthRollout+"-id=undo -rollback-of=a undo")
		p.mustEndWith(t, statusCommandFailed, healthRollout+"-id=a x")
		p.checkExecutions(t, "web-1", 2)
	}, "web-1")
}

func TestLiveCallerKeepsTheNextDeployOut(t *testing.T) {
	const flags = "-deploy-group=shop -nodes=hangs "

	withFleet(t, func(t *testing.T, p program) {
		first := p
		first.timeout = 5 * time.Minute
		var caller sync.WaitGroup
		caller.Go(func() { first.run(t, "-deploy-group=shop", "-nodes=hangs", "-id=a", "x") })
		time.Sleep(time.Second)

		p.check(t,
			call{
				flags:  flags + "-id=b",
				status: statusError,
				stderr: "warning: run \"a\" is at work, … up to 45s …\n" +
					"… -deploy-group=shop … -stop=a (… a separate group)\n",
			},
			call{
				flags:  flags + "-id=b -format=json",
				status: statusError,
				stdout: `……"error_is":["busy"]…"busy":{"id":"a"},"seconds"……`,
				stderr: anyText,
			},
		)
		caller.Wait()

		// Now only the command is left, and this call is interrupted while it waits for that.
		first.check(t, call{
			flags:  flags + "-id=b",
			status: statusError,
			stderr: "warning: waiting for the command of run \"a\" to end on hangs ……nothing for -stop ……",
		})
		p.checkView(t, "-status=a", outcome{status: statusIncomplete, stdout: "……interrupted ……"})
		p.checkExecutions(t, "hangs", 1)
	}, fixture.HangingNode("hangs"))
}

func TestIDLastsForAWeekInAGroup(t *testing.T) {
	const (
		inDefaultGroup = healthRollout + "-id=a x"
		inNamedGroup   = "-deploy-group=restarts -id=b x"
		inNoGroup      = "-service-name=web -id=c x"
	)
	withWebService(t, func(t *testing.T, p program) {
		for _, line := range []string{inDefaultGroup, inNamedGroup, inNoGroup} {
			p.mustEndWith(t, statusOK, line)
		}

		time.Sleep(167 * time.Hour)
		p.mustEndWith(t, statusOK, inDefaultGroup)
		p.mustEndWith(t, statusOK, inNamedGroup)
		p.mustEndWith(t, statusError, inNoGroup)

		time.Sleep(2 * time.Hour)
		p.mustEndWith(t, statusError, inDefaultGroup)
	})
}

func TestStatusShowsAHaltAtTheFloor(t *testing.T) {
	withWebService(t, func(t *testing.T, p program) {
		time.AfterFunc(time.Second, func() { p.cluster.SetHealth("web-3", "web", api.HealthCritical) })
		p.mustEndWith(t, statusIncomplete, healthRollout+"-id=a -exclude=web-3 -min-available=2 x")

		p.checkView(t, "-status=a", outcome{status: 3, stdout: "……limit:       -min-available, ……"})
		p.checkView(t, "-status=a -format=json", outcome{status: 3, stdout: `…"at_floor":true……`})
	})
}
