package checks

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// A Level says how well a node provides its service. If the run names no service, only the node's
// own checks count, and the node is treated as a single instance.
type Level int

// The levels, from worst to best. A node that is Missing or Critical is "out of service".
const (
	Missing  Level = iota // the catalog lists no instance on the node, or lacks the node's agent
	Critical              // every instance has a critical check, either its own or the node's
	Serving               // some check is not passing, but an instance still receives requests
	Healthy               // all checks are passing
)

// IsOutOfService reports whether a node at this level receives no requests.
func (l Level) IsOutOfService() bool { return l < Serving }

// Health is what a snapshot says about one node. It covers only the instances that count, which are
// those selected by the ids argument of [Snapshot.Of].
type Health struct {
	Level   Level
	Passing int     // how many instances have only passing checks
	Checks  []Check // of the node, and of the instances that count; must not be modified
}

// HasAgent reports whether the catalog lists the node's agent, that is, its serfHealth check. The
// presence of the node alone proves nothing. If a check changes while an agent is leaving, the
// agent registers the node again without serfHealth, and the node's other checks are then never
// updated.
func (h Health) HasAgent() bool {
	return slices.ContainsFunc(h.Checks, Check.isOfAgent)
}

// IsAgentDown reports whether gossip cannot reach the node's agent.
func (h Health) IsAgentDown() bool {
	return slices.ContainsFunc(h.Checks, func(c Check) bool { return c.isOfAgent() && c.isFailing() })
}

// IsInMaintenance reports whether the node, or one of the instances that count, is in maintenance.
func (h Health) IsInMaintenance() bool {
	return slices.ContainsFunc(h.Checks, Check.isMaintenance)
}

// IsNodeInMaintenance reports whether the whole node is in maintenance.
func (h Health) IsNodeInMaintenance() bool {
	return slices.ContainsFunc(h.Checks, func(c Check) bool { return c.isMaintenance() && !c.IsOfService() })
}

// HasUnusualStatus reports whether a check is neither passing, warning nor critical.
func (h Health) HasUnusualStatus() bool {
	return slices.ContainsFunc(h.Checks, func(c Check) bool { return !c.hasUsualStatus() })
}

// NeedsCheck reports whether the node has an instance of service, whose failure only a check of the
// service could show. service is the one that the snapshot is for, or "". Consul's servers need no
// such check, because serfHealth watches them.
func (h Health) NeedsCheck(service string) bool {
	return service != "" && !strings.EqualFold(service, serversService) && h.Level != Missing
}

// Worst returns the check that best explains why the node is not healthy. It returns the zero value
// if the level is Missing or Healthy.
func (h Health) Worst() Check {
	if h.Level == Missing || h.Level == Healthy {
		return Check{}
	}
	return Worst(h.Checks)
}

// A Snapshot holds the checks of a set of nodes at one moment. The zero value is an empty snapshot.
type Snapshot struct {
	byKey    map[Key]entry
	services map[Key]Services // only for the nodes whose services were read; see SetServices

	areServicesFiltered bool

	critical map[Key][]Check // see SetCritical
	servers  []string        // see SetServers
}

// A Key identifies a node regardless of the case of its name, which Consul ignores.
type Key string

// KeyOf returns the key of the node with this name.
func KeyOf(name string) Key { return Key(strings.ToLower(name)) }

// ByNode groups checks by their nodes.
func ByNode(all []Check) map[Key][]Check {
	byNode := make(map[Key][]Check)
	for _, check := range all {
		key := KeyOf(check.Node)
		byNode[key] = append(byNode[key], check)
	}
	return byNode
}

// An entry is one node of a snapshot.
type entry struct {
	name      string
	checks    []Check // the node's own checks
	instances []instance
}

type instance struct {
	id     string
	checks []Check // including those of its node
}

// SetNode sets the checks that belong to the node itself. checks is empty if the node is not in the
// catalog.
func (s *Snapshot) SetNode(name string, checks []Check) {
	if s.byKey == nil {
		s.byKey = make(map[Key]entry)
	}

	key := KeyOf(name)

	// After a rename, the node's catalog entry may keep the old case. A run knows the node by its
	// agent's spelling, so take the name from the agent's check.
	if i := slices.IndexFunc(checks, Check.isOfAgent); i >= 0 {
		name = cmp.Or(checks[i].Node, name)
	}

	s.byKey[key] = entry{name: name, checks: checks, instances: s.byKey[key].instances}
}

// AddLacking adds each named node that the snapshot lacks, without any instances. ofNodes contains
// the checks of all nodes in the catalog.
func (s *Snapshot) AddLacking(names []string, ofNodes map[Key][]Check) {
	for _, name := range names {
		if s.Lacks(name) {
			s.SetNode(name, ofNodes[KeyOf(name)])
		}
	}
}

// AddInstance adds an instance to a node. As in Consul's answer, checks includes the node's own checks.
func (s *Snapshot) AddInstance(node, id string, checks []Check) {
	s.SetNode(node, slices.DeleteFunc(slices.Clone(checks), Check.IsOfService))

	e := s.byKey[KeyOf(node)]
	e.instances = append(e.instances, instance{id: id, checks: checks})
	s.byKey[KeyOf(node)] = e
}

// SetServices sets all services of some nodes. They do not affect [Snapshot.Of].
func (s *Snapshot) SetServices(list ServiceList) {
	if s.services == nil {
		s.services = make(map[Key]Services)
	}
	maps.Copy(s.services, list.ByNode)
	s.areServicesFiltered = s.areServicesFiltered || list.IsFiltered
}

