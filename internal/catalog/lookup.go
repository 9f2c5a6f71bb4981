package catalog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
)

const (
	// Up to maxNodeLookUps nodes get a request each. For more nodes, one list of all
	// agents is cheaper.
	maxNodeLookUps = 8

	// ExplainSilence and ServiceNames only improve messages, so they may delay the end of a
	// run by no more than explainTimeout. They retry a list for explainRetryTime.
	explainTimeout   = 2 * time.Second
	explainRetryTime = time.Second

	// A node that joins accepts jobs a moment before the catalog has it and its
	// services. CheckJoined gives the catalog joinTime to catch up, and asks it every
	// joinPollInterval.
	joinTime         = 5 * time.Second
	joinPollInterval = 500 * time.Millisecond
)

// An Explanation says why a node has not acknowledged the job.
type Explanation int

// The explanations. The zero value says that the catalog has none.
const (
	IsDown     Explanation = iota + 1 // gossip cannot reach the node's agent
	HasLeft                           // the catalog no longer has the node
	IsServer                          // it is a Consul server, where remote exec is usually off
	IsOnlyNode                        // it is a server, and the only node of the cluster
)

var lookUpNodes = consul.Operation{
	Action:     "look up silent nodes",
	Permission: listNodes.Permission,
}

// LookUp asks the catalog about silent nodes.
//
// failed has all agents that gossip cannot reach, whether they are in names or not.
// For the other names, known says whether the catalog still has them. A name is not in
// known if that cannot be found out. With an error, LookUp returns what it has found
// out so far.
func LookUp(
	ctx context.Context,
	client *consul.Client,
	names []string,
) (failed []string, known map[string]bool, err error) {
	l := lister{client: client}

	failed, err = l.failedAgents(ctx)
	if err != nil {
		return nil, nil, err
	}

	if len(names) > maxNodeLookUps {
		known, err = l.lookUpTogether(ctx, names)
	} else {
		known, err = l.lookUpEach(ctx, names, failed)
	}
	return failed, known, err
}

// failedAgents returns the agents that gossip cannot reach.
func (l lister) failedAgents(ctx context.Context) ([]string, error) {
	var checks []struct{ Node string }
	_, err := l.list(ctx, lookUpNodes, "/v1/health/state/critical", serfHealthFilter, &checks)
	if err != nil {
		return nil, err
	}

	var failed []string
	for _, check := range checks {
		failed = append(failed, check.Node)
	}
	return failed, nil
}

// lookUpTogether returns the result known of LookUp, from one list of all agents.
func (l lister) lookUpTogether(ctx context.Context, names []string) (map[string]bool, error) {
	known := make(map[string]bool)

	agents, err := l.agents(ctx)
	if err != nil {
		return known, err
	}

	for i, agent := range agents.Respell(names) {
		status, isListed := agents[agent]
		if status != api.HealthCritical {
			known[names[i]] = isListed
		}
	}
	return known, nil
}

// lookUpEach returns the result known of LookUp, with a request for each name that has
// not failed.
func (l lister) lookUpEach(ctx context.Context, names, failed []string) (map[string]bool, error) {
	known := make(map[string]bool)
	for _, name := range names {
		if slices.Contains(failed, name) || !isPathSafe(name) {
			continue
		}

		var checks []struct{ Node string }
		endpoint := "/v1/health/node/" + name
		isComplete, err := l.list(ctx, lookUpNodes, endpoint, serfHealthFilter, &checks)
		if err != nil {
			return known, err
		}

		// An empty list proves nothing if the token may have hidden the node.
		isListed := len(checks) > 0
		if isListed || isComplete {
			known[name] = isListed
		}
	}
	return known, nil
}

// ExplainSilence returns why nodes have not acknowledged the job, as far as the catalog
// says that within two seconds. The result may lack some of the names, and have others.
func ExplainSilence(ctx context.Context, client *consul.Client, names []string) map[string]Explanation {
	ctx, cancel := consul.WithTimeout(ctx, explainTimeout)
	defer cancel()

	// Partial results are useful, so neither error ends the function.
	failed, known, err := LookUp(ctx, client, names)
	if err != nil {
		client.Log.Debug("the catalog does not say why nodes are silent", "error", err)
	}
	l := lister{client: client, retryFor: explainRetryTime}
	servers, _ := l.servers(ctx, listServers) // the token need not show them

	// A later reason replaces an earlier one: that a server is down matters more than
	// that it is a server.
	reasons := make(map[string]Explanation)
	for _, name := range servers {
		reasons[name] = IsServer
	}
	if len(servers) == 1 && slices.Equal(names, servers) && l.hasOneAgent(ctx) {
		reasons[servers[0]] = IsOnlyNode
	}
	for name, isListed := range known {
		if !isListed {
			reasons[name] = HasLeft
		}
	}
	for _, name := range failed {
		reasons[name] = IsDown
	}
	return reasons
}

// ServiceNames returns the names of all services that the token shows. It is for messages, and returns
// nil if the catalog does not answer within two seconds.
func ServiceNames(ctx context.Context, client *consul.Client) []string {
	ctx, cancel := consul.WithTimeout(ctx, explainTimeout)
	defer cancel()

	var tagsByName map[string][]string
	l := lister{client: client, retryFor: explainRetryTime}
	if _, err := l.list(ctx, listServices, "/v1/catalog/services", "", &tagsByName); err != nil {
		return nil
	}
	return slices.Collect(maps.Keys(tagsByName))
}

// hasOneAgent reports whether the cluster certainly has only one agent, alive or not.
func (l lister) hasOneAgent(ctx context.Context) bool {
	agents, err := l.agents(ctx)
	return err == nil && len(agents) == 1
}

// CheckJoined returns an error if one of the named nodes, which have acknowledged the
// job unexpectedly, does not match the selection. Those that do match have joined
// during the run. It waits up to five seconds for the catalog to list them, and returns
// nil if the catalog is unavailable. It may overwrite the elements of names.
func CheckJoined(ctx context.Context, client *consul.Client, want Selection, names []string) error {
	want.NoDown = false // a node may have joined, and failed since

	began := time.Now()
	for {
		// A token that hides nodes is one of the causes to report, so that error does
		// not excuse them.
		found, err := Find(ctx, client, consul.StartRetryTime, want)
		names = slices.DeleteFunc(names, found.contains)
		isUnavailable := err != nil && !errors.Is(err, consul.ErrPermissionDenied)
		if len(names) == 0 || isUnavailable {
			return nil
		}

		if time.Since(began) >= joinTime || ctx.Err() != nil {
			return fmt.Errorf("%s acknowledged the job, and was not selected: "+
				"it may be leaving the cluster, another program may have sent it the event, "+
				"or the token hides it, and perhaps others",
				names[0])
		}
		consul.Sleep(ctx, joinPollInterval) // if ctx ends, the next Find fails
	}
}

// contains reports whether name is one of the nodes, alive or down.
func (n Nodes) contains(name string) bool {
	hasName := func(down DownNode) bool { return down.Name == name }
	return slices.Contains(n.Names, name) || slices.ContainsFunc(n.Down, hasName)
}
