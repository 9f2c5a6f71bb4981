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

// staysOnNode reports whether the instance is expected back after its node has restarted. Nomad moves
// its tasks to other nodes, and the leader decides where the service of Consul's servers is listed.
func (i Instance) staysOnNode() bool {
	isServer := i.ID == serversService && i.Service == serversService
	return !isServer && !strings.HasPrefix(i.ID, nomadPrefix)
}

// Services holds all services of one node, except for instances that are not meant to stay there.
// The node's own checks do not affect them. Like Consul, it ignores the case of names and IDs.
type Services struct {
	instances map[string]Instance // by the lower case of the ID
	checks    []Check             // of those instances

	HasChecks bool // whether any instance has a check, even one that Services leaves out
}

// NewServices returns the services of a node that has these instances and checks. instances may omit
// those that have a check.
func NewServices(instances []Instance, all []Check) Services {
	s := Services{
		instances: make(map[string]Instance),
		HasChecks: slices.ContainsFunc(all, Check.watchesService),
	}
	for _, instance := range instances {
		if instance.staysOnNode() {
			s.instances[strings.ToLower(instance.ID)] = instance
		}
	}

	for _, check := range all {
		instance := Instance{ID: check.ServiceID, Service: check.ServiceName}
		if !check.IsOfService() || !instance.staysOnNode() {
			continue
		}
		s.checks = append(s.checks, check)
		if s.serviceOf(check) == "" {
			s.instances[strings.ToLower(instance.ID)] = instance
		}
	}
	return s
}

// serviceOf returns the name of the service to which a check belongs, or "" if s lacks its instance.
func (s Services) serviceOf(check Check) string {
	return s.instances[strings.ToLower(check.ServiceID)].Service
}

// Names returns the sorted names of the services that have a passing instance, and of those that have
// none. An instance is passing if all of its checks are, so also if it has no check.
func (s Services) Names() (passing, failing []string) {
	isPassing := s.arePassing()
	spellings := make(map[string]string)
	for _, id := range slices.Sorted(maps.Keys(s.instances)) {
		name := s.instances[id].Service
		spellings[strings.ToLower(name)] = name
	}

	for _, name := range slices.Sorted(maps.Values(spellings)) {
		if isPassing[strings.ToLower(name)] {
			passing = append(passing, name)
		} else {
			failing = append(failing, name)
		}
	}
	return passing, failing
}

// arePassing returns the set of the services that have a passing instance, in lower case.
func (s Services) arePassing() map[string]bool {
	isFailing := make(map[string]bool)
	for _, check := range s.checks {
		if check.isFailing() {
			isFailing[strings.ToLower(check.ServiceID)] = true
		}
	}

	isPassing := make(map[string]bool)
	for id, instance := range s.instances {
		if !isFailing[id] {
			isPassing[strings.ToLower(instance.Service)] = true
		}
	}
	return isPassing
}

// NotPassing returns those of the named services that have no passing instance.
func (s Services) NotPassing(names []string) []string {
	isPassing := s.arePassing()
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		return isPassing[strings.ToLower(name)]
	})
}

// ChecksOf returns the checks of the named services.
func (s Services) ChecksOf(names ...string) []Check {
	isNamed := make(map[string]bool, len(names))
	for _, name := range names {
		isNamed[strings.ToLower(name)] = true
	}
	return slices.DeleteFunc(slices.Clone(s.checks), func(check Check) bool {
		return !isNamed[strings.ToLower(s.serviceOf(check))]
	})
}

// HasUnusualStatus is like [Health.HasUnusualStatus].
func (s Services) HasUnusualStatus() bool {
	return Health{Checks: s.checks}.HasUnusualStatus()
}

// updatedBy is like [Snapshot.UpdatedBy], for the failing checks of the node.
func (s Services) updatedBy(failing []Check) Services {
	s.checks = asPassing(s.checks)
	for _, check := range failing {
		if s.serviceOf(check) != "" {
			s.checks = append(s.checks, check)
		}
	}
	return s
}
