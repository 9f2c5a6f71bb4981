package rollout

import "github.com/consulexec/consulexec/internal/checks"

// A census knows where each service serves, in a run that watches all services.
type census struct {
	byNode map[checks.Key]*resident
}

// A resident is a node in the census.
type resident struct {
	services checks.Services // from the last answer that covered them
}

func newCensus() *census {
	return &census{byNode: make(map[checks.Key]*resident)}
}

// of returns the named node, or nil if no answer has covered its services.
func (c *census) of(name string) *resident {
	return c.byNode[checks.KeyOf(name)]
}

// update applies an answer.
func (c *census) update(answer checks.Snapshot) {
	for _, name := range answer.Names() {
		if services, isCovered := answer.ServicesOf(name); isCovered {
			entryOf(c.byNode, checks.KeyOf(name)).services = services
		}
	}
}
