package catalog

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/consulexec/consulexec/internal/checks"
	"github.com/consulexec/consulexec/internal/consul"
)

// nodeCheckFilter selects the checks that belong to a node, and not to one of its services.
const nodeCheckFilter = `ServiceID == ""`

// ReadHealth returns the checks of all nodes. If service is not empty, it returns only the nodes that
// have the service with this name, and also the checks of its instances. That takes one request.
//
// The snapshot also has the needed nodes. If one of them lacks the service, it takes a second request to
// learn whether it has left or is in maintenance. Neither request is retried.
func ReadHealth(
	ctx context.Context, client *consul.Client, service string, needed []string,
) (checks.Snapshot, error) {
	r := healthReader{client: client, service: service, send: client.Try}
	return r.read(ctx, needed)
}

// FindHealth is [ReadHealth] for the start of a call. Like [Find], it retries each request for retryFor.
func FindHealth(
	ctx context.Context, client *consul.Client, retryFor time.Duration, service string, needed []string,
) (checks.Snapshot, error) {
	r := healthReader{client: client, service: service, send: client.Do, retryFor: retryFor}
	return r.read(ctx, needed)
}

// A healthReader makes the requests for one snapshot.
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
	for _, name := range needed {
		if snapshot.Lacks(name) {
			snapshot.SetNode(name, ofNodes[checks.KeyOf(name)])
		}
	}
	return snapshot, nil
}

// addInstances adds all instances of the service to a snapshot.
func (r healthReader) addInstances(ctx context.Context, snapshot *checks.Snapshot) error {
	var instances []struct {
		Node    struct{ Node string }
		Service Service
		Checks  []checks.Check
	}
	if err := r.get(ctx, "/v1/health/service/"+r.service, "", &instances); err != nil {
		return err
	}

	for _, instance := range instances {
		if instance.Service.Name == r.service { // Consul ignores the case of the name
			snapshot.AddInstance(instance.Node.Node, instance.Service.ID, instance.Checks)
		}
	}
	return nil
}

// nodeChecks returns the checks of all nodes, without those of their services.
func (r healthReader) nodeChecks(ctx context.Context) (map[checks.Key][]checks.Check, error) {
	var all []checks.Check
	if err := r.get(ctx, "/v1/health/state/any", nodeCheckFilter, &all); err != nil {
		return nil, err
	}

	byNode := make(map[checks.Key][]checks.Check)
	for _, check := range all {
		key := checks.KeyOf(check.Node)
		byNode[key] = append(byNode[key], check)
	}
	return byNode, nil
}

// get requests a list that is up to date, and decodes it into out.
//
// It is no blocking query, because a client agent has answered one with the status 200 while its only
// server was frozen. It is consistent, because discovery_max_stale makes stale answers the default.
func (r healthReader) get(ctx context.Context, endpoint, filter string, out any) error {
	op := consul.Operation{
		Action:     "read the health of nodes",
		Permission: listNodes.Permission,
		RetryFor:   r.retryFor,
	}
	if r.service != "" {
		op.Permission += fmt.Sprintf(" and service:read on %q", r.service)
	}

	return r.send(ctx, op, func(ctx context.Context) error {
		query := r.client.Query(ctx)
		query.Filter = filter
		query.RequireConsistent = true

		meta, err := r.client.API.Raw().Query(endpoint, out, query)
		if err != nil {
			return err
		}
		return consul.CheckAnswer(meta, isEmpty(out))
	})
}
