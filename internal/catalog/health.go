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
)

// nodeCheckFilter selects the checks that belong to a node, and not to one of its services.
const nodeCheckFilter = `ServiceID == ""`

// ReadHealth returns the checks of all nodes. If service is not empty, it instead returns the checks
// of the nodes that have this service, together with the checks of the service's instances. Either
// form takes one request.
//
// The snapshot also covers the nodes named in needed. If one of them lacks the service, ReadHealth
// makes a second request, to learn whether the node has left or is in maintenance. Neither request
// is retried.
func ReadHealth(
	ctx context.Context, client *consul.Client, service string, needed []string,
) (checks.Snapshot, error) {
	r := healthReader{client: client, service: service, send: client.Try}
	return r.read(ctx, needed)
}

// FindHealth is like [ReadHealth], but is for the start of a call. Like [Find], it retries each
// request for retryFor.
func FindHealth(
	ctx context.Context, client *consul.Client, retryFor time.Duration, service string, needed []string,
) (checks.Snapshot, error) {
	r := healthReader{client: client, service: service, send: client.Do, retryFor: retryFor}
	return r.read(ctx, needed)
}

// ReadNodeChecks returns the checks of all nodes, without those of their services. This is the
// second request of [ReadHealth].
func ReadNodeChecks(ctx context.Context, client *consul.Client) (map[checks.Key][]checks.Check, error) {
	r := healthReader{client: client, send: client.Try}
	return r.nodeChecks(ctx)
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
	return r.get(ctx, noNode, &services)
}

// ReadFailing returns the checks that are warning or critical. The result covers at least the checks
// of all nodes and, if service is not empty, those of the service. ReadFailing makes two or three
// requests, which are not retried. A check that changes between them may appear more than once.
//
// The requests are cheap, because Consul indexes checks by status. However, an empty result does not
// prove that all checks are passing: it is also empty if the token hides everything.
func ReadFailing(ctx context.Context, client *consul.Client, service string) ([]checks.Check, error) {
	r := healthReader{client: client, service: service, send: client.Try}

	warnings, warningsIndex, err := r.checksWithStatus(ctx, api.HealthWarning)
	if err != nil {
		return nil, err
	}
	critical, criticalIndex, err := r.checksWithStatus(ctx, api.HealthCritical)
	if err != nil {
		return nil, err
	}
	if warningsIndex == criticalIndex {
		return slices.Concat(warnings, critical), nil
	}

	// Some check changed between the two requests. If it went from critical to warning, it is in
	// neither answer, so read the warnings again.
	laterWarnings, _, err := r.checksWithStatus(ctx, api.HealthWarning)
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
}

func (r healthReader) read(ctx context.Context, needed []string) (checks.Snapshot, error) {
	var snapshot checks.Snapshot
	if r.service != "" {
		err := r.addInstances(ctx, &snapshot)
		if err != nil || !slices.ContainsFunc(needed, snapshot.Lacks) {
			return snapshot, err
		}
	}

	ofNodes, err := r.nodeChecks(ctx)
	if err != nil {
		return checks.Snapshot{}, err
	}
	if r.service == "" {
		for _, own := range ofNodes {
			snapshot.AddInstance(own[0].Node, "", own) // see checks.Level
		}
	}
	snapshot.AddLacking(needed, ofNodes)
	return snapshot, nil
}

// addInstances adds all instances of the service to a snapshot. Consul ignores the case of its name.
func (r healthReader) addInstances(ctx context.Context, snapshot *checks.Snapshot) error {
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

// nodeChecks returns the checks of all nodes, without those of their services.
func (r healthReader) nodeChecks(ctx context.Context) (map[checks.Key][]checks.Check, error) {
	var all []checks.Check
	query := healthQuery{endpoint: "/v1/health/state/any", filter: nodeCheckFilter}
	if _, err := r.get(ctx, query, &all); err != nil {
		return nil, err
	}
	return checks.ByNode(all), nil
}

// checksWithStatus returns the checks that have the given status, and an index that changes whenever
// any check changes.
func (r healthReader) checksWithStatus(ctx context.Context, status string) ([]checks.Check, uint64, error) {
	query := healthQuery{endpoint: "/v1/health/state/" + status, filter: checkFilter(r.service)}

	var found []checks.Check
	index, err := r.get(ctx, query, &found)
	return found, index, err
}

// checkFilter returns a filter expression that selects the checks of nodes and, if service is not
// empty, those of the service, whatever the case of its name. If that name cannot be quoted,
// checkFilter returns "", which selects all checks.
func checkFilter(service string) string {
	switch {
	case service == "":
		return nodeCheckFilter
	case strconv.CanBackquote(service):
		return nodeCheckFilter + " or ServiceName matches `(?i)^" + regexp.QuoteMeta(service) + "$`"
	default:
		return ""
	}
}

// A healthQuery says which list a healthReader requests.
type healthQuery struct {
	endpoint string
	filter   string            // or empty
	nodeMeta map[string]string // or nil
}

// get requests an up-to-date list, decodes it into out, and returns the list's index.
//
// It does not use a blocking query, because a client agent has been seen to answer one with status
// 200 while its only server was frozen. It asks for a consistent read, because Consul's
// discovery_max_stale setting makes stale answers the default.
func (r healthReader) get(ctx context.Context, query healthQuery, out any) (uint64, error) {
	op := consul.Operation{
		Action:     "read the health of nodes",
		Permission: listNodes.Permission,
		RetryFor:   r.retryFor,
	}
	if r.service != "" {
		op.Permission += fmt.Sprintf(" and service:read on %q", r.service)
	}

	var index uint64
	err := r.send(ctx, op, func(ctx context.Context) error {
		options := r.client.Query(ctx)
		options.Filter = query.filter
		options.NodeMeta = query.nodeMeta
		options.RequireConsistent = true

		meta, err := r.client.API.Raw().Query(query.endpoint, out, options)
		if err != nil {
			return err
		}
		index = meta.LastIndex
		return consul.CheckAnswer(meta, isEmpty(out))
	})
	return index, err
}
