package engine

import (
	"context"
	"slices"
	"time"

	"github.com/consulexec/consulexec/internal/checks"
	"github.com/consulexec/consulexec/internal/explain"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/rollout"
	"github.com/consulexec/consulexec/internal/settings"
	"github.com/consulexec/consulexec/internal/targets"
)

// An advisor warns about problems that a run could miss even though it succeeds: health checks that
// would not reveal a broken release, and nodes that do not receive the command. It does not affect
// what the run does.
type advisor struct {
	cfg     *settings.Settings
	nodes   *nodes.Set
	rollout *rollout.Rollout
	warn    func(node, text string) // reporter.warn, except in Run.Plan; node may be empty

	// These fields make sure that each warning is issued only once.
	undecided            []string // see catalog.Nodes.Undecided; nil after the warning
	hasWarnedOfNoCheck   bool
	hasWarnedOfUncounted bool
	hasWarnedOfContext   bool
	hasWarnedOfTooFewUp  bool
	slowChecks           []checkKind
}

// A checkKind identifies a group of health checks that would all cause the same warning.
type checkKind struct {
	timing      checks.Timing
	isOfService bool
}

// warnOfNodesAndChecks warns about nodes that the run leaves out, and about ways in which the
// health checks could miss a broken release, judging by the last poll. It issues each warning only
// once.
func (a *advisor) warnOfNodesAndChecks() {
	a.warnOfLeftOut()
	if len(a.undecided) > 0 {
		a.warn("", explain.Undecided(a.undecided))
		a.undecided = nil
	}
	if a.cfg.MinHealthyTime > 0 && a.cfg.Service == "" && !a.hasWarnedOfNoCheck {
		a.hasWarnedOfNoCheck = true
		a.warn("", explain.NoService(a.cfg))
	}

	for _, n := range a.rollout.Health.ToBeJudged() {
		if !a.hasWarnedOfUncounted && a.rollout.Health.ServesUncounted(n) {
			a.hasWarnedOfUncounted = true
			a.warn(n.Name, explain.Uncounted(a.cfg, n.Name))
		}

		health := a.rollout.Health.Of(n)
		if health.Level == checks.Missing {
			continue
		}

		hasNoCheck := a.cfg.Service != "" && !slices.ContainsFunc(health.Checks, checks.Check.IsOfService)
		if hasNoCheck && !a.hasWarnedOfNoCheck {
			a.hasWarnedOfNoCheck = true
			a.warn(n.Name, explain.NoCheck(a.cfg, n.Name))
		}

		for _, check := range health.Checks {
			kind := checkKind{timing: check.Timing(), isOfService: check.IsOfService()}
			if kind.timing.Lag() > a.cfg.MinHealthyTime && !slices.Contains(a.slowChecks, kind) {
				a.slowChecks = append(a.slowChecks, kind)
				a.warn(n.Name, explain.SlowCheck(a.cfg, n.Name, check))
			}
		}
	}
}

// warnOfLeftOut warns about each node that WithoutDown removed from the run, and that may serve
// again without having run the command. It also warns, once, if WithoutDown no longer applies
// because too few nodes are up.
func (a *advisor) warnOfLeftOut() {
	for _, n := range a.rollout.TakeLeftOut() {
		a.warn(n.Name, explain.LeftOut(a.cfg, n))
	}
	if a.rollout.HasTooFewUp() && !a.hasWarnedOfTooFewUp {
		a.hasWarnedOfTooFewUp = true
		a.warn("", explain.TooFewUp(a.cfg))
	}
}

// warnIfContextIsShort warns if a single wait for health could take longer than ctx allows for the
// whole call. began is the time at which the call began.
func (a *advisor) warnIfContextIsShort(ctx context.Context, began time.Time) {
	deadline, hasDeadline := ctx.Deadline()
	isShort := hasDeadline && deadline.Sub(began) < a.cfg.HealthyDeadline+a.cfg.MinHealthyTime
	if isShort && !a.hasWarnedOfContext {
		a.hasWarnedOfContext = true
		a.warn("", explain.ShortContext(a.cfg))
	}
}

// warnOfLateNodes warns about nodes that a successful run would have selected if they had appeared
// earlier. It makes requests only if the last wait for health saw the service on a new node.
func (a *advisor) warnOfLateNodes(ctx context.Context, finder targets.Finder, found targets.Found) {
	selectsByService := a.cfg.Service != "" && a.cfg.RollbackOf == ""
	isNoSuccess := func(n *nodes.Node) bool { return n.State() != nodes.StateSucceeded }
	if !selectsByService || slices.ContainsFunc(a.nodes.Members(), isNoSuccess) {
		return
	}

	newProviders := a.newProviders(found)
	if len(newProviders) == 0 {
		return
	}

	late, err := finder.Matching(ctx, newProviders)
	if err != nil {
		a.warn("", explain.MayBeLate(a.cfg, newProviders, err))
	} else if len(late) > 0 {
		a.warn("", explain.Late(a.cfg, late))
	}
}

// newProviders returns the sorted names of the nodes that provide the service but are not in the
// run, and whose service or agent appeared after the selection in found was made.
func (a *advisor) newProviders(found targets.Found) []string {
	others := a.rollout.Health.OtherProviders()

	var names []string
	for i, agent := range found.Agents.Respell(others) {
		name := others[i]
		hasNewAgent := !found.Agents.Has(agent) && a.rollout.Health.HasAgent(name)
		if hasNewAgent || !found.Providers.Has(name) {
			names = append(names, name)
		}
	}
	return names
}

// warnOfPartialRollback warns about the nodes that a rollback left out because it reached the limit
// of WithMaxNodes. Those nodes do not make the rollback fail.
func (a *advisor) warnOfPartialRollback() {
	if a.cfg.RollbackOf == "" || !a.nodes.Limits().ReachedMaxNodes {
		return
	}
	if names := a.passedOver(); names != nil {
		a.warn("", explain.BeyondMaxNodes(a.cfg, names))
	}
}

// beyondMaxNodes returns, for a dry run, the nodes that warnOfPartialRollback would name. It
// assumes that every node that is offered the job responds.
func (a *advisor) beyondMaxNodes(plan *Plan) []string {
	if a.cfg.RollbackOf == "" || a.cfg.MaxNodes == 0 {
		return nil
	}

	candidates := slices.Concat(plan.Batches...)
	numAllowed := max(0, a.cfg.MaxNodes-len(plan.AlreadyStarted))
	if len(candidates) < numAllowed {
		return nil
	}
	return slices.Concat(candidates[numAllowed:], a.passedOver())
}

// passedOver returns the selected nodes that ended without receiving the job, or nil if there are
// none.
func (a *advisor) passedOver() []string {
	var names []string
	for _, n := range a.nodes.Members() {
		if n.IsPassedOver() {
			names = append(names, n.Name)
		}
	}
	return names
}
