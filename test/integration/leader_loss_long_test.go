//go:build long

package integration

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// The test kills or pauses the leader while the event spreads and the
// nodes acknowledge the job. Whatever becomes of each ack, no node runs the command twice,
// and no node runs it whose ack the result does not have.
func TestNoNodeStartsTwiceWhenTheLeaderIsLost(t *testing.T) {
	needsConsul(t)
	cluster := startCluster(t, devcluster.Config{
		Nodes:         devcluster.Nodes(3, 6),
		Open:          true,
		FastElections: true, // or the leader could be back before the others have missed it
	})

	restart := func(node string) error { return cluster.Restart(node) }
	losses := []leaderLoss{
		{name: "killed at once", stop: cluster.Kill, restore: restart},
		{name: "killed after 300ms", delay: 300 * time.Millisecond, stop: cluster.Kill, restore: restart},
		{name: "paused at once", stop: cluster.Pause, restore: cluster.Resume},
	}
	for _, loss := range losses {
		t.Run(loss.name, func(t *testing.T) { loss.run(t, cluster) })
	}
}

// A leaderLoss takes the leader away for three seconds.
type leaderLoss struct {
	name    string
	delay   time.Duration // after the event has gone out
	stop    func(node string) error
	restore func(node string) error
}

// run makes a run during which the leader is lost, and checks its result.
func (l leaderLoss) run(t *testing.T, cluster *devcluster.Cluster) {
	leader := currentLeader(t, cluster)
	var outage sync.WaitGroup
	rec := testutil.NewRecorder(t, cluster.Client(cluster.Nodes()[8]))
	rec.Hook = func(call string) {
		if call == "submit" {
			outage.Go(func() { l.inject(t, leader) })
		}
	}
	command := newCountingCommand(t, 50)

	result, err := rec.Run(t.Context(), command.text)
	outage.Wait()

	t.Logf("states %s, error %v", testutil.States(result), err)
	if !slices.Contains(rec.Calls, "submit") {
		t.Errorf("the run ended with %v before its event, want it to meet the loss of the leader", err)
	}
	acked := 0
	for _, n := range result.Nodes {
		if !n.Acked.IsZero() {
			acked++
		}
	}
	command.checkTruthful(t, result, acked)
}

// inject stops the leader after the delay, and returns when it is back.
func (l leaderLoss) inject(t *testing.T, leader string) {
	time.Sleep(l.delay)
	if err := l.stop(leader); err != nil {
		t.Error(err)
	}

	time.Sleep(3 * time.Second)
	if err := l.restore(leader); err != nil {
		t.Error(err)
	}
}
