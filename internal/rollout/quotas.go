package rollout

import (
	"maps"
	"slices"

	"github.com/consulexec/consulexec/internal/checks"
)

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
	nodes   []string // the selected nodes on which the service is serving
	inBatch int
}

// limit returns the quota for a batch of the given size, in a fleet of that many nodes. A batch that
// takes more than a quarter of the fleet may take the same share of the service.
func (q *serviceQuota) limit(size, fleet int) int {
	quarter := (len(q.nodes) + serviceShare - 1) / serviceShare
	return max(quarter, len(q.nodes)*size/max(fleet, 1))
}

// A cohort is a set of nodes that are canaries for each other. The sizes of the batches apply to each
// cohort separately, according to its own successes.
type cohort struct {
	successes int
	inBatch   int
}

// A cohortKey identifies the nodes on which a service is watched.
type cohortKey struct {
	service checks.ServiceKey
	passing int // how many passing instances the nodes need, or anyNumber
}

const anyNumber = -1

// quotas holds the quotas and cohorts of all nodes.
type quotas struct {
	fleet     int          // the selected nodes that are up and have not failed
	servers   serviceQuota // of Consul
	byService map[checks.ServiceKey]*serviceQuota
	cohorts   map[cohortKey]*cohort

	// intact has the nodes that served, with a passing instance of each service. An earlier attempt
	// may have harmed any other node already, so a success there says too little about these.
	intact cohort
}

func newQuotas() *quotas {
	return &quotas{
		byService: make(map[checks.ServiceKey]*serviceQuota),
		cohorts:   make(map[cohortKey]*cohort),
	}
}

// A membership lists the quotas and cohorts of one node. A nil membership has none.
type membership struct {
	node    string
	quotas  []*serviceQuota
	cohorts []*cohort

	// dormant has the quotas for which the node counts only once it is serving.
	dormant []*serviceQuota
}

// add adds a selected node. serves lists the services that are serving there as long as the node
// itself is.
func (q *quotas) add(node string, serves []checks.ServiceKey) *membership {
	m := &membership{node: node, dormant: make([]*serviceQuota, 0, len(serves))}
	for _, key := range serves {
		m.dormant = append(m.dormant, entryOf(q.byService, key))
	}
	return m
}

// addToCohorts adds a node to the cohorts of its baseline.
func (q *quotas) addToCohorts(m *membership, baseline Baseline, services Services) {
	m.cohorts = make([]*cohort, 0, 1+2*len(services.Needs))
	if !baseline.OutOfService && services.haveAllPassed() {
		m.cohorts = append(m.cohorts, &q.intact)
	}

	// A node on which an earlier attempt killed one of two instances needs only one. It would pass a
	// retry, so it must not be the canary of the nodes that need two.
	for _, need := range services.Needs {
		if need.isWatched() {
			key := checks.ServiceKeyOf(need.Name)
			m.cohorts = append(m.cohorts,
				entryOf(q.cohorts, cohortKey{service: key, passing: anyNumber}),
				entryOf(q.cohorts, cohortKey{service: key, passing: need.Passing}))
		}
	}
}

// entryOf returns the entry of a map, which it adds if necessary.
func entryOf[K comparable, V any](entries map[K]*V, key K) *V {
	entry := entries[key]
	if entry == nil {
		entry = new(V)
		entries[key] = entry
	}
	return entry
}

// join counts the node for some quotas.
func (m *membership) join(quotas ...*serviceQuota) {
	for _, quota := range quotas {
		quota.nodes = append(quota.nodes, m.node)
	}
	m.quotas = append(m.quotas, quotas...)
}

// serve counts the node for its services, unless it counts already.
func (m *membership) serve() {
	m.join(m.dormant...)
	m.dormant = nil
}

// succeed counts a success on the node, which is healthy afterwards.
func (m *membership) succeed() {
	if m == nil {
		return
	}

	m.serve()
	for _, c := range m.cohorts {
		c.successes++
	}
}

// countInBatch adds the node to the batch if n is 1, and removes it if n is -1.
func (m *membership) countInBatch(n int) {
	if m == nil {
		return
	}

	for _, c := range m.cohorts {
		c.inBatch += n
	}
	for _, quota := range m.quotas {
		quota.inBatch += n
	}
}

// allow reports whether the node fits into the batch. size is the size of that batch, and sizeAfter
// returns the size after a number of successes.
func (q *quotas) allow(m *membership, size int, sizeAfter func(successes int) int) bool {
	if m == nil {
		return true
	}

	isFull := func(quota *serviceQuota) bool { return quota.inBatch >= quota.limit(size, q.fleet) }
	if slices.ContainsFunc(m.quotas, isFull) {
		return false
	}

	lacksCanary := func(c *cohort) bool { return c.inBatch >= sizeAfter(c.successes) }
	return !slices.ContainsFunc(m.cohorts, lacksCanary)
}

// witnessesOf returns nodes whose services must be known afresh, in addition to those of the batch,
// to be sure that the batch is within its quotas.
//
// Reading all nodes before each batch would take quadratic time. But n nodes of a service are at most
// a quarter, rounded up, as soon as 4 × (n - 1) + 1 nodes are seen to serve it, whatever became of the rest.
func witnessesOf(batch []candidate) []string {
	inBatch := make(map[*serviceQuota]int)
	for _, c := range batch {
		if c.membership != nil {
			for _, quota := range c.membership.quotas {
				inBatch[quota]++
			}
		}
	}

	witnesses := make(map[string]bool)
	for quota, n := range inBatch {
		if n == 1 {
			continue // the node is its own witness
		}
		for _, name := range quota.nodes[:min(serviceShare*(n-1)+1, len(quota.nodes))] {
			witnesses[name] = true
		}
	}
	return slices.Sorted(maps.Keys(witnesses))
}
