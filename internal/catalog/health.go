package catalog

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/checks"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/wire"
)

// nodeCheckFilter selects the checks that belong to a node, and not to one of its services.
const nodeCheckFilter = `ServiceID == ""`

// A HealthScope says what a full poll reads.
type HealthScope struct {
	Service    string   // or empty
	Needed     []string // the nodes that the snapshot must cover even if they lack the service
	ServicesOf []string // the nodes whose services the snapshot must list; see [ReadServices]

	// AllCritical adds the critical checks of all services, at no further request. Service must be empty.
	AllCritical bool
}

// ReadHealth returns the checks of all nodes. If scope.Service is not empty, it instead returns the
// checks of the nodes that have this service, together with the checks of the service's instances.
// Either form takes one request.
//
// If a node in scope.Needed lacks the service, ReadHealth makes a second request, to learn whether
// the node has left or is in maintenance. No request is retried.
func ReadHealth(ctx context.Context, client *consul.Client, scope HealthScope) (checks.Snapshot, error) {
	r := healthReader{client: client, service: scope.Service, send: client.Try}
	return r.readAll(ctx, scope)
}

// FindHealth is like [ReadHealth], but is for the start of a call. Like [Find], it retries each
// request for retryFor. If scope.AllCritical is set, the snapshot also lists the services of all other
// nodes, and Consul's servers.
func FindHealth(
	ctx context.Context, client *consul.Client, retryFor time.Duration, scope HealthScope,
) (checks.Snapshot, error) {
	r := healthReader{client: client, service: scope.Service, send: client.Do, retryFor: retryFor}
	r.keepsAllNodes = scope.AllCritical
	snapshot, err := r.readAll(ctx, scope)
	if err != nil || !scope.AllCritical {
		return snapshot, err
	}

	if err := r.addOtherNodes(ctx, &snapshot); err != nil {
		return checks.Snapshot{}, err
	}
	if slices.ContainsFunc(snapshot.Names(), snapshot.IsServer) {
		return snapshot, nil
	}

	// The list of the web UI is blocked, or the token may not read the servers' service.
	servers, err := lister{client: client, retryFor: retryFor}.serversByCoordinates(ctx)
	snapshot.SetServers(servers)
	return snapshot, err
}

// ReadServices returns all services of the named nodes, as far as the token may see them. It takes
// one request for several hundred nodes, which is not retried.
func ReadServices(ctx context.Context, client *consul.Client, names []string) (checks.ServiceList, error) {
	r := healthReader{client: client, send: client.Try}
	return r.servicesOf(ctx, names)
}

// ReadNodeChecks returns the checks of all nodes, without those of their services. This is the
// second request of [ReadHealth].
func ReadNodeChecks(ctx context.Context, client *consul.Client) (map[checks.Key][]checks.Check, error) {
	r := healthReader{client: client, send: client.Try}
	all, _, err := r.checksWithStatus(ctx, api.HealthAny, nodeCheckFilter)
	if err != nil {
		return nil, err
	}
	return checks.ByNode(all), nil
}

// ReadRegistrationIndex returns an index that changes whenever a node or an instance is registered
// or deregistered anywhere in the datacenter, or a node's check is deleted. A change in the status
// or output of a check does not affect the index. The index is never 0 if the error is nil. The
// request is not retried.
func ReadRegistrationIndex(ctx context.Context, client *consul.Client) (uint64, error) {
	r := healthReader{client: client, send: client.Try}

	// Only the index matters, so filter by metadata that no node has. Consul can answer that query
	// without visiting any node.
	noNode := healthQuery{
		endpoint: "/v1/catalog/services",
		nodeMeta: map[string]string{"consulexec": "no-node"},
	}
	var services map[string][]string
	meta, err := r.get(ctx, noNode, &services)
	return meta.LastIndex, err
}

// ReadFailing returns the checks that are warning or critical. The result covers at least the checks
// that [ReadHealth] returns for scope. ReadFailing makes two or three requests, which are not
// retried. A check that changes between them may appear more than once.
//
// The requests are cheap, because Consul indexes checks by status. However, an empty result does not
// prove that all checks are passing: it is also empty if the token hides everything.
func ReadFailing(ctx context.Context, client *consul.Client, scope HealthScope) ([]checks.Check, error) {
	r := healthReader{client: client, service: scope.Service, send: client.Try}
	filter := checkFilter(scope)

	warnings, warningsMeta, err := r.checksWithStatus(ctx, api.HealthWarning, filter)
	if err != nil {
		return nil, err
	}
	critical, criticalMeta, err := r.checksWithStatus(ctx, api.HealthCritical, filter)
	if err != nil {
		return nil, err
	}
	if warningsMeta.LastIndex == criticalMeta.LastIndex {
		return slices.Concat(warnings, critical), nil
	}

	// Some check changed between the two requests. If it went from critical to warning, it is in
	// neither answer, so read the warnings again.
	laterWarnings, _, err := r.checksWithStatus(ctx, api.HealthWarning, filter)
	if err != nil {
		return nil, err
	}
	return slices.Concat(warnings, critical, laterWarnings), nil
}

