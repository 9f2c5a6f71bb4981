package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/exectest"
)

func TestRunNeedsAnAddressOrTheDemo(t *testing.T) {
	t.Setenv("CONSUL_HTTP_ADDR", "")

	err := run(false, "web", "")
	if err == nil || !strings.Contains(err.Error(), "set CONSUL_HTTP_ADDR") {
		t.Errorf("got the error %v, want the advice to set CONSUL_HTTP_ADDR", err)
	}
}

func TestGateDecidesHowFarTheRestartGets(t *testing.T) {
	alwaysYes := strings.Repeat("y\n", 10)
	fails := exectest.Run(exectest.Answer("", 1))

	tests := []struct {
		name     string
		service  string
		answers  string
		numNodes int
		special  map[string]exectest.NodeOption // the other nodes succeed

		wantRestarts int
		wantErr      string
	}{
		{name: "yes", service: "web", answers: alwaysYes, numNodes: 3, wantRestarts: 3, wantErr: "<nil>"},
		{
			name:         "no after the canary",
			service:      "web",
			answers:      "y\nn\n",
			numNodes:     3,
			wantRestarts: 1,
			wantErr:      "consulexec: WithGate: you did not say y; 2 of 3 nodes skipped",
		},
		{
			name:     "no input",
			service:  "web",
			numNodes: 3,
			wantErr:  "consulexec: WithGate: you did not say y; 3 of 3 nodes skipped",
		},
		{
			name:         "one of two restarts fails",
			service:      "web",
			answers:      alwaysYes,
			numNodes:     3,
			special:      map[string]exectest.NodeOption{"n02": fails},
			wantRestarts: 2,
			wantErr:      "WithGate: more than 5% failed; 1 of 3 nodes failed: n02: exit status 1",
		},
		{
			// The batches have 1, 4, 20 and 15 nodes.
			name:         "one of 25 restarts fails",
			service:      "web",
			answers:      alwaysYes,
			numNodes:     40,
			special:      map[string]exectest.NodeOption{"n10": fails},
			wantRestarts: 40,
			wantErr:      "consulexec: 1 of 40 nodes failed: n10: exit status 1",
		},
		{
			name:         "a node that is down is no failure",
			service:      "web",
			answers:      alwaysYes,
			numNodes:     3,
			special:      map[string]exectest.NodeOption{"n01": exectest.Down()},
			wantRestarts: 2,
			wantErr:      "consulexec: 1 of 3 nodes is down",
		},
		{
			name:     "unknown service",
			service:  "gone",
			answers:  alwaysYes,
			numNodes: 3,
			wantErr:  "no matching node",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			cluster, names := startCluster(t, test.numNodes, test.special)
			setStdin(t, test.answers)

			err := run(false, test.service, "")
			if !strings.Contains(fmt.Sprint(err), test.wantErr) {
				t.Errorf("got the error %v, want %s", err, test.wantErr)
			}

			restarts := 0
			for _, name := range names {
				restarts += cluster.Executions(name)
			}
			if restarts != test.wantRestarts {
				t.Errorf("%d nodes restarted the service, want %d", restarts, test.wantRestarts)
			}
		})
	}
}

// startCluster starts the nodes n01, n02 and so on, with the service "web", and points the
// default client at them. A node succeeds, unless special has an option for it.
func startCluster(
	t *testing.T, numNodes int, special map[string]exectest.NodeOption,
) (cluster *exectest.Server, names []string) {
	t.Helper()

	var nodes []exectest.Option
	for i := range numNodes {
		name := fmt.Sprintf("n%02d", i+1)
		behaviour, isSpecial := special[name]
		if !isSpecial {
			behaviour = exectest.Run(exectest.Answer("", 0))
		}
		names = append(names, name)
		nodes = append(nodes, exectest.Node(name, exectest.WithService("web"), behaviour))
	}

	cluster = exectest.NewServer(nodes...)
	t.Cleanup(cluster.Close)
	t.Setenv("CONSUL_HTTP_ADDR", cluster.URL)
	return cluster, names
}

// setStdin replaces standard input with text until the test ends.
func setStdin(t *testing.T, text string) {
	t.Helper()

	path := filepath.Join(t.TempDir(), "stdin")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}

	original := os.Stdin
	os.Stdin = file
	t.Cleanup(func() {
		os.Stdin = original
		file.Close()
	})
}
