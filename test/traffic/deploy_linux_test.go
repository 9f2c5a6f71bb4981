//go:build long

package traffic

import (
	"flag"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

var guideTimes = flag.Bool("guide-times", false,
	"keep the guide's times, and give each case a cluster with six web nodes")

func TestMain(m *testing.M) {
	// Debian installs HAProxy there, and only root has it in the PATH.
	os.Setenv("PATH", os.Getenv("PATH")+":/usr/sbin")
	os.Exit(testutil.Main(m))
}

func TestGuidesDeployDropsNoRequest(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.RequireProgram(t, "curl")
	testenv.RequireProgram(t, "haproxy")
	bin := installPrograms(t)

	var shared *cluster
	if !*guideTimes {
		shared = startCluster(t, bin, 4)
	}

	tests := []struct {
		name     string
		run      func(*trial)
		wantLoss bool
	}{
		{name: "good release", run: deployGoodRelease},
		{name: "dead canary", run: func(tr *trial) { deployBadRelease(tr, neverStarts) }},
		{name: "failed restart", run: func(tr *trial) { deployBadRelease(tr, failsRestart) }},
		{name: "cancelled job", run: cancelAndDeployNext},
		{name: "control without draining", run: deployWithoutDraining, wantLoss: true},
	}
	for _, tt := range tests {
		passed := t.Run(tt.name, func(t *testing.T) {
			c := shared
			if *guideTimes {
				t.Parallel()
				c = startCluster(t, bin, 6)
			}

			tr := startTrial(t, c)
			began := time.Now()
			tt.run(tr)
			tr.load.stop()

			failures := tr.load.failures()
			t.Logf("%d of %d requests failed in %.0f s",
				len(failures), len(tr.load.since(time.Time{})), time.Since(began).Seconds())
			if hasLoss := len(failures) > 0; hasLoss != tt.wantLoss {
				t.Errorf("lost requests: %t, want %t: %q", hasLoss, tt.wantLoss, failures)
			}
		})
		if !passed {
			return // the cluster is not fit for the next case
		}
	}
}

func deployGoodRelease(tr *trial) {
	tr.startJob("v2").wait(0)
	tr.checkRelease("v2")
	tr.checkRestarts(len(tr.cluster.nodes))
}

func deployBadRelease(tr *trial, release string) {
	old := tr.cluster.lastGoodRelease(tr.t)
	tr.startJob(release).wait(1)
	tr.checkRelease(old)
	tr.checkRestarts(2) // of the canary, by the deploy and by the rollback

	canary := tr.restartsSoFar()[0]
	outage := tr.load.firstAnswer(canary.node.name, canary.at).ended.Sub(canary.at)
	tr.t.Logf("the canary served again %.0f s after its restart", outage.Seconds())
	if *guideTimes && outage >= 90*time.Second {
		tr.t.Error("want less than 90 s")
	}
}

// cancelAndDeployNext cancels a job in its second batch, and starts the next while that batch is drained.
func cancelAndDeployNext(tr *trial) {
	batchSize := len(tr.cluster.nodes) / 2

	tr.holdAfterCanary.Store(true)
	first := tr.startJob("v3")
	mustWait(tr.t, "the second batch is drained", func() bool { return int(tr.held.Load()) == batchSize })
	first.cancel()

	next := tr.startJob("v4")
	mustWait(tr.t, "the next job waits for that batch", func() bool {
		return strings.Contains(next.outputSoFar(), "waiting for the command")
	})
	tr.holdAfterCanary.Store(false)
	next.wait(0)

	tr.checkRelease("v4")
	tr.checkRestarts(1 + batchSize + len(tr.cluster.nodes))
}

func deployWithoutDraining(tr *trial) {
	tr.script = removeLines(tr.t, tr.script, "trap ", "consul maint ",
		"# until the load balancer has noticed")

	tr.startJob("v5").wait(0)
	tr.checkRelease("v5")
	tr.checkRestarts(len(tr.cluster.nodes))
}
