package catalog

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
)

// nodeCheckFilter selects the checks that belong to a node, and not to one of its services.
const nodeCheckFilter = `ServiceID == ""`

// A Check is a health check of a node, or of an instance of a service.
type Check struct {
	Node      string
	CheckID   string
	ServiceID string // empty for a check of the node
	Status    string
	Output    string
	Notes     string

	// The interval is in one of these if Consul reports it. Version 1.8 does not for the checks of
	// agents. See [Check.Period].
	Interval   string
	Definition struct{ Interval string }
}

// Period returns the interval at which the check runs, or 0 if that is not known.
func (c Check) Period() time.Duration {
	interval, _ := time.ParseDuration(cmp.Or(c.Interval, c.Definition.Interval))
	return interval
}

// severity says how well the check explains that a node is not healthy. It is 0 if it is passing.
func (c Check) severity() int {
	switch {
	case c.Status == api.HealthPassing:
		return 0
	case c.Status == api.HealthWarning:
		return 1
	case c.CheckID != serfHealth:
		return 2
	default:
		return 3 // an agent that is down no longer updates its other checks
	}
}

// Checks are the checks that decide whether one node is healthy.
type Checks []Check

// Worst returns the check that explains best why the node is not healthy. It returns false if all are
// passing.
func (checks Checks) Worst() (Check, bool) {
	worst := Check{Status: api.HealthPassing}
	for _, check := range checks {
		if check.severity() > worst.severity() {
			worst = check
		}
	}
	return worst, worst.severity() > 0
}

// Health has the checks of the nodes in the catalog.
type Health struct {
	byNode map[string]Checks // by the name in lower case, because Consul ignores the case
}

// Of returns the checks of a node. It returns false if the catalog lacks the node or the service, or
// the token hides them.
//
// A node without the check serfHealth counts as missing too. An agent that is leaving registers its
// node again if one of its checks changes, and those checks then stay as they are.
func (h Health) Of(node string) (Checks, bool) {
	checks := h.byNode[strings.ToLower(node)]
	hasAgent := slices.ContainsFunc(checks, func(check Check) bool { return check.CheckID == serfHealth })
	return checks, hasAgent
}

// NumNodes returns how many nodes are listed.
func (h Health) NumNodes() int {
	return len(h.byNode)
}

func (h Health) add(node string, checks ...Check) {
	key := strings.ToLower(node)
	h.byNode[key] = append(h.byNode[key], checks...)
}

// ReadHealth returns the checks of all nodes. If service is not empty, it returns only the nodes that
// have the service with this name, and also the checks of its instances. It makes exactly one request,
// and does not retry it.
func ReadHealth(ctx context.Context, client *consul.Client, service string) (Health, error) {
	health := Health{byNode: make(map[string]Checks)}
	op := consul.Operation{Action: "read the health of nodes", Permission: listNodes.Permission}

	if service == "" {
		var checks []Check
		err := readOnce(ctx, client, op, "/v1/health/state/any", nodeCheckFilter, &checks)
		for _, check := range checks {
			health.add(check.Node, check)
		}
		return health, err
	}

	var instances []struct {
		Node    struct{ Node string }
		Service struct{ Service string }
		Checks  []Check
	}
	op.Permission += fmt.Sprintf(" and service:read on %q", service)
	err := readOnce(ctx, client, op, "/v1/health/service/"+service, "", &instances)
	for _, instance := range instances {
		if instance.Service.Service == service { // Consul ignores the case of the name
			health.add(instance.Node.Node, instance.Checks...)
		}
	}
	return health, err
}

// readOnce makes one attempt to get a list that is up to date, and decodes it into out.
//
// It is no blocking query, because a client agent has answered one with the status 200 while its only
// server was frozen. It is consistent, because discovery_max_stale makes stale answers the default.
func readOnce(
	ctx context.Context, client *consul.Client, op consul.Operation, endpoint, filter string, out any,
) error {
	return client.Try(ctx, op, func(ctx context.Context) error {
		query := client.Query(ctx)
		query.Filter = filter
		query.RequireConsistent = true

		meta, err := client.API.Raw().Query(endpoint, out, query)
		if err != nil {
			return err
		}
		return consul.CheckAnswer(meta, isEmpty(out))
	})
}
