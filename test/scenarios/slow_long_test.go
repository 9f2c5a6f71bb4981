//go:build long

package scenarios

import (
	"time"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// The long tests have the complete matrix of slowdowns, except with the race detector.
func init() {
	if testenv.HasRaceDetector() {
		return
	}

	// 5 s is left out. It ties with the timeout of a renewal, so its outcome varies.
	milliseconds := []int{300, 850, 1300, 1700, 2200, 3000, 4500, 6000, 8000, 9700}

	slowdowns = nil
	for _, ms := range milliseconds {
		for _, scope := range []slowScope{slowRequests, slowWrites, slowAnswers} {
			for _, onset := range []onset{beforeRun, atStart, afterItsWork} {
				s := slowdown{latency: time.Duration(ms) * time.Millisecond, scope: scope, onset: onset}
				slowdowns = append(slowdowns, s)
			}
		}
	}
}
