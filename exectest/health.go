package exectest

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"
)

// serfHealth is the ID of the check in which Consul records whether a node's agent is
// alive.
const serfHealth = "serfHealth"

// healthState serves GET /v1/health/state/<status>. The status may be "any".
func healthState(c *call) (any, error) {
	return listCatalog(c, func(n *node) []*api.HealthCheck {
		var checks []*api.HealthCheck
		for _, check := range n.apiChecks(n.services...) {
			if c.arg == api.HealthAny || c.arg == check.Status {
				checks = append(checks, check)
			}
		}
		return checks
	})
}

// healthNode serves GET /v1/health/node/<name>.
func healthNode(c *call) (any, error) {
	return listCatalog(c, func(n *node) []*api.HealthCheck {
		if n.name != c.arg {
			return nil
		}
		return n.apiChecks(n.services...)
	})
}

// healthService serves GET /v1/health/service/<name>.
func healthService(c *call) (any, error) {
	onlyPassing := c.params.Has("passing") && c.params.Get("passing") != "false"

	return listCatalog(c, func(n *node) []*api.ServiceEntry {
		var instances []*api.ServiceEntry
		for _, s := range n.instancesOf(c.arg, c.params["tag"]) {
			checks := n.apiChecks(s)
			if onlyPassing && checks.AggregatedStatus() != api.HealthPassing {
				continue
			}
			instances = append(instances, &api.ServiceEntry{
				Node:    n.apiNode(),
				Service: n.apiAgentService(s),
				Checks:  checks,
			})
		}
		return instances
	})
}

// apiChecks returns the health checks of the node and of the given services, sorted
// by ID. Apart from serfHealth, a check exists only once Server.SetHealth has set it.
func (n *node) apiChecks(services ...service) api.HealthChecks {
	checks := api.HealthChecks{} // never null in JSON
	add := func(check api.HealthCheck) {
		check.Node = n.name
		check.CreateIndex = n.createIndex
		check.ModifyIndex = n.modifyIndex
		checks = append(checks, &check)
	}

	if n.health != "" {
		add(api.HealthCheck{CheckID: "node", Name: "Node", Status: n.health})
	}
	if !n.external {
		add(api.HealthCheck{CheckID: serfHealth, Name: "Serf Health Status", Status: n.serfStatus()})
	}
	for _, s := range services {
		if s.health == "" {
			continue
		}
		add(api.HealthCheck{
			CheckID:     "service:" + s.id,
			Name:        fmt.Sprintf("Service '%s' check", s.name),
			Status:      s.health,
			ServiceID:   s.id,
			ServiceName: s.name,
			ServiceTags: s.tags,
		})
	}

	slices.SortFunc(checks, func(a, b *api.HealthCheck) int {
		return strings.Compare(a.CheckID, b.CheckID)
	})
	return checks
}

// serfStatus returns the status of the node's check serfHealth.
func (n *node) serfStatus() string {
	if n.alive {
		return api.HealthPassing
	}
	return api.HealthCritical
}
