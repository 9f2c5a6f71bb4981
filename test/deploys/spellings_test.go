package deploys

import (
	"errors"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// This file tests a service that is registered as both "web" and "WEB".

const otherSpelling = "WEB"

// deployRespelled is deploy with the other spelling of the service.
func (c *caller) deployRespelled(release string, more ...consulexec.Option) *call {
	opts := with(waitsForHealth, consulexec.WithService(otherSpelling))
	return c.start("deploy-"+release, release, with(opts, more...)...)
}

// checkIsToldToName checks that the call is refused, with the advice to name this deploy group.
func (c *call) checkIsToldToName(group string) {
	c.t.Helper()
	c.mustFail().checkErrorSays(`give WithDeployGroup("` + group + `") to all deploys`)

	var refusal *consulexec.OptionError
	if err := c.wait().Err(); !errors.As(err, &refusal) || refusal.Option != "WithService" {
		c.t.Errorf("got the error %v, want an OptionError for WithService", err)
	}
}

func TestSecondSpellingGetsNoGroupOfItsOwn(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.SetServices("n3", exectest.WithService(otherSpelling))
		f.deploy("v1").mustSucceed()

		f.newCaller().deployRespelled("v2").mustBeRefused().checkIsToldToName(service)
		f.checkReleases("v1 v1 v1")
		f.checkSupersededBy("deploy-v1", "")

		f.newCaller().deployRespelled("v2", inGroupOfService).mustSucceed()
		f.checkSupersededBy("deploy-v1", "deploy-v2")
		f.deploy("v3").mustSucceed()
		f.checkReleases("v3 v3 v3")
	})
}

func TestOnlyOneOfTwoSpellingsCreatesItsGroup(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.SetServices("n3", exectest.WithService(otherSpelling))
		late := f.newCaller()
		late.before(replacesGroup, func() { f.deploy("v1").mustBeAccepted() })

		late.deployRespelled("v2").checkIsToldToName(service)

		f.deploy("v1").mustSucceed()
		f.checkReleases("v1 v1 v1")
	})
}

func TestRunsOfTwoStoredSpellingsCanFinishAndBeRolledBack(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.cancelDeployAt("n1", "v1")
		f.SetServices("n3", exectest.WithService(otherSpelling))
		f.start("other", "other", consulexec.WithNodes("n3"), consulexec.WithDeployGroup(otherSpelling)).
			mustSucceed()

		f.deploy("v2").checkIsToldToName(otherSpelling)
		f.newCaller().deployRespelled("v2").checkIsToldToName(otherSpelling)

		f.deploy("v1").mustSucceed()
		f.checkReleases("v1 v1 v1")
		f.rollBack("v1").mustSucceed()
		f.checkReleases("v0 v0 v0")
	})
}

func TestSuspectGoesFirstUnderAnotherSpelling(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(_ *testing.T, f *fleet) {
		f.SetServices("n3", exectest.WithService(otherSpelling))
		f.on("v1", failsDeregistered, "n2")
		f.deploy("v1", oneByOne).mustFail(consulexec.ErrHalted)

		f.on("v2", registers(service), "n2")
		retry := f.newCaller().deployRespelled("v2", inGroupOfService, oneByOne)
		retry.mustSucceed().checkBatches("n2 | n1 | n3")
	})
}
