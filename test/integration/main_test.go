package integration

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/test/devcluster"
	"github.com/consulexec/consulexec/test/testutil"
)

// atOnce is how many tests run at once, unless the command line has -parallel. Most
// of the time, they wait for agents and commands. So they are more than there are
// processors.
var atOnce = 12

func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", fmt.Sprint(atOnce)); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	os.Exit(testutil.Main(m))
}

// needsConsul skips a test under -short. Otherwise the test runs in parallel
// with others.
func needsConsul(t *testing.T) {
	t.Helper()
	needsMachine(t)
	t.Parallel()
}

// needsMachine does so for a test that runs alone: other clusters beside it would fail by
// their clocks.
func needsMachine(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("needs a real Consul, which -short leaves out")
	}
}

// startCluster starts a cluster. However busy the machine is, its agents never take
// each other for dead, not even one that is.
func startCluster(t *testing.T, config devcluster.Config) *devcluster.Cluster {
	t.Helper()
	for i := range config.Nodes {
		config.Nodes[i].Config += "\ngossip_lan { probe_interval = \"10m\" }\n"
	}
	return devcluster.Start(t, config)
}

// patience is an ack timeout for nodes that all answer, but may be slow on a busy
// machine. A node that gossip has missed gets the job again after a fifth of it.
const patience = 30 * time.Second

var patient = consulexec.WithAckTimeout(patience)

// deadline is how long a test waits for what has to happen.
const deadline = 2 * time.Minute

// await waits until arrived returns true.
func await(t *testing.T, what string, arrived func() bool) {
	t.Helper()
	for end := time.Now().Add(deadline); !arrived(); pause(t.Context(), 50*time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("no %s after %v", what, deadline)
		}
	}
}

// happens waits until an event closes a channel.
func happens(t *testing.T, what string, event <-chan struct{}) {
	t.Helper()
	select {
	case <-event:
	case <-time.After(deadline):
		t.Fatalf("no %s after %v", what, deadline)
	}
}

// pause waits for d, or until ctx ends.
func pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// says reports whether err has the text.
func says(err error, text string) bool { return err != nil && strings.Contains(err.Error(), text) }

type options = []consulexec.Option

// checkOutcome checks the states of a run's nodes, and a part of its error. If that is
// empty, the run has no error.
func checkOutcome(t *testing.T, result *consulexec.Result, states, text string) {
	t.Helper()
	if got, err := testutil.States(result), result.Err(); got != states || says(err, text) != (text != "") {
		t.Errorf("states %s, error %v\nwant %s, error %s", got, err, states, text)
	}
}

func newClient(t *testing.T, config *api.Config) *api.Client {
	t.Helper()
	client, err := api.NewClient(config)
	if err != nil {
		t.Fatal(err)
	}
	return client
}

// A hold is a file for which commands on the nodes wait.
type hold struct{ file string }

func newHold(t *testing.T) hold { return hold{filepath.Join(t.TempDir(), "go on")} }

// wait is a command that ends after release.
func (h hold) wait() string { return "while [ ! -e '" + h.file + "' ]; do sleep 0.1; done" }

func (h hold) release(t *testing.T) {
	if err := os.WriteFile(h.file, nil, 0o600); err != nil {
		t.Error(err)
	}
}
