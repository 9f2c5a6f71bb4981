package integration

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/test/devcluster"
	"github.com/consulexec/consulexec/test/testutil"
)

// TestFleet has agents go down, leave and join, before runs and in the middle of them. Every node
// that should run the command is in the Result, with a true reason if it did not.
func TestFleet(t *testing.T) {
	needsConsul(t)
	cluster := devcluster.Start(t, devcluster.Config{Nodes: devcluster.Nodes(1, 4)})
	client := cluster.Client("server-1")
	if err := cluster.Kill("client-4"); err != nil {
		t.Fatal(err)
	}
	await(t, "word that client-4 is down", func() bool {
		checks, _, _ := client.Health().Node("client-4", nil)
		return checks.AggregatedStatus() == api.HealthCritical
	})
	const well = "client-1: exit 0, client-2: exit 0, client-3: exit 0"
	_, result, _ := testutil.Execute(t, client, "true", patient)
	checkOutcome(t, result, well+", client-4: no response, server-1: exit 0", "consulexec: 1 of 5 nodes is down")
	_, result, _ = testutil.Execute(t, client, "true", patient, consulexec.WithoutDown())
	checkOutcome(t, result, well+", server-1: exit 0", "")

	// The agent dies when the event has gone out, and Consul learns of it later.
	rec := testutil.NewRecorder(t, client)
	rec.Hook = func(call string) {
		if call == "submit" {
			if err := cluster.Kill("client-3"); err != nil {
				t.Error(err)
			}
		}
	}
	result, err := rec.Run(t.Context(), "true", consulexec.WithoutDown())
	if err != nil {
		t.Error(err)
	}
	if n, found := result.Node("client-3"); found && n.State == consulexec.StateNoResponse && !says(n.Err, "down") {
		t.Errorf("client-3: %v", n.Err)
	}

	// One agent leaves and joins again and again, while short runs go by.
	if err := cluster.Restart("client-3", "client-4"); err != nil {
		t.Fatal(err)
	}
	moving, moved := context.WithCancel(t.Context())
	go func() {
		defer moved()
		for range 2 {
			if err := errors.Join(cluster.Stop("client-4"), cluster.Restart("client-4")); err != nil {
				t.Error(err)
			}
		}
	}()
	for runs := 1; moving.Err() == nil; runs++ {
		result, err := consulexec.Run(t.Context(), "true", consulexec.WithClient(client), consulexec.WithAckTimeout(patience))
		if got := testutil.States(result); err != nil || !strings.HasPrefix(got, well) {
			t.Errorf("run %d: %s, error %v", runs, got, err)
		}
	}
}
