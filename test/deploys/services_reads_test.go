package deploys

import (
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// This file tests whose services the polls read, in rollouts that watch all services. A poll notices that
// an instance has deregistered only if it reads the services of that node.

// A batch may hold three of nine nodes of a service, but only two of eight. The floor needs to see only
// seven of them, so it does not notice the loss of the ninth.
func TestQuotaDoesNotCountOnAnInstanceThatHasDeregistered(t *testing.T) {
	t.Parallel()
	tests := map[string]struct{ ninth, want string }{
		"nine nodes":  {ninth: "db", want: "n1 | n2 n3 n4 | n5 n6 n7 | n8 n9"},
		"eight nodes": {ninth: "-", want: "n1 | n2 n3 n9 | n4 n5 | n6 n7 | n8"},
	}
	for name, test := range tests {
		runOnLayout(t, name, strings.Repeat("db ", 9), func(_ *testing.T, f *fleet) {
			f.on("v1", becomes(test.ninth).to("n9").script(), "n1")

			f.patch("patch", consulexec.WithBatches("1", "3")).mustSucceed().checkBatches(test.want)
		})
	}
}

// Reading all nodes after each gate would take quadratic time.
func TestPollAfterAGateDoesNotReadUnrelatedNodes(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "", "db db db mq", func(t *testing.T, f *fleet) {
		var numReads atomic.Int32
		f.Fault(testutil.EditChecks(func(check *api.HealthCheck) bool {
			if check.ServiceName == "mq" {
				numReads.Add(1)
			}
			return true
		}))

		f.patch("patch", oneByOne, gate(0, nil), consulexec.WithoutNodes("n4")).mustSucceed()

		if got := numReads.Load(); got != 1 {
			t.Errorf("the run has read the services of n4 %d times, want only its first poll to do so", got)
		}
	})
}

// The floor of db relies on four nodes besides n2. If each poll only replaced those that have lost the
// service, the run would need a poll for every four nodes.
func TestRunReadsAllNodesAtOnceIfItsBatchReliedOnLostInstances(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "", "- "+strings.Repeat("db ", 60), func(_ *testing.T, f *fleet) {
		f.on("v1", leaves().toAll(strings.Join(f.names[2:], " ")).script(), "n1")

		patch := f.patch("patch", oneByOne, named("n1 n2")).mustSucceed()

		patch.checkBatches("n1 | n2")
		patch.checkTakesLessThan(4 * minHealthyTime)
	})
}