// A healthReader makes the requests of one poll.
type healthReader struct {
	client   *consul.Client
	service  string // or empty
	send     func(context.Context, consul.Operation, func(context.Context) error) error
	retryFor time.Duration

	keepsAllNodes bool // servicesOf also returns the nodes that it happened to receive
	isListBlocked bool // see listNodes; finding that out again could take all of retryFor
}

// readAll makes the requests of a full poll. It fails if the list of services lacks a node that has
// an agent, because the node would seem to have no service to watch.
func (r *healthReader) readAll(ctx context.Context, scope HealthScope) (checks.Snapshot, error) {
	const attempts = 2 // the node may have left between the two lists

	var missing string
	for range attempts {
		snapshot, err := r.readWithServices(ctx, scope)
		if err != nil {
			return checks.Snapshot{}, err
		}

		i := slices.IndexFunc(scope.ServicesOf, snapshot.LacksServicesOf)
		if i < 0 {
			return snapshot, nil
		}
		missing = scope.ServicesOf[i]
	}

	const format = "read the services of nodes: %w: the answer lacks %q, although that node has an agent"
	return checks.Snapshot{}, fmt.Errorf(format, consul.ErrUnavailable, missing)
}

func (r *healthReader) readWithServices(ctx context.Context, scope HealthScope) (checks.Snapshot, error) {
	snapshot, err := r.read(ctx, scope)
	if err != nil {
		return checks.Snapshot{}, err
	}
	services, err := r.servicesOf(ctx, scope.ServicesOf)
	if err != nil {
		return checks.Snapshot{}, err
	}

	snapshot.SetServices(services)
	return snapshot, nil
}

// addOtherNodes adds the services that a snapshot lacks. A node that the answer omits has just left.
func (r *healthReader) addOtherNodes(ctx context.Context, snapshot *checks.Snapshot) error {
	isComplete := func(name string) bool { return !snapshot.LacksServicesOf(name) }
	others := slices.DeleteFunc(snapshot.Names(), isComplete)
	slices.Sort(others)

	list, err := r.servicesOf(ctx, others)
	if err != nil {
		return err
	}

	// What the token hides only on these nodes cannot be harmed by the run, so ignore list.IsFiltered.
	snapshot.SetServices(checks.ServiceList{ByNode: list.ByNode})
	return nil
}

func (r *healthReader) read(ctx context.Context, scope HealthScope) (checks.Snapshot, error) {
	var snapshot checks.Snapshot
	if r.service != "" {
		err := r.addInstances(ctx, &snapshot)
		if err != nil || !slices.ContainsFunc(scope.Needed, snapshot.Lacks) {
			return snapshot, err
		}
	}

	filter := nodeCheckFilter
	if scope.AllCritical {
		filter += ` or Status == "critical"`
	}
	all, _, err := r.checksWithStatus(ctx, api.HealthAny, filter)
	if err != nil {
		return checks.Snapshot{}, err
	}

	snapshot.SetCritical(all)
	ofNodes := checks.ByNode(slices.DeleteFunc(all, checks.Check.IsOfService))
	if r.service == "" {
		for _, own := range ofNodes {
			snapshot.AddInstance(own[0].Node, "", own) // see checks.Level
		}
	}
	snapshot.AddLacking(scope.Needed, ofNodes)
	return snapshot, nil
}

// addInstances adds all instances of the service to a snapshot. Consul ignores the case of its name.
func (r *healthReader) addInstances(ctx context.Context, snapshot *checks.Snapshot) error {
	var instances []struct {
		Node    struct{ Node string }
		Service Service
		Checks  []checks.Check
	}
	query := healthQuery{endpoint: "/v1/health/service/" + r.service}
	if _, err := r.get(ctx, query, &instances); err != nil {
		return err
	}

	for _, instance := range instances {
		snapshot.AddInstance(instance.Node.Node, instance.Service.ID, instance.Checks)
	}
	return nil
}

// A listedNode is a node with its services and checks.
type listedNode struct {
	Node     string
	PeerName string // set for a node of another cluster
	Services []checks.Instance
	Checks   []checks.Check
}

