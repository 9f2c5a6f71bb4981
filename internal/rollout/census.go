package rollout

import (
	"cmp"
	"slices"

	"github.com/consulexec/consulexec/internal/checks"
)

// This file knows where each service serves, in a run that watches all services. Quotas, floors and
// late deaths are all derived from it.
//
// The call's first answer covers the services of all nodes, and later answers those of a few. But each
// answer has all critical checks, so only a change in registrations can go unnoticed. See reads.go.

// An Outage says why a service is out on a node.
type Outage int

// The outages. The zero value means that the service serves.
const (
	Critical     Outage = iota + 1 // a check of the node, or of each instance, is critical
	Deregistered                   // the service was out or awaited, and the catalog no longer lists it
	Down                           // the agent is down, or an earlier run's command may still be running
	Failed                         // the node failed or is lost, so its checks may lag behind
)

func (o Outage) String() string {
	return [...]string{"serving", "critical", "deregistered", "down", "failed"}[o]
}

// serversKey stands for Consul's servers, which count as a service. No other service has that key.
const serversKey checks.ServiceKey = ""

// A listing is one service on one node.
type listing struct {
	key    checks.ServiceKey
	name   string
	runs   bool // an instance has no critical check of its own
	outage Outage
}

func (l listing) isOut() bool { return l.outage != 0 }

// indexOfService returns the index of a service in listings, or -1.
func indexOfService(listings []listing, key checks.ServiceKey) int {
	return slices.IndexFunc(listings, func(l listing) bool { return l.key == key })
}

// A census lists the services of all nodes that had an agent in any answer, selected or not, of those
// that the run has started, and of those in Selection.Unverified.
type census struct {
	residents []*resident // in a stable order
	byNode    map[checks.Key]*resident
}

// A resident is a node in the census.
type resident struct {
	name     string
	serial   int // the index in census.residents
	isServer bool
	hasAgent bool // in the last answer

	services  checks.Services // from the last answer that covered them
	wasRead   bool            // there was such an answer
	isCovered bool            // it is the last answer

	// listings has the node's services. One that is out stays so until an answer that covers the node
	// shows it serving, because a critical check also vanishes if Consul deregisters its instance.
	listings []listing

	// isInDoubt is true if a service that listings lacks, or has as out, may be serving by now.
	isInDoubt bool

	expected Services // see census.expect
	ifGone   Services // see census.expectIfGone
}

func newCensus() *census {
	return &census{byNode: make(map[checks.Key]*resident)}
}

// of returns the named node, or nil if the census lacks it.
func (c *census) of(name string) *resident {
	return c.byNode[checks.KeyOf(name)]
}

// add returns the named node, which it adds if necessary.
func (c *census) add(name string) *resident {
	if r := c.of(name); r != nil {
		return r
	}

	r := &resident{name: name, serial: len(c.residents)}
	c.residents = append(c.residents, r)
	c.byNode[checks.KeyOf(name)] = r
	return r
}

// update applies an answer.
func (c *census) update(answer checks.Snapshot) {
	isKnownOrExternal := func(name string) bool { return c.of(name) != nil || !answer.HasAgent(name) }
	joined := slices.DeleteFunc(answer.Names(), isKnownOrExternal)
	slices.Sort(joined)
	for _, name := range joined {
		c.add(name)
	}

	for _, r := range c.residents {
		r.update(answer)
	}
}

func (r *resident) update(answer checks.Snapshot) {
	services, isCovered := answer.ServicesOf(r.name)
	r.isCovered = isCovered
	if isCovered {
		r.services = services
		r.wasRead = true
		r.isServer = r.isServer || answer.IsServer(r.name)
	} else {
		services = r.services.WithCritical(answer.CriticalOn(r.name))
	}

	health := answer.Of(r.name, nil)
	earlier := r.listings
	r.listings = listingsOf(health, services, r.isServer)
	r.isInDoubt = !r.wasRead

	for _, was := range earlier {
		if was.isOut() && was.key != serversKey {
			r.keepOut(was)
		}
	}
	r.hasAgent = health.HasAgent()
	r.keepOutIfGone()
	r.isInDoubt = r.isInDoubt && r.hasAgent
}

// keepOutIfGone applies r.ifGone.
func (r *resident) keepOutIfGone() {
	if r.hasAgent {
		return
	}
	for _, need := range r.ifGone.Needs {
		r.keepOut(listing{key: need.key(), name: need.Name, outage: Deregistered})
	}
}

// listingsOf returns the listings of a node according to one answer.
func listingsOf(health checks.Health, services checks.Services, isServer bool) []listing {
	var ofAgent, ofNode Outage
	switch {
	case WhyUnreachable(health) != "":
		ofAgent = Down
		ofNode = Down
	case health.Level.IsOutOfService():
		ofNode = Critical
	}

	listings := make([]listing, 0, len(services.All))
	if isServer { // a server votes whatever its checks say
		listings = append(listings, listing{key: serversKey, name: "consul", runs: true, outage: ofAgent})
	}
	if !health.HasAgent() {
		return listings
	}

	for _, service := range services.All {
		l := listing{key: checks.ServiceKeyOf(service.Name), name: service.Name, outage: ofNode}
		l.runs = service.Count().Serving > 0
		if !l.runs {
			l.outage = cmp.Or(ofNode, Critical)
		}
		listings = append(listings, l)
	}
	return listings
}

// keepOut keeps a service out unless the last answer shows that it serves. was is its earlier listing.
func (r *resident) keepOut(was listing) {
	i := indexOfService(r.listings, was.key)
	if i < 0 {
		r.listings = append(r.listings, listing{key: was.key, name: was.name, outage: Deregistered})
		r.isInDoubt = true
		return
	}
	if r.isCovered {
		return
	}

	l := &r.listings[i]
	l.runs = l.runs && was.runs
	if !l.isOut() {
		l.outage = was.outage
		r.isInDoubt = true
	}
}

// expect records that a node should have the watched services of a baseline. Those that it lacks are out.
func (c *census) expect(name string, baseline Services) {
	r := c.add(name)
	r.expected = baseline
	for _, need := range baseline.Needs {
		if need.isWatched() && indexOfService(r.listings, need.key()) < 0 {
			r.keepOut(listing{key: need.key(), name: need.Name})
		}
	}
}

// expectIfGone records that all services of a baseline, watched or not, are out once the node is missing from
// the catalog. The command may be why it has left, and a quorum still counts a member that was dead before.
func (c *census) expectIfGone(name string, baseline Services) {
	r := c.add(name)
	r.ifGone.Needs = higherNeeds(r.ifGone.Needs, baseline.Needs)
	r.keepOutIfGone()
}

// names returns the names of the nodes that match.
func (c *census) names(matches func(*resident) bool) []string {
	var names []string
	for _, r := range c.residents {
		if matches(r) {
			names = append(names, r.name)
		}
	}
	return names
}
