package deploys

import (
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// This file tests that a halt at the floors of the services gives only the advice that applies.

// rolesOr begins the advice if a check is critical.
const rolesOr = `if a check shows a role, see "Roles" in docs/rolling-deploys.md; else `

// These follow the advice to deregister an instance, and to remove a machine.
const (
	replaceInstance = ", but first replace a member of a quorum or a pair, " +
		"and wait until the service runs there"
	replaceMachine = ", but first replace a member of a quorum or a pair, under another name, " +
		"and wait until the service runs there"
)

// checkAdvice checks the steps that a halt lists between its reasons and its last resort.
func (c *call) checkAdvice(steps string) {
	c.t.Helper()
	c.mustBeHeld("): " + steps + "; otherwise accept an outage")
}

func TestHaltAdvisesOnlyWhatWouldHelp(t *testing.T) {
	t.Parallel()
	const (
		repair     = "repair what is out"
		deregister = "; if an instance is gone permanently (n2), deregister it"
		remove     = `; if a machine is gone permanently (n2), remove it with ` +
			`"consul force-leave -prune NODE" through an agent in its datacenter`
	)
	withoutSecond := consulexec.WithoutNodes("n2")
	dies := change(func(f *fleet, node string) { f.after(minHealthyTime/2, func() { f.KillAgent(node) }) })

	runOnLayout(t, "a critical instance", "db db!", func(_ *testing.T, f *fleet) {
		f.patch("patch").checkAdvice(rolesOr + repair + deregister + replaceInstance)

		f.SetServices("n2")
		f.patch("patch").mustSucceed()
	})
	runOnLayout(t, "a critical node", "db db", func(_ *testing.T, f *fleet) {
		f.SetHealth("n2", "", api.HealthCritical)

		f.patch("patch", withoutSecond).checkAdvice(rolesOr + repair)
	})
	runOnLayout(t, "a dead machine", "db db", func(_ *testing.T, f *fleet) {
		f.KillAgent("n2")
		f.patch("patch", withoutDown).checkAdvice(repair + remove + replaceMachine)

		f.Leave("n2")
		f.patch("patch", withoutDown).mustSucceed()
	})
	runOnLayout(t, "both", "db db db! db", func(_ *testing.T, f *fleet) {
		f.KillAgent("n2")

		f.patch("patch", named("n1")).mustBeHeld("(n3), deregister it" + remove + replaceMachine + ";")
	})
	runOnLayout(t, "a machine that died in the undone run", "db db", func(_ *testing.T, f *fleet) {
		f.on("v1", dies.script(), "n2")
		f.patch("patch").mustFail()

		f.undoPatch("undo").checkAdvice(repair)
	})
	runOnLayout(t, "an instance that died under this ID", "db db", func(_ *testing.T, f *fleet) {
		f.on("v1", killsDB.script(), "n2")
		f.patch("patch", named("n2 n1")).mustFail(consulexec.ErrHalted)

		f.patch("patch", named("n2 n1"), withoutSecond).checkAdvice(rolesOr + repair)
	})
	runOnLayout(t, "a failed node that serves", "db db", func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n1")

		held := f.patch("patch", consulexec.WithMaxFailures(2))

		held.checkAdvice(repair + "; if a failed node still serves, add it to WithoutNodes")
	})
	runOnLayout(t, "a failed node that has left", "db db", func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n1")
		f.patch("patch").mustFail(consulexec.ErrHalted)
		f.Leave("n1")

		held := f.patch("patch", consulexec.WithMaxFailures(2))

		held.checkAdvice("get n1 back, or in a quorum, replace what has left")
	})
	runOnLayout(t, "a later node that is held too", "db,mq! db!,mq", func(_ *testing.T, f *fleet) {
		f.patch("patch", named("n1 n2")).mustBeHeld("(critical on n1): " + rolesOr + repair)
	})
	t.Run("a missing server", func(t *testing.T) {
		servers := nodeOptions{"n1": exectest.ConsulServer(), "n2": exectest.ConsulServer()}
		withCustomFleet(t, 2, servers, func(_ *testing.T, f *fleet) {
			f.provide("- -")

			f.patch("patch").checkAdvice("restore or add a server")
		})
	})
}

func TestAdviceTakesHeldNodesOneAtATime(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "", "zk,etcd zk,etcd zk!,etcd", func(_ *testing.T, f *fleet) {
		const advice = `take just the held nodes with WithNodes("n1", "n2"), ` +
			`WithBatches("1") in place of the run's sizes, and WithMinAvailable("0")`
		f.patch("patch", inPairs).mustBeHeld(advice)

		f.patch("patch", named("n1 n2"), oneByOne, liftsFloors).mustSucceed().checkBatches("n1 | n2")
	})
}

func TestHaltOffersOnlyNodesWhoseServicesItNames(t *testing.T) {
	t.Parallel()
	const offer = "take just the held nodes with WithNodes"
	runOnLayout(t, "many nodes", "a b c d e a,f b a!,b!,c!,d!,e!,f!", func(_ *testing.T, f *fleet) {
		held := f.patch("patch", consulexec.WithoutNodes("n8"))

		held.mustBeHeld("service e can't", "; and 1 more: ", offer+`("n1", "n2", "n3", "n4", "n5"),`)
	})
	runOnLayout(t, "many on the first", "a,b,c,d,e,f g a!,b!,c!,d!,e!,f!,g!", func(_ *testing.T, f *fleet) {
		held := f.patch("patch", consulexec.WithoutNodes("n3"))

		held.mustBeHeld("service a can't", "service f can't", "; and 1 more: ", offer+`("n1"),`)
	})
}
