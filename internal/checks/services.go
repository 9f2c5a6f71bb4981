package checks

import (
	"maps"
	"slices"
	"strings"
)

// nomadPrefix begins the IDs of the instances that Nomad registers for its tasks.
const nomadPrefix = "_nomad-task-"

// An Instance is one registration of a service on a node.
type Instance struct {
	ID      string
	Service string // the name
}

func (i Instance) isServer() bool {
	return i.ID == serversService && i.Service == serversService
}

// staysOnNode reports whether the instance is expected back after its node has restarted. Nomad moves
// its tasks to other nodes, and the leader decides where the service of Consul's servers is listed.
func (i Instance) staysOnNode() bool {
	return !i.isServer() && !strings.HasPrefix(i.ID, nomadPrefix)
}

// A Count says how many instances of a service work on one node.
type Count struct {
	Passing int // all of their checks are passing
	Serving int // none of their checks is critical; includes the passing ones
}

// Max returns the higher of each number in c and other.
func (c Count) Max(other Count) Count {
	return Count{Passing: max(c.Passing, other.Passing), Serving: max(c.Serving, other.Serving)}
}

// Min returns the lower of each number in c and other.
func (c Count) Min(other Count) Count {
	return Count{Passing: min(c.Passing, other.Passing), Serving: min(c.Serving, other.Serving)}
}

// add counts an instance that has these checks.
func (c *Count) add(own []Check) {
	if !slices.ContainsFunc(own, Check.isFailing) {
		c.Passing++
	}
	if !slices.ContainsFunc(own, Check.isCritical) {
		c.Serving++
	}
}

// A Service is one service on one node. The node's own checks do not affect it. The zero value
// stands for a service that the node lacks.
type Service struct {
	Name   string
	Checks []Check // of all instances

	Checked  Count // of the instances that have a check, other than that for maintenance
	HasCheck bool  // there is such an instance
	IsMixed  bool  // there is also an instance without a check

	unchecked Count
}

// Count returns how many instances work. An instance without a check looks alive for as long as it is
// registered, so it must not stand in for one that has a check. If no instance has a check, all of them
// together count as one.
func (s Service) Count() Count {
	if s.HasCheck {
		return s.Checked
	}
	return Count{Passing: min(s.unchecked.Passing, 1), Serving: min(s.unchecked.Serving, 1)}
}

// IsFailing reports whether any check of the service is not passing.
func (s Service) IsFailing() bool {
	return slices.ContainsFunc(s.Checks, Check.isFailing)
}

// IsInMaintenance reports whether any instance of the service is in maintenance.
func (s Service) IsInMaintenance() bool {
	return slices.ContainsFunc(s.Checks, Check.isMaintenance)
}

// newService returns the service whose instances have these checks.
func newService(name string, byInstance [][]Check) Service {
	s := Service{Name: name, Checks: slices.Concat(byInstance...)}
	hasUnchecked := false
	for _, own := range byInstance {
		if slices.ContainsFunc(own, Check.watchesService) {
			s.HasCheck = true
			s.Checked.add(own)
		} else {
			hasUnchecked = true
			s.unchecked.add(own)
		}
	}
	s.IsMixed = s.HasCheck && hasUnchecked
	return s
}

// A ServiceKey identifies a service regardless of the case of its name, which Consul ignores.
type ServiceKey string

// ServiceKeyOf returns the key of the service with this name.
func ServiceKeyOf(name string) ServiceKey { return ServiceKey(strings.ToLower(name)) }

// Services holds all services of one node, except for instances that are not meant to stay there.
type Services struct {
	All []Service // sorted by key

	HasChecks bool // whether any instance has a check, even one that All leaves out
	IsServer  bool // the node is one of Consul's servers

	instances map[string]Instance // those in All, by the lower case of the ID
}

// NewServices returns the services of a node that has these instances and checks. instances may omit
// those that have a check.
func NewServices(instances []Instance, all []Check) Services {
	s := Services{
		HasChecks: slices.ContainsFunc(all, Check.watchesService),
		IsServer:  slices.ContainsFunc(instances, Instance.isServer),
		instances: make(map[string]Instance),
	}

	add := func(instance Instance) {
		if instance.staysOnNode() {
			s.instances[strings.ToLower(instance.ID)] = instance
		}
	}
	for _, check := range all {
		if check.IsOfService() {
			add(Instance{ID: check.ServiceID, Service: check.ServiceName})
		}
	}
	for _, instance := range instances { // last, because a check may still have an older name
		add(instance)
	}
	return s.withChecks(all)
}

// withChecks returns s with other checks. It ignores those of the node and of unknown instances.
func (s Services) withChecks(all []Check) Services {
	checksByID := make(map[string][]Check, len(s.instances))
	for _, check := range all {
		id := strings.ToLower(check.ServiceID)
		checksByID[id] = append(checksByID[id], check)
	}

	names := make(map[ServiceKey]string, len(s.instances))
	byInstance := make(map[ServiceKey][][]Check, len(s.instances))
	for _, id := range slices.Sorted(maps.Keys(s.instances)) {
		key := ServiceKeyOf(s.instances[id].Service)
		names[key] = s.instances[id].Service
		byInstance[key] = append(byInstance[key], checksByID[id])
	}

	s.All = make([]Service, 0, len(names))
	for _, key := range slices.Sorted(maps.Keys(names)) {
		s.All = append(s.All, newService(names[key], byInstance[key]))
	}
	return s
}

// Named returns the service with this name, or the zero value.
func (s Services) Named(name string) Service {
	i, isFound := slices.BinarySearchFunc(s.All, ServiceKeyOf(name), func(a Service, b ServiceKey) int {
		return strings.Compare(string(ServiceKeyOf(a.Name)), string(b))
	})
	if !isFound {
		return Service{}
	}
	return s.All[i]
}

func (s Services) checks() []Check {
	var all []Check
	for _, service := range s.All {
		all = append(all, service.Checks...)
	}
	return all
}

// HasUnusualStatus is like [Health.HasUnusualStatus].
func (s Services) HasUnusualStatus() bool {
	return Health{Checks: s.checks()}.HasUnusualStatus()
}

// updatedBy is like [Snapshot.UpdatedBy], for the failing checks of the node.
func (s Services) updatedBy(failing []Check) Services {
	if s.staysPassing(failing) {
		return s
	}
	return s.withChecks(append(asPassing(s.checks()), failing...))
}

// staysPassing reports whether no check was failing, and none is now.
func (s Services) staysPassing(failing []Check) bool {
	return len(failing) == 0 && !slices.ContainsFunc(s.All, Service.IsFailing)
}

// WithCritical returns the services as they are if these checks of the node are critical, and all
// others pass. It adds the instances that only those checks show.
func (s Services) WithCritical(critical []Check) Services {
	if s.staysPassing(critical) {
		return s
	}
	return NewServices(slices.Collect(maps.Values(s.instances)), append(asPassing(s.checks()), critical...))
}

// A ServiceList is an answer about the services of some nodes.
type ServiceList struct {
	ByNode     map[Key]Services // lacks the nodes that the answer lacked
	IsFiltered bool             // Consul said that the token may not read all of the answer
}
