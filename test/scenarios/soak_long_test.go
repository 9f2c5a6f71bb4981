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

// TestSoak runs the kinds of random tests in turn, until its time is over or one
// fails. The name of each subtest has the seed that repeats it.
func TestSoak(t *testing.T) {
	runSeed := func(seed uint64) bool {
		return t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Run("rollout", func(t *testing.T) { runRandomRollout(t, seed) })
			t.Run("large rollout", func(t *testing.T) { runRandomLargeRollout(t, seed) })
			t.Run("kill", func(t *testing.T) { runRandomKill(t, seed) })
		})
	}
	if *soakSeed != 0 {
		runSeed(*soakSeed)
		return
	}

	deadline := time.Now().Add(*soakTime)
	for runs := 1; ; runs++ {
		passed := runSeed(rand.Uint64())
		if !passed || time.Now().After(deadline) {
			t.Logf("%d runs", runs)
			return
		}
	}
}
