package targets

import (
	"slices"
	"time"

	"github.com/consulexec/consulexec/internal/checks"
	"github.com/consulexec/consulexec/internal/explain"
)

// maxAddedWait is how much a slow check may add to each wait for health. A longer wait is more
// likely to be a surprise than to be wanted, so the caller has to ask for it.
const maxAddedWait = 5 * time.Minute

// CheckProtection fails if the call waits for the health of a service, and the service's checks on
// a selected node would show a bad release never, or only after a much longer wait. Call
// [Found.Postpone] first, because a postponed node may start too.
//
// It is for a run that has started no node. A run that is under way must be able to finish, and a
// rollback must be able to repair a release that removed the checks.
func (f Finder) CheckProtection(found Found) error {
	if found.firstPoll == nil || f.cfg.RollbackOf != "" {
		return nil
	}

	var unchecked []string
	var slowest checks.Check
	for _, name := range slices.Sorted(slices.Values(found.Selected())) {
		health := found.firstPoll.Answer.Of(name, f.cfg.InstanceIDs)
		if health.LacksCheckOf(f.cfg.Service) {
			unchecked = append(unchecked, name)
		}
		slowest = checks.Slower(slowest, health.Slowest())
	}

	if unchecked != nil {
		return explain.RefuseUnchecked(f.cfg, unchecked)
	}
	if slowest.Timing().Lag() > f.cfg.MinHealthyTime+maxAddedWait {
		return explain.RefuseSlowCheck(f.cfg, slowest)
	}
	return nil
}

// timeToShowFailure returns how long the named nodes may look healthy after a command broke them.
// That is the minimum healthy time, or up to maxAddedWait more if their service has slow checks and
// the call is not a rollback.
func (f Finder) timeToShowFailure(found Found, names []string) time.Duration {
	longest := f.cfg.MinHealthyTime
	if f.cfg.RollbackOf != "" {
		return longest
	}

	for _, name := range names {
		slowest := found.firstPoll.Answer.Of(name, f.cfg.InstanceIDs).Slowest()
		longest = max(longest, slowest.Timing().Lag())
	}
	return min(longest, f.cfg.MinHealthyTime+maxAddedWait)
}
