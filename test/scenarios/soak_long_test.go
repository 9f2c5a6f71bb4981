//go:build long

package scenarios

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

var (
	soakTime = flag.Duration("soak", 20*time.Second, "how long TestSoak runs")
	soakSeed = flag.Uint64("seed", 0, "repeat only the run with this seed")
)

// TestSoak makes one random run after the other. A run that fails is named by its seed.
func TestSoak(t *testing.T) {
	runs := 0
	for start := time.Now(); runs == 0 || *soakSeed == 0 && time.Since(start) < *soakTime && !t.Failed(); runs++ {
		seed := *soakSeed
		if seed == 0 {
			seed = rand.Uint64()
		}
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { chaos(t, seed) })
	}
	t.Logf("%d runs", runs)
}
