// Package catalog asks Consul's catalog which nodes to expect, and which of the
// silent ones are gone. It knows nothing of runs and options.
package catalog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
)

// A Selection says which nodes to expect. A node has to pass all fields.
type Selection struct {
	Names       []string                            // in their order; nil for all nodes, by name
	Node        func(name string) bool              // passes nodes by their names; nil for all
	Service     func(id string, tags []string) bool // passes nodes by one of their services; nil for all
	Expression  string                              // in Consul's filter language, or empty
	ServiceName string                              // the name of a service that the node has, or empty
	NoServers   bool                                // leaves out Consul's own servers
	NoDown      bool                                // leaves out nodes that are down
	Acked       func(name string) bool              // passes nodes that only have to pass Names; nil for none
}

// Nodes are the nodes that should answer a job.
type Nodes struct {
	Names       []string   // those that are alive
	Down        []DownNode // those that can't answer
	Servers     []string   // with Selection.NoServers, Consul's own servers
	OnlyServers bool       // there are no others
}

// An DownNode is a node that should answer and can't.
type DownNode struct {
	Name   string
	Reason error
}

// ErrDown is the reason of an agent that gossip can't reach.
var ErrDown = errors.New("is down")

// Find returns the selected nodes. It repeats failing requests for patience, or for
// consul.SessionLife if patience is 0.
//
// If the token does not show the whole catalog, the error wraps
// consul.ErrPermissionDenied, because other nodes may answer too. If the token hides
// only services, Find also returns the nodes that pass the rest of the selection.
func Find(ctx context.Context, client *consul.Client, patience time.Duration, want Selection) (found Nodes, err error) {
	l := lister{client, patience}
	if want.NoServers {
		if found.Servers, err = l.servers(ctx, listServers); err != nil {
			return found, err
		}
	}
	agents, err := l.agents(ctx)
	if err != nil {
		return found, err
	}
	taken := func(name string) bool { return want.Acked != nil && agents[name] != "" && want.Acked(name) }
	names, err := l.selected(ctx, want, agents, taken)
	for _, name := range names {
		switch health := agents[name]; {
		case slices.Contains(found.Servers, name) && !taken(name):
			found.OnlyServers = found.OnlyServers || health == api.HealthPassing
		case health == api.HealthPassing:
			found.Names = append(found.Names, name)
		case health == "":
			found.Down = append(found.Down, DownNode{name, l.whyUnknown(name, agents)})
		default:
			found.Down = append(found.Down, DownNode{name, ErrDown})
		}
	}
	found.OnlyServers = found.OnlyServers && found.Names == nil
	return found, err
}

// selected returns the names that pass a selection, servers too. A name without an
// agent passes all that only the catalog could tell.
func (l lister) selected(ctx context.Context, want Selection, agents map[string]string, taken func(string) bool) (names []string, err error) {
	if names = slices.Clone(want.Names); names == nil {
		names = slices.Sorted(maps.Keys(agents))
	}
	alive := func(name string) bool { return agents[name] == api.HealthPassing }
	keep := func(passes func(name string) bool) {
		names = slices.DeleteFunc(names, func(name string) bool { return agents[name] != "" && !taken(name) && !passes(name) })
	}
	if want.Node != nil {
		names = slices.DeleteFunc(names, func(name string) bool { return !taken(name) && !want.Node(name) })
	}
	if want.NoDown {
		keep(alive)
	}
	if want.Expression != "" || want.ServiceName != "" {
		passes, err := l.byEntry(ctx, want, agents)
		if err != nil {
			return nil, err
		}
		keep(passes)
	}
	known := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return agents[name] == "" })
	if want.Service == nil || len(known) == 0 {
		return names, nil
	}
	services, err := l.services(ctx, known)
	if err == nil {
		keep(func(name string) bool {
			return slices.ContainsFunc(services[name], func(s service) bool { return s.Service != leaders && want.Service(s.ID, s.Tags) })
		})
	} else if !slices.ContainsFunc(names, alive) {
		err = nil // none is alive anyway
	}
	return names, err
}

// byEntry returns which nodes pass the fields Expression and Has.
func (l lister) byEntry(ctx context.Context, want Selection, agents map[string]string) (passes func(string) bool, err error) {
	var matching, having map[string]bool
	if err = l.checkServers(ctx, agents); err == nil && want.Expression != "" {
		matching, err = l.nodes(ctx, listNodes, "", want.Expression)
	}
	if err == nil && want.ServiceName != "" {
		op := consul.Operation{Action: listServices.Action, Permission: fmt.Sprintf("node:read on every node and service:read on %q", want.ServiceName)}
		if having, err = l.nodes(ctx, op, want.ServiceName, ""); err == nil && len(having) == 0 {
			_, err = l.servers(ctx, op)
		}
	}
	return func(name string) bool { return (matching == nil || matching[name]) && (having == nil || having[name]) }, err
}

// whyUnknown returns the reason of a node that the catalog does not have. If exactly one
// agent has a name that differs only in case or domain, whyUnknown suggests that name.
func (l lister) whyUnknown(name string, agents map[string]string) error {
	host := func(name string) string {
		name, _, _ = strings.Cut(name, ".")
		return strings.ToLower(name)
	}
	var alike []string
	for agent := range agents {
		if host(agent) == host(name) {
			alike = append(alike, agent)
		}
	}
	hint := ""
	if len(alike) == 1 {
		hint = fmt.Sprintf(": did you mean %s?", alike[0])
	}
	return fmt.Errorf("the catalog%s has no such agent%s", l.InDatacenter(), hint)
}

// agents returns what gossip says of each agent's health. A node without the check
// serfHealth has no agent: something else put it into the catalog.
func (l lister) agents(ctx context.Context) (map[string]string, error) {
	var checks []struct{ Node, Status string }
	whole, err := l.list(ctx, listNodes, "/v1/health/state/any", isSerfHealth, &checks)
	if err == nil && len(checks) == 0 {
		err = l.hidden(listNodes) // every datacenter has a server
	} else if err == nil && !whole {
		// It may have left out checks of services, which don't matter here.
		_, err = l.nodes(ctx, listNodes, "", "")
	}
	agents := make(map[string]string, len(checks))
	for _, check := range checks {
		agents[check.Node] = check.Status
	}
	return agents, err
}

// checkServers returns an error if none of the agents is a server. Every datacenter has
// a server, so the token hides nodes. Consul does not always say so itself: versions
// before 1.11 never do, and no version does if there is no token. Any token may read the
// names of the servers.
func (l lister) checkServers(ctx context.Context, agents map[string]string) error {
	var datacenters []api.CoordinateDatacenterMap
	op := consul.Operation{Action: "list servers", RetryFor: l.patience}
	err := l.Do(ctx, op, func(ctx context.Context) error {
		_, err := l.API.Raw().Query("/v1/coordinate/datacenters", &datacenters, l.Query(ctx))
		return err
	})
	if errors.Is(err, consul.ErrPermissionDenied) {
		return nil // the agent has disable_coordinates
	}
	for _, dc := range datacenters {
		if l.Datacenter != "" && l.Datacenter != dc.Datacenter {
			continue
		}
		for _, server := range dc.Coordinates {
			if _, known := agents[server.Node]; known {
				return nil
			}
			err = l.hidden(listNodes)
		}
	}
	return err
}
