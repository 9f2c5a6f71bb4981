package checks

import (
	"slices"
	"time"
)

// maxAddedWait is how much a check may add to each wait for health. A longer wait is more likely to
// be a surprise than to be wanted, so the caller has to ask for it.
const maxAddedWait = 5 * time.Minute

// IsQuick reports whether a check with this [Timing.Lag] is quick enough to wait for, given the minimum
// healthy time. A check whose interval is not known counts as quick.
func IsQuick(lag, minTime time.Duration) bool {
	return lag <= minTime+maxAddedWait
}

// A Pace says how soon the checks of the services on a node show a failure. The zero value describes
// a node without checks.
type Pace struct {
	HasQuick bool
	Slowest  Check   // the slowest of the quick checks, or the zero value if no interval is known
	TooSlow  []Check // the checks that are not quick

	// LeastLag is how long the quickest of the quick checks may take, or 0 if that is not known.
	LeastLag time.Duration

	// IsUntimed is true if there are quick checks, and all of them are TTL or alias checks.
	IsUntimed bool
}

// PaceOf returns the pace of a node with these checks, given the minimum healthy time. It ignores the
// node's own checks.
func PaceOf(all []Check, minTime time.Duration) Pace {
	var pace Pace
	for _, check := range all {
		if !check.watchesService() {
			continue
		}
		lag := check.Timing().Lag()
		if !IsQuick(lag, minTime) {
			pace.TooSlow = append(pace.TooSlow, check)
			continue
		}

		if !pace.HasQuick || lag < pace.LeastLag {
			pace.LeastLag = lag
		}
		pace.IsUntimed = check.isUntimed() && (pace.IsUntimed || !pace.HasQuick)
		pace.HasQuick = true
		pace.Slowest = Slower(pace.Slowest, check)
	}
	return pace
}

// IsTooSlow reports whether the node has checks, but no quick one.
func (p Pace) IsTooSlow() bool {
	return !p.HasQuick && len(p.TooSlow) > 0
}

// LeastSlow returns the check in TooSlow that shows a failure soonest. There must be one.
func (p Pace) LeastSlow() Check {
	return slices.MinFunc(p.TooSlow, compareLags)
}

// HealthyTime returns how long the node has to stay healthy, which is also how long it may look
// healthy after a command broke it.
func (p Pace) HealthyTime(minTime time.Duration) time.Duration {
	if p.IsTooSlow() {
		return minTime + maxAddedWait
	}
	return max(minTime, p.Slowest.Timing().Lag())
}
