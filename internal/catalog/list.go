package catalog

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/url"
	"path"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/consulexec/consulexec/internal/consul"
)

// The lists of the catalog, and the permissions that show all of them.
var (
	listNodes    = consul.Operation{Action: "list nodes", Permission: "node:read on every node"}
	listServices = consul.Operation{Action: "list services", Permission: "node:read on every node and service:read on every service"}
	listServers  = consul.Operation{Action: "list servers", Permission: `node:read on every node and service:read on "consul"`}
)

// isSerfHealth selects the check by which agents judge each other.
const isSerfHealth = `CheckID == "serfHealth"`

// lister requests the lists of the catalog.
type lister struct {
	*consul.Client
	patience time.Duration // how long lists may go on failing; consul.SessionLife if 0
}

// list requests a list and decodes it into out, which is a pointer to a slice or a
// struct. whole is false if the token hides a part of the list.
func (l lister) list(ctx context.Context, op consul.Operation, path, filter string, out any) (whole bool, err error) {
	op.RetryFor, op.Background = l.patience, true // a catalog that fails must not keep silent nodes alive
	err = l.Do(ctx, op, func(ctx context.Context) error {
		q := l.Query(ctx)
		q.Filter = filter
		meta, err := l.API.Raw().Query(path, out, q)
		if err != nil {
			return err
		}
		whole = !meta.ResultsFilteredByACLs
		got := reflect.ValueOf(out).Elem()
		return consul.CheckAnswer(meta, got.IsZero() || got.Kind() == reflect.Slice && got.Len() == 0)
	})
	return whole, err
}

// listAll is list for a list that the token has to show in full.
func (l lister) listAll(ctx context.Context, op consul.Operation, path, filter string, out any) error {
	whole, err := l.list(ctx, op, path, filter, out)
	if err == nil && !whole {
		err = l.hidden(op)
	}
	return err
}

// hidden returns the error of a list that the token does not show in full.
func (l lister) hidden(op consul.Operation) error {
	return fmt.Errorf("%s%s: %w", op.Action, l.InDatacenter(), l.Denied(op))
}

// fitsPath reports whether a node's name can be in a request's path as it is.
func fitsPath(name string) bool {
	return url.PathEscape(name) == name && path.Clean("/"+name) == "/"+name
}

// leaders is a service that each datacenter has. The leader puts it into the
// catalog, and the servers' own agents do not know it, so no filter of an event
// matches it.
const leaders = "consul"

// Up to maxServiceLists nodes get a request each for their services. For more nodes,
// one list has all services and all checks of the cluster: 15 MB for 20,000 checks.
const maxServiceLists = 64

// A service is registered with an agent.
type service struct {
	ID, Service string
	Tags        []string
}

// services returns the services of these nodes, perhaps of others too. It does not
// use lists by a service's name, because agents match IDs.
func (l lister) services(ctx context.Context, names []string) (map[string][]service, error) {
	if len(names) > maxServiceLists || slices.ContainsFunc(names, func(name string) bool { return !fitsPath(name) }) {
		return l.allServices(ctx)
	}
	if _, err := l.servers(ctx, listServices); err != nil {
		return nil, err
	}
	answers := make([]struct{ Services []service }, len(names))
	errs := make([]error, len(names))
	var lists sync.WaitGroup
	for i, name := range names {
		lists.Go(func() {
			errs[i] = l.listAll(ctx, listServices, "/v1/catalog/node-services/"+name, "", &answers[i])
		})
	}
	lists.Wait()
	services := make(map[string][]service)
	for i, name := range names {
		services[name] = answers[i].Services
	}
	return services, cmp.Or(errs...)
}

// allServices returns the services of all nodes. The documented lists have no IDs, or
// are for one node or service each. So it requests the list that Consul's web UI uses.
func (l lister) allServices(ctx context.Context) (map[string][]service, error) {
	var nodes []struct {
		Node, PeerName string
		Services       []service
	}
	if err := l.listAll(ctx, listServices, "/v1/internal/ui/nodes", "", &nodes); err != nil {
		return nil, err
	}
	services := make(map[string][]service, len(nodes))
	whole := false
	for _, n := range nodes {
		if n.PeerName == "" { // otherwise it is a node of another cluster
			services[n.Node] = n.Services
		}
		whole = whole || slices.ContainsFunc(n.Services, func(s service) bool { return s.Service == leaders })
	}
	if !whole {
		return nil, l.hidden(listServices)
	}
	return services, nil
}

// servers returns the names of Consul's own servers. There is an error if the token shows
// none of them: then it shows no service at all.
func (l lister) servers(ctx context.Context, op consul.Operation) ([]string, error) {
	names, err := l.nodes(ctx, op, leaders, "")
	if err == nil && len(names) == 0 {
		err = l.hidden(op)
	}
	return slices.Sorted(maps.Keys(names)), err
}

// nodes returns the nodes that have the service with this name, well or not, and
// satisfy the filter. Each of the two may be empty.
func (l lister) nodes(ctx context.Context, op consul.Operation, service, filter string) (map[string]bool, error) {
	path := "/v1/catalog/nodes"
	if service != "" {
		path = "/v1/catalog/service/" + service
	}
	var entries []struct{ Node, ServiceName string }
	err := l.listAll(ctx, op, path, filter, &entries)
	names := make(map[string]bool, len(entries))
	for _, e := range entries {
		if e.ServiceName == service { // Consul ignores the case of the name
			names[e.Node] = true
		}
	}
	return names, err
}
