package rollout

import "slices"

// This file limits the batches of a run that watches all services, in two ways:
//
//   - A batch holds at most a quarter of the nodes of each service, so that a good command takes
//     no service down.
//   - Each service has its own canaries, so that a bad command harms few of its nodes.
//
// Each limit is at least one node, so the limits never keep a batch from beginning.

// serviceShare is the inverse of the part of a service that any batch may hold. With a quarter, a
// service of three or more nodes keeps its quorum.
const serviceShare = 4

// A serviceQuota limits how many nodes of one service a batch may hold.
type serviceQuota struct {
	nodes   []string // the selected nodes that run the service, whatever their own checks say
	inBatch int
}

// limit returns the quota for a batch of the given size, in a fleet of that many nodes. A batch that
// takes more than a quarter of the fleet may take the same share of the service.
func (q *serviceQuota) limit(size, fleet int) int {
	quarter := (len(q.nodes) + serviceShare - 1) / serviceShare
	return max(quarter, len(q.nodes)*size/max(fleet, 1))
}

// witnesses returns the nodes whose services must be known afresh, to be sure that a batch may hold n
// nodes of the service. They are at most a quarter, rounded up, as soon as 4 × (n - 1) + 1 nodes are
// seen to run it, whatever became of the rest.
func (q *serviceQuota) witnesses(n int) []string {
	if n == 1 {
		return nil // the node is its own witness
	}
	return q.nodes[:min(serviceShare*(n-1)+1, len(q.nodes))]
}

// A cohort is a set of nodes that are canaries for each other. The sizes of the batches apply to each
// cohort separately, according to its own successes.
type cohort struct {
	successes int
	inBatch   int
}

// cohortsOf returns the cohorts of a selected node with this baseline.
func (t *tally) cohortsOf(baseline Baseline, services Services) []*cohort {
	cohorts := make([]*cohort, 0, 1+2*len(services.Needs))
	if !baseline.OutOfService && services.haveAllPassed() {
		cohorts = append(cohorts, &t.intact)
	}

	// A node on which an earlier attempt killed one of two instances needs only one. It would pass a
	// retry, so it must not be the canary of the nodes that need two.
	for _, need := range services.Needs {
		if need.isWatched() {
			s := t.service(need.key(), need.Name)
			cohorts = append(cohorts, &s.watched, s.cohortThatNeeds(need.Passing))
		}
	}
	return cohorts
}

// cohortThatNeeds returns the cohort of the nodes that need this many passing instances.
func (s *serviceTally) cohortThatNeeds(passing int) *cohort {
	if s.byPassing == nil {
		s.byPassing = make(map[int]*cohort)
	}
	if s.byPassing[passing] == nil {
		s.byPassing[passing] = new(cohort)
	}
	return s.byPassing[passing]
}

// isWithinQuotas reports whether the node fits into the batch. size is the size of that batch, and
// sizeAfter returns the size after a number of successes.
func (t *tally) isWithinQuotas(sh *share, size int, sizeAfter func(successes int) int) bool {
	if sh == nil {
		return true
	}

	isFull := func(quota *serviceQuota) bool { return quota.inBatch >= quota.limit(size, t.fleet) }
	if slices.ContainsFunc(sh.quotas, isFull) {
		return false
	}

	lacksCanary := func(c *cohort) bool { return c.inBatch >= sizeAfter(c.successes) }
	return !slices.ContainsFunc(sh.cohorts, lacksCanary)
}
