package integration

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/faults"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// options keeps the rows of tables short.
type options = []consulexec.Option

// longAckTimeout is for runs whose nodes all answer, but may be slow on a busy machine.
// A node that gossip has missed gets the job again after a fifth of this time.
var longAckTimeout = consulexec.WithAckTimeout(30 * time.Second)

// startCluster starts a cluster without failure detection. However busy the machine is,
// no agent declares another one failed, not even one that is dead. A test that needs
// failure detection calls devcluster.Start.
func startCluster(t *testing.T, config devcluster.Config) *devcluster.Cluster {
	t.Helper()
	const rareProbes = `gossip_lan { probe_interval = "10m" }`
	for i := range config.Nodes {
		config.Nodes[i].Config += "\n" + rareProbes + "\n"
	}
	return devcluster.Start(t, config)
}

// runRecorded runs a command with a new testutil.Recorder, and returns what its Run
// returns. Unless the options say otherwise, the run has longAckTimeout.
func runRecorded(
	t *testing.T, client *api.Client, command string, extra ...consulexec.Option,
) (*consulexec.Result, error) {
	t.Helper()
	_, result, err := testutil.Execute(t, client, command, append(options{longAckTimeout}, extra...)...)
	return result, err
}

// newClient returns a client for a test that can't use those of its cluster.
func newClient(t *testing.T, config *api.Config) *api.Client {
	t.Helper()
	client, err := api.NewClient(config)
	if err != nil {
		t.Fatal(err)
	}
	return client
}

// startProxy starts a proxy to an agent's address, and returns it with the option that
// connects a run through it. The proxy is closed when the test ends.
func startProxy(t *testing.T, address string) (*faults.Proxy, consulexec.Option) {
	t.Helper()
	proxy, err := faults.NewProxy(address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(proxy.Close)

	client := newClient(t, &api.Config{Address: proxy.Address()})
	return proxy, consulexec.WithClient(client)
}

// currentLeader returns the name of the leader. It waits for an election to finish.
func currentLeader(t *testing.T, cluster *devcluster.Cluster) string {
	t.Helper()
	leader, err := cluster.Leader("")
	if err != nil {
		t.Fatal(err)
	}
	return leader
}

// pauseAgent pauses a node's agent until resumeAgent or the end of the test.
func pauseAgent(t *testing.T, cluster *devcluster.Cluster, node string) {
	t.Helper()
	if err := cluster.Pause(node); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := cluster.Resume(node); err != nil {
			t.Error(err)
		}
	})
}

// resumeAgent resumes a paused agent, and waits until its node has run a new job. By
// then the agent has had its chance to run the jobs that were sent during the pause.
func resumeAgent(t *testing.T, cluster *devcluster.Cluster, node string) {
	t.Helper()
	if err := cluster.Resume(node); err != nil {
		t.Fatal(err)
	}
	// Without arguments, Restart only waits until all agents are ready.
	if err := cluster.Restart(); err != nil {
		t.Fatal(err)
	}

	result, _ := runRecorded(t, cluster.Client(node), "true", consulexec.WithNodes(node))
	checkStates(t, result, node+": exit 0")
	checkErrorText(t, result.Err(), "")
}

// waitUntilKeyIsDeleted waits until no key of a run's first session ends in suffix.
func waitUntilKeyIsDeleted(t *testing.T, client *api.Client, rec *testutil.Recorder, suffix string) {
	t.Helper()
	hasSuffix := func(key string) bool { return strings.HasSuffix(key, suffix) }

	waitUntil(t, "the run has deleted its key ..."+suffix, func() bool {
		keys, _, err := client.KV().Keys("_rexec/"+rec.Sessions()[0], "", nil)
		return err == nil && !slices.ContainsFunc(keys, hasSuffix)
	})
}
