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
// would not reveal a broken release, and nodes that do not receive the command. It also announces
// waits that are longer than the caller asked for. It does not affect what the run does.
type advisor struct {
	cfg     *settings.Settings
	nodes   *nodes.Set
	rollout *rollout.Rollout
	warn    func(node, text string) // reporter.warn, except in Run.Plan; node may be empty

	// These fields make sure that each warning is issued only once.
	undecided            []string // see catalog.Nodes.Undecided; nil after the warning
	hasLookedForChecks   bool
	hasWarnedOfNoCheck   bool
	hasWarnedOfUntimed   bool
	hasWarnedOfUncounted bool
	hasWarnedOfContext   bool
	hasWarnedOfTooFewUp  bool
	hasWarnedOfHidden    bool
	hasWarnedOfOrder     bool
	orderCheckedUpTo     string          // the last node of the last batch that warnOfOrder has seen
	longestLag           time.Duration   // of the checks that warnOfSlowCheck has named
	tooSlow              map[string]bool // the IDs of the checks that warnOfTooSlowChecks has named

	// unwatched has the services that warnOfUnwatched has named. It is nil before the first batch.
	unwatched map[checks.ServiceKey]bool

	// counted has each service that a warning named or only counted, with the first node of the batch
	// that was next. One that was only counted waits for the warning before a later batch.
	counted map[checks.ServiceKey]string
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

	toBeJudged := a.rollout.Health.ToBeJudged()
	if len(toBeJudged) > 0 && !a.hasLookedForChecks && a.rollout.Health.SeesNoServiceCheck() {
		a.warn("", explain.NoServiceCheck(a.cfg))
	}
	a.hasLookedForChecks = true

	for _, n := range toBeJudged {
		if !a.hasWarnedOfUncounted && a.rollout.Health.ServesUncounted(n) {
			a.hasWarnedOfUncounted = true
			a.warn(n.Name, explain.Uncounted(a.cfg, n.Name))
		}

		// targets.Finder.CheckProtection lets a rollback and a run that is under way continue.
		if !a.hasWarnedOfNoCheck && a.rollout.Health.IsUnchecked(n, a.cfg.Service) {
			a.hasWarnedOfNoCheck = true
			a.warn(n.Name, explain.Unchecked(a.cfg, n.Name))
		}

		pace, _ := a.rollout.Health.PaceOf(n)
		if !a.hasWarnedOfUntimed && pace.IsUntimed && a.cfg.Service != "" {
			a.hasWarnedOfUntimed = true
			a.warn(n.Name, explain.Untimed(a.cfg, a.cfg.Service, n.Name))
		}
	}
	a.warnOfSlowCheck(toBeJudged)
	a.warnOfTooSlowChecks(toBeJudged)
	if a.cfg.WatchesServices() && len(toBeJudged) > 0 {
		a.warnOfServices(toBeJudged)
	}
}

// warnOfServices warns about ways in which a run that watches all services could miss a failure.
func (a *advisor) warnOfServices(toBeJudged []*nodes.Node) {
	if !a.hasWarnedOfHidden && a.rollout.Health.MayMissServices() {
		a.hasWarnedOfHidden = true
		a.warn("", explain.HiddenServices(a.cfg))
	}
	if !a.hasWarnedOfUntimed {
		if untimed := a.rollout.Health.UntimedOn(toBeJudged); untimed != nil {
			a.hasWarnedOfUntimed = true
			a.warn(untimed[0].Nodes[0], explain.UntimedServices(a.cfg, untimed))
		}
	}
	a.warnOfBatch(a.rollout.UpcomingBatch())
}

// warnOfBatch issues the warnings that are due if this batch is about to begin. batch may be empty.
func (a *advisor) warnOfBatch(batch []string) {
	if len(batch) > 0 {
		a.warnOfUnwatched(batch)
		a.warnOfOrder(batch)
	}
}

