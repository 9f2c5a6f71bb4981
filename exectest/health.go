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

// maintenanceNotes is the format string for the Notes of a maintenance check when no reason was
// given. Its argument is "node" or "service".
const maintenanceNotes = "Maintenance mode is enabled for this %s, but no reason was provided. " +
	"This is a default message."

// A health is the state that Server.SetHealth has set for a node or for an instance of a service.
type health struct {
	status        string // the status of the ordinary check; empty if there is no such check
	inMaintenance bool
}

// set applies a status that was passed to Server.SetHealth. Maintenance mode is a separate check,
// so entering it does not change the status of the ordinary check.
func (h *health) set(status string) {
	h.inMaintenance = status == api.HealthMaint
	if !h.inMaintenance {
		h.status = status
	}
}

// healthState serves GET /v1/health/state/<status>. The status may be "any". The index of the
// response covers all checks, regardless of the requested status and filter.
func healthState(c *call) (any, error) {
	return listCatalogWithIndex(c, &c.dc.checkIndex, func(n *node) []*api.HealthCheck {
		var checks []*api.HealthCheck
		for _, check := range n.apiChecks() {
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
		return n.apiChecks()
	})
}

// healthService serves GET /v1/health/service/<name>.
func healthService(c *call) (any, error) {
	onlyPassing := c.params.Has("passing") && c.params.Get("passing") != "false"

	return listCatalog(c, func(n *node) []*api.ServiceEntry {
		var instances []*api.ServiceEntry
		for _, s := range n.instancesOf(c.arg, c.params["tag"]) {
			// This endpoint lists the node's checks first, whatever their IDs.
			checks := append(n.apiNodeChecks(), n.apiServiceChecks(s)...)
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

// apiChecks returns the health checks of the node and of its services, sorted by ID. The check
// "node" does not exist until Server.SetHealth sets it.
func (n *node) apiChecks() api.HealthChecks {
	checks := n.apiNodeChecks()
	for _, s := range n.services {
		checks = append(checks, n.apiServiceChecks(s)...)
	}

	slices.SortFunc(checks, func(a, b *api.HealthCheck) int {
		return strings.Compare(a.CheckID, b.CheckID)
	})
	return checks
}

// apiNodeChecks returns the checks of the node itself, sorted by ID.
func (n *node) apiNodeChecks() api.HealthChecks {
	checks := api.HealthChecks{} // never null in JSON
	if n.health.inMaintenance {
		check := n.apiCheck(api.NodeMaint, "Node Maintenance Mode", api.HealthCritical)
		check.Type = api.HealthMaint
		check.Notes = fmt.Sprintf(maintenanceNotes, "node")
		checks = append(checks, check)
	}
	if n.health.status != "" {
		checks = append(checks, n.apiCheck("node", "Node", n.health.status))
	}
	if !n.external {
		checks = append(checks, n.apiCheck(serfHealth, "Serf Health Status", n.serfStatus()))
	}
	return checks
}

// apiServiceChecks returns the checks of one of the node's services, sorted by ID.
func (n *node) apiServiceChecks(s service) api.HealthChecks {
	var checks api.HealthChecks
	if s.health.inMaintenance {
		check := n.apiCheck(api.ServiceMaintPrefix+s.id, "Service Maintenance Mode", api.HealthCritical)
		check.Type = api.HealthMaint
		check.Notes = fmt.Sprintf(maintenanceNotes, "service")
		checks = append(checks, check)
	}
	if s.health.status != "" {
		name := fmt.Sprintf("Service '%s' check", s.name)
		checks = append(checks, n.apiCheck("service:"+s.id, name, s.health.status))
	}

	for _, check := range checks {
		check.ServiceID = s.id
		check.ServiceName = s.name
		check.ServiceTags = s.tags
	}
	return checks
}

// apiCheck returns a check in which the fields common to all checks on the node are filled in.
func (n *node) apiCheck(id, name, status string) *api.HealthCheck {
	return &api.HealthCheck{
		Node:        n.name,
		CheckID:     id,
		Name:        name,
		Status:      status,
		ServiceTags: []string{}, // never null in JSON
		CreateIndex: n.createIndex,
		ModifyIndex: n.modifyIndex,
	}
}

// serfStatus returns the status of the node's serfHealth check.
func (n *node) serfStatus() string {
	if n.alive {
		return api.HealthPassing
	}
	return api.HealthCritical
}
