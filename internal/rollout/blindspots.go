package rollout

import (
	"cmp"
	"maps"
	"slices"

	"github.com/consulexec/consulexec/internal/checks"
	"github.com/consulexec/consulexec/internal/nodes"
)

// This file finds what a run that watches all services cannot see. It serves only for warnings.

// A ServiceOnNodes names a service and some of its nodes.
type ServiceOnNodes struct {
	Name  string
	Nodes []string
}

// SeesNoServiceCheck reports whether the run watches all services, but the last answer shows no check
// of a service on any selected node. Only the first answer covers the services of all those nodes.
//
// It does not apply to a rollback that knows the services of its run, which may have deregistered them.
func (h *Monitor) SeesNoServiceCheck() bool {
	return h.members.watchesServices && !h.members.has(func(m *member) bool {
		services, _ := h.answer.ServicesOf(m.Name)
		return (m.IsSelected() && services.HasChecks) || m.terms.OldServices != nil
	})
}

// MayMissServices reports whether the run watches all services, and the token has hidden something
// in the last answer about them.
func (h *Monitor) MayMissServices() bool {
	return h.members.watchesServices && h.answer.AreServicesFiltered()
}

// UnwatchedOn returns the services that the run does not watch on the named nodes, because they were
// critical there when last seen. It ignores nodes that are down.
func (h *Monitor) UnwatchedOn(names []string) []ServiceOnNodes {
	return h.findServices(names, func(m *member, service checks.Service) bool {
		return service.Count().Serving == 0 && !m.services.watches(service.Name)
	})
}

// UntimedOn returns the services that the run watches on the nodes, and whose quick checks there are
// all TTL or alias checks.
func (h *Monitor) UntimedOn(judged []*nodes.Node) []ServiceOnNodes {
	var names []string
	for _, n := range judged {
		if _, isNews := h.answer.ServicesOf(n.Name); isNews && !h.members.of(n).services.IsVerified {
			names = append(names, n.Name)
		}
	}

	return h.findServices(names, func(m *member, service checks.Service) bool {
		return checks.PaceOf(service.Checks, h.members.minTime).IsUntimed && m.services.watches(service.Name)
	})
}

// findServices returns the services that match on any of the named nodes that are up, sorted by name.
func (h *Monitor) findServices(names []string, matches func(*member, checks.Service) bool) []ServiceOnNodes {
	found := make(map[checks.ServiceKey]ServiceOnNodes)
	for _, name := range names {
		m := h.members.named(name)
		resident := h.census.of(name)
		if resident == nil || m.whyDown(h.answer) != "" {
			continue
		}

		for _, service := range resident.services.All {
			if matches(m, service) {
				key := checks.ServiceKeyOf(service.Name)
				found[key] = ServiceOnNodes{Name: service.Name, Nodes: append(found[key].Nodes, name)}
			}
		}
	}

	return slices.SortedFunc(maps.Values(found), func(a, b ServiceOnNodes) int {
		return cmp.Compare(a.Name, b.Name)
	})
}