// warnOfOrder warns if a batch does not keep the order of WithNodes. Before the call's first batch, it
// covers all batches that are expected.
func (a *advisor) warnOfOrder(batch []string) {
	if a.hasWarnedOfOrder || a.cfg.Names == nil || !a.rollout.MayOvertake() {
		return
	}

	// With WithConcurrency, the rest of one batch is upcoming many times, and each look visits all nodes.
	last := batch[len(batch)-1]
	if last == a.orderCheckedUpTo {
		return
	}
	if a.orderCheckedUpTo == "" {
		batch = a.rollout.ExpectedOrder()
	}
	a.orderCheckedUpTo = last

	if a.rollout.WouldOvertake(batch) {
		a.hasWarnedOfOrder = true
		a.warn("", explain.OrderNotKept(a.cfg))
	}
}

// warnOfUnwatched warns about services that are not watched because they are critical already.
// Before the call's first batch, it covers all nodes that are still to start. It names each service only
// once.
func (a *advisor) warnOfUnwatched(batch []string) {
	names := batch
	if a.unwatched == nil {
		a.unwatched = make(map[checks.ServiceKey]bool)
		a.counted = make(map[checks.ServiceKey]string)
		names = a.nodes.Waiting()
	}

	unreported := slices.DeleteFunc(a.rollout.Health.UnwatchedOn(names), func(s rollout.ServiceOnNodes) bool {
		key := checks.ServiceKeyOf(s.Name)
		return a.unwatched[key] || a.counted[key] == batch[0]
	})
	if len(unreported) == 0 {
		return
	}

	a.warn("", explain.Unwatched(unreported))
	for i, service := range unreported {
		key := checks.ServiceKeyOf(service.Name)
		a.unwatched[key] = i < explain.MaxListedServices
		a.counted[key] = batch[0]
	}
}

// warnOfSlowCheck warns if a check on one of the nodes lengthens a wait, or would if the call were
// not a rollback. It warns again only if it finds a check that needs even longer.
func (a *advisor) warnOfSlowCheck(toBeJudged []*nodes.Node) {
	var slowest checks.Check
	var longest time.Duration
	for _, n := range toBeJudged {
		pace, healthyTime := a.rollout.Health.PaceOf(n)
		check, lag := pace.Slowest, pace.Slowest.Timing().Lag()
		if pace.IsTooSlow() && healthyTime > lag {
			check, lag = pace.LeastSlow(), healthyTime
		}
		if lag > longest {
			slowest, longest = check, lag
		}
	}
	if longest <= max(a.cfg.MinHealthyTime, a.longestLag) {
		return
	}
	a.longestLag = longest

	if longest <= a.rollout.Health.HealthyTime() {
		a.warn(slowest.Node, explain.LongerWait(a.cfg, slowest, longest))
	} else {
		a.warn(slowest.Node, explain.SlowCheck(a.cfg, slowest))
	}
}

// warnOfTooSlowChecks warns about the checks on the nodes for which no wait is long enough. It names
// each ID only once.
func (a *advisor) warnOfTooSlowChecks(toBeJudged []*nodes.Node) {
	if a.tooSlow == nil {
		a.tooSlow = make(map[string]bool)
	}

	var unnamed []checks.Check
	for _, n := range toBeJudged {
		pace, _ := a.rollout.Health.PaceOf(n)
		for _, check := range pace.TooSlow {
			if !a.tooSlow[check.CheckID] {
				a.tooSlow[check.CheckID] = true
				unnamed = append(unnamed, check)
			}
		}
	}
	if unnamed != nil {
		a.warn(unnamed[0].Node, explain.TooSlowChecks(unnamed))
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
	healthyTime := a.rollout.Health.HealthyTime()
	deadline, hasDeadline := ctx.Deadline()
	isShort := hasDeadline && deadline.Sub(began) < a.cfg.HealthyDeadline+healthyTime
	if isShort && !a.hasWarnedOfContext {
		a.hasWarnedOfContext = true
		a.warn("", explain.ShortContext(a.cfg, healthyTime))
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
