package cost

import (
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// BenchmarkPlan compares the plan that has the most batches with one read of its nodes' health.
func BenchmarkPlan(b *testing.B) {
	const numNodes = 20_000
	srv := exectest.NewServer(fleet(numNodes)...)
	defer srv.Close()
	addChecks(srv, numNodes)

	b.Run("read", func(b *testing.B) {
		for b.Loop() {
			entries, _, err := srv.Client().Health().Service(service, "", false, nil)
			if err != nil || len(entries) != numNodes {
				b.Fatalf("got %d entries and the error %v, want %d", len(entries), err, numNodes)
			}
		}
	})

	b.Run("plan", func(b *testing.B) {
		exec, err := consulexec.New("deploy",
			consulexec.WithClient(srv.Client()),
			consulexec.WithService(service),
			consulexec.WithBatches("1"),
			consulexec.WithMinHealthyTime(waitTime),
			consulexec.WithMinAvailable("75%"),
		)
		if err != nil {
			b.Fatal(err)
		}

		for b.Loop() {
			plan, err := exec.Plan(b.Context())
			if err != nil {
				b.Fatal(err)
			}
			if len(plan.Batches) != numNodes {
				b.Fatalf("got %d batches, want %d", len(plan.Batches), numNodes)
			}
		}
	})
}
