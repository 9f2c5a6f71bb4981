package scenarios

import (
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// runnerDeaths has the ways in which a node loses all processes of a run, and then comes back.
var runnerDeaths = map[string]change{
	"a restart of the unit":  inTurn((*cluster).KillControlGroup, agentStarts),
	"a reboot":               (*cluster).Reboot,
	"a reboot without state": (*cluster).RebootWithoutState,
}

func TestNodeWhoseRunnerHasDiedCanBeRolledBack(t *testing.T) {
	t.Parallel()
	nodes := fleet(succeeds, sleeps(5*time.Minute), succeeds)
	deploy := options{withID, onFleet, batchesOfOne}

	histories := map[string]func(c *cluster, die func()){
		"during the call": func(c *cluster, die func()) {
			time.AfterFunc(10*time.Second, die)
			c.runUnchecked(deploy...)
		},
		"after a cancelled call": func(c *cluster, die func()) {
			c.runWithTimeout(10*time.Second, deploy...)
			die()
		},
		"long ago": func(c *cluster, die func()) {
			time.AfterFunc(10*time.Second, die)
			c.runUnchecked(deploy...)
			time.Sleep(20 * time.Hour)
		},
		"after the node was lost": func(c *cluster, die func()) {
			time.AfterFunc(10*time.Second, func() { c.KillAgent("n02") })
			c.runUnchecked(deploy...)
			_, err := c.stop()
			checkErrorText(c.t, err, "n02")
			die()
		},
	}
	for how, die := range runnerDeaths {
		for when, history := range histories {
			t.Run(how+" "+when, func(t *testing.T) {
				withCluster(t, nodes, func(t *testing.T, c *cluster) {
					history(c, func() { die(c, "n02") })

					stopRelease(c)
					stopRelease(c)
					result, err := c.runUnchecked(withUndoID, rollbackOfRun, batchesOfOne)

					checkNoError(t, err)
					checkStates(t, result, "n01: exit 0, n02: exit 0")
					c.checkTimesRun(2, "n02")
				})
			})
		}
	}
}

func TestSurvivorsHoldUpARollbackUntilTheyDieWithTheirRunner(t *testing.T) {
	t.Parallel()
	nodes := withAgents(fleet(runsForever), exectest.Unkillable(), 1)
	timeouts := map[string]time.Duration{"a timeout": time.Second, "a kill": time.Hour}

	for how, die := range runnerDeaths {
		for cause, timeout := range timeouts {
			t.Run(how+" after "+cause, func(t *testing.T) {
				withCluster(t, nodes, func(t *testing.T, c *cluster) {
					limit := consulexec.WithCommandTimeout(timeout)
					c.runWithTimeout(10*time.Second, withID, onFleet, limit)

					result, err := c.stop()
					checkErrorIs(t, err, consulexec.ErrSurvivors)
					for _, decoded := range encodings(t, result) {
						checkErrorIs(t, decoded.Err(), consulexec.ErrSurvivors)
					}
					_, err = c.runUnchecked(withUndoID, rollbackOfRun, limit)
					checkErrorText(t, err, "may still be running")

					die(c, "n01")

					stopRelease(c)
					c.checkTimesRun(1, "n01")
					c.runUnchecked(withUndoID, rollbackOfRun, consulexec.WithCommandTimeout(time.Second))
					c.checkTimesRun(2, "n01")
				})
			})
		}
	}
}

func TestKillThatFindsADeadRunnerReportsMissingOutput(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(chatters), func(t *testing.T, c *cluster) {
		time.AfterFunc(9*time.Second, func() { c.Reboot("n01") })

		result, _ := c.runWithTimeout(10*time.Second, onFleet, consulexec.WithKillOnCancel())

		checkStates(t, result, "n01: killed")
		n := result.Nodes[0]
		if printed := c.history["n01"].snapshot().output; len(n.Output) >= len(printed) || !n.OutputMissing {
			t.Errorf("got %d of %d bytes and OutputMissing %v, want fewer and true",
				len(n.Output), len(printed), n.OutputMissing)
		}
	})
}