// servicesOf implements [ReadServices].
func (r *healthReader) servicesOf(ctx context.Context, names []string) (checks.ServiceList, error) {
	isWanted := make(map[checks.Key]bool, len(names))
	for _, name := range names {
		isWanted[checks.KeyOf(name)] = true
	}

	list := checks.ServiceList{ByNode: make(map[checks.Key]checks.Services, len(names))}
	for _, filter := range nodeFilters(names) {
		listed, meta, err := r.listNodes(ctx, filter)
		if err != nil {
			return checks.ServiceList{}, err
		}

		list.IsFiltered = list.IsFiltered || meta.ResultsFilteredByACLs
		for _, node := range listed {
			key := checks.KeyOf(node.Node)
			if (isWanted[key] || r.keepsAllNodes) && node.PeerName == "" {
				list.ByNode[key] = checks.NewServices(node.Services, node.Checks)
			}
		}
	}
	return list, nil
}

// listNodes returns the nodes that match a filter. It requests the list that Consul's web UI uses,
// because no other list of several nodes shows the services that have no check. If an agent or a
// gateway refuses that list, listNodes does without those services.
func (r *healthReader) listNodes(ctx context.Context, filter string) ([]listedNode, api.QueryMeta, error) {
	var listed []listedNode
	if !r.isListBlocked {
		meta, err := r.get(ctx, healthQuery{endpoint: "/v1/internal/ui/nodes", filter: filter}, &listed)
		if !isBlocked(err) {
			return listed, meta, err
		}
		r.isListBlocked = true
	}

	all, meta, err := r.checksWithStatus(ctx, api.HealthAny, filter)
	for _, own := range checks.ByNode(all) {
		listed = append(listed, listedNode{Node: own[0].Node, Checks: own})
	}
	return listed, meta, err
}

// nodeFilters returns filter expressions that together select at least the named nodes, whatever the
// case of their names. The expression "" selects all nodes.
func nodeFilters(names []string) []string {
	const (
		// Gateways commonly accept URLs of 8 KB, and escaping can make a pattern three times as long.
		maxPatternLength = 2500

		// A server visits all nodes for each request, so at some point one long answer is cheaper.
		maxFilters = 8
	)

	var filters []string
	fits := func(pattern string) bool { return len(pattern) <= maxPatternLength }
	for _, group := range wire.GroupNames(names, fits) {
		pattern := wire.NameFilter(group)
		if len(filters) == maxFilters || !strconv.CanBackquote(pattern) {
			return []string{""}
		}
		filters = append(filters, "Node matches `(?i)"+pattern+"`")
	}
	return filters
}

// checksWithStatus returns the checks that have the given status and match filter. The index of the
// answer changes whenever any check changes.
func (r *healthReader) checksWithStatus(
	ctx context.Context, status, filter string,
) ([]checks.Check, api.QueryMeta, error) {
	var found []checks.Check
	meta, err := r.get(ctx, healthQuery{endpoint: "/v1/health/state/" + status, filter: filter}, &found)
	return found, meta, err
}

// checkFilter returns a filter expression that selects the checks of nodes and those of
// scope.Service, whatever the case of its name. If that name cannot be quoted, or if scope covers
// other services, checkFilter returns "", which selects all checks.
func checkFilter(scope HealthScope) string {
	switch {
	case scope.AllCritical || !strconv.CanBackquote(scope.Service):
		return ""
	case scope.Service == "":
		return nodeCheckFilter
	default:
		return nodeCheckFilter + " or ServiceName matches `(?i)^" + regexp.QuoteMeta(scope.Service) + "$`"
	}
}

// A healthQuery says which list a healthReader requests.
type healthQuery struct {
	endpoint string
	filter   string            // or empty
	nodeMeta map[string]string // or nil
}

// get requests an up-to-date list, decodes it into out, and returns what the headers say.
//
// It does not use a blocking query, because a client agent has been seen to answer one with status
// 200 while its only server was frozen. It asks for a consistent read, because Consul's
// discovery_max_stale setting makes stale answers the default.
func (r *healthReader) get(ctx context.Context, query healthQuery, out any) (api.QueryMeta, error) {
	op := consul.Operation{
		Action:     "read the health of nodes",
		Permission: listNodes.Permission,
		RetryFor:   r.retryFor,
	}
	if r.service != "" {
		op.Permission += fmt.Sprintf(" and service:read on %q", r.service)
	}

	var headers api.QueryMeta
	err := r.send(ctx, op, func(ctx context.Context) error {
		options := r.client.Query(ctx)
		options.Filter = query.filter
		options.NodeMeta = query.nodeMeta
		options.RequireConsistent = true

		meta, err := r.client.API.Raw().Query(query.endpoint, out, options)
		if err != nil {
			return err
		}
		headers = *meta
		return consul.CheckAnswer(meta, isEmpty(out))
	})
	return headers, err
}