// SetCritical keeps those of the checks that are critical and belong to an instance. They do not affect
// [Snapshot.Of] or [Snapshot.ServicesOf].
func (s *Snapshot) SetCritical(all []Check) {
	isOther := func(c Check) bool { return !c.IsOfService() || !c.isCritical() }
	s.critical = ByNode(slices.DeleteFunc(slices.Clone(all), isOther))
}

// CriticalOn returns the checks of a node that [Snapshot.SetCritical] kept.
func (s Snapshot) CriticalOn(name string) []Check { return s.critical[KeyOf(name)] }

// SetServers names Consul's servers, for a snapshot whose services do not show them.
func (s *Snapshot) SetServers(names []string) { s.servers = names }

// IsServer reports whether the node's services or [Snapshot.SetServers] say that it is a server.
func (s Snapshot) IsServer(name string) bool {
	isNamed := func(server string) bool { return strings.EqualFold(server, name) }
	return s.services[KeyOf(name)].IsServer || slices.ContainsFunc(s.servers, isNamed)
}

// HasAgent is like [Health.HasAgent].
func (s Snapshot) HasAgent(name string) bool {
	return slices.ContainsFunc(s.byKey[KeyOf(name)].checks, Check.isOfAgent)
}

// AreServicesFiltered reports whether [ServiceList.IsFiltered] was true for any of the services.
func (s Snapshot) AreServicesFiltered() bool { return s.areServicesFiltered }

// LacksServicesOf reports whether the snapshot has a node's agent, but not the list of its services.
func (s Snapshot) LacksServicesOf(name string) bool {
	_, isKnown := s.ServicesOf(name)
	return !isKnown && s.HasAgent(name)
}

// ServicesOf returns all services of a node, and whether the snapshot knows them.
func (s Snapshot) ServicesOf(name string) (Services, bool) {
	services, isKnown := s.services[KeyOf(name)]
	return services, isKnown
}

// UpdatedBy returns a snapshot of the same nodes and instances, in which every check is passing
// except those in failing. It ignores checks that belong to other nodes or instances.
func (s Snapshot) UpdatedBy(failing []Check) Snapshot {
	failingByNode := ByNode(failing)

	updated := Snapshot{byKey: maps.Clone(s.byKey), services: make(map[Key]Services)}
	updated.SetCritical(failing)
	for key, services := range s.services {
		updated.services[key] = services.updatedBy(failingByNode[key])
	}
	for key, e := range s.byKey {
		if failingByNode[key] != nil || e.hasFailingCheck() {
			updated.byKey[key] = e.updatedBy(failingByNode[key])
		}
	}
	return updated
}

func (e entry) hasFailingCheck() bool {
	isFailing := func(i instance) bool { return slices.ContainsFunc(i.checks, Check.isFailing) }
	return slices.ContainsFunc(e.checks, Check.isFailing) || slices.ContainsFunc(e.instances, isFailing)
}

func (e entry) updatedBy(failing []Check) entry {
	updated := entry{name: e.name, checks: replaceFailing(e.checks, failing, "")}
	for _, i := range e.instances {
		i.checks = replaceFailing(i.checks, failing, i.id)
		updated.instances = append(updated.instances, i)
	}
	return updated
}

// replaceFailing returns the updated checks of an instance, or of the node if instanceID is empty.
// The result consists of the old checks, marked as passing, followed by the failing checks that
// apply. A check may therefore appear twice, in which case its worst status counts.
func replaceFailing(old, failing []Check, instanceID string) []Check {
	updated := asPassing(old)
	for _, check := range failing {
		if !check.IsOfService() || strings.EqualFold(check.ServiceID, instanceID) {
			updated = append(updated, check)
		}
	}
	return updated
}

// asPassing returns a copy of the checks, in which all are passing.
func asPassing(old []Check) []Check {
	updated := slices.Clone(old)
	for i := range updated {
		updated[i].Status = passing
	}
	return updated
}

// Lacks reports whether the snapshot says nothing about a node, not even whether it is in the catalog.
func (s Snapshot) Lacks(name string) bool {
	_, hasNode := s.byKey[KeyOf(name)]
	return !hasNode
}

// HasInstance reports whether a node has the service, even if the catalog lacks its agent.
func (s Snapshot) HasInstance(name string) bool {
	return len(s.byKey[KeyOf(name)].instances) > 0
}

// Names returns the names of the nodes, in no particular order.
func (s Snapshot) Names() []string {
	names := make([]string, 0, len(s.byKey))
	for _, e := range s.byKey {
		names = append(names, e.name)
	}
	return names
}

// Len returns the number of nodes.
func (s Snapshot) Len() int { return len(s.byKey) }

// Of returns the health of a node. Only the instances whose ID matches ids count, or all instances
// if ids is nil. A node or instance that the ACL token hides is treated as missing.
func (s Snapshot) Of(name string, ids *regexp.Regexp) Health {
	e := s.byKey[KeyOf(name)]
	health := Health{Checks: slices.Clip(e.checks)} // so that appending copies them
	if !health.HasAgent() {
		return Health{}
	}

	var total, serving int
	for _, instance := range e.instances {
		if ids != nil && !ids.MatchString(instance.id) {
			continue
		}

		total++
		if !slices.ContainsFunc(instance.checks, Check.isCritical) {
			serving++
		}
		if !slices.ContainsFunc(instance.checks, Check.isFailing) {
			health.Passing++
		}
		for _, check := range instance.checks {
			if check.IsOfService() {
				health.Checks = append(health.Checks, check)
			}
		}
	}

	switch {
	case total == 0:
		health.Level = Missing
	case serving == 0:
		health.Level = Critical
	case health.Passing < total:
		health.Level = Serving
	default:
		health.Level = Healthy
	}
	return health
}
