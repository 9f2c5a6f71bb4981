package targets

import (
	"slices"
	"time"

	"github.com/consulexec/consulexec/internal/checks"
	"github.com/consulexec/consulexec/internal/explain"
)

// CheckProtection fails if the call waits for the health of a service, and the service's checks on
// a selected node would show a bad release never, or only after a much longer wait. Call
// [Found.Postpone] first, because a postponed node may start too.
//
// It is for a run that has started no node. A run that is under way must be able to finish, and a
// rollback must be able to repair a release that removed the checks. So must the next deploy, on the
// suspects of that release.
func (f Finder) CheckProtection(found Found) error {
	if found.firstPoll == nil || f.cfg.RollbackOf != "" {
		return nil
	}

	var unchecked []string
	var slowest checks.Check
	for _, name := range slices.Sorted(slices.Values(found.Selected())) {
		health := found.firstPoll.Answer.Of(name, f.cfg.InstanceIDs)
		pace := checks.PaceOf(health.Checks, f.cfg.MinHealthyTime)
		if !health.NeedsCheck(f.cfg.Service) || pace.HasQuick || f.earlier.hadCheck(name) {
			continue
		}

		if pace.IsTooSlow() {
			slowest = checks.Slower(slowest, pace.LeastSlow())
		} else {
			unchecked = append(unchecked, name)
		}
	}

	if unchecked != nil {
		return explain.RefuseUnchecked(f.cfg, unchecked)
	}
	if slowest.IsOfService() {
		return explain.RefuseSlowCheck(f.cfg, slowest)
	}
	return nil
}

// timeToShowFailure returns how long the named nodes may look healthy after a command broke them. A
// rollback is urgent, and so ignores slow checks.
func (f Finder) timeToShowFailure(found Found, names []string) time.Duration {
	minTime := f.cfg.MinHealthyTime
	if f.cfg.RollbackOf != "" {
		return minTime
	}

	longest := minTime
	for _, name := range names {
		health := found.firstPoll.Answer.Of(name, f.cfg.InstanceIDs)
		longest = max(longest, checks.PaceOf(health.Checks, minTime).HealthyTime(minTime))
	}
	return longest
}
