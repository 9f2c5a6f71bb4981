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
	// maxNodeLookUps is the largest number of nodes that are looked up with one request per node.
	// For more nodes, a single list of all agents is cheaper.
	maxNodeLookUps = 8

	// ExplainSilence and ServiceNames only improve messages, so they may delay the end of a
	// run by no more than explainTimeout. Except in LookUp, they retry a list for explainRetryTime.
	explainTimeout   = 2 * time.Second
	explainRetryTime = time.Second

	// A joining node accepts jobs a moment before the catalog lists the node and its services.
	// CheckJoined allows the catalog joinTime to catch up, and polls it every joinPollInterval.
	joinTime         = 5 * time.Second
	joinPollInterval = 500 * time.Millisecond
)

// An Explanation says why a node has not acknowledged the job.
type Explanation int

// The possible explanations. The zero value means that the catalog offers none.
const (
	IsDown     Explanation = iota + 1 // gossip cannot reach the node's agent
	HasLeft                           // the catalog no longer lists the node
	IsServer                          // it is a Consul server, where remote exec is usually off
	IsOnlyNode                        // it is a server, and the only node of the cluster
)

var lookUpNodes = consul.Operation{
	Action:     "look up silent nodes",
	Permission: listNodes.Permission,
}

// LookUp asks the catalog about the named nodes, which are silent.
//
// failed lists all agents that gossip cannot reach, whether or not they are in names. For each name
// that is not in failed, known says whether the catalog still lists the node. If LookUp cannot tell,
// the name is absent from known. After an error, LookUp returns what it has learned so far.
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

// lookUpTogether computes LookUp's known result from a single list of all agents.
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

// lookUpEach computes LookUp's known result with one request for each name that is not in failed.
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

// ExplainSilence returns the reasons why the named nodes have not acknowledged the job, as far as
// the catalog provides them within two seconds. The result may omit some of the names, and may
// include other nodes.
func ExplainSilence(ctx context.Context, client *consul.Client, names []string) map[string]Explanation {
	ctx, cancel := consul.WithTimeout(ctx, explainTimeout)
	defer cancel()

	// Partial results are useful, so neither error ends the function.
	failed, known, err := LookUp(ctx, client, names)
	if err != nil {
		client.Log.Debug("the catalog does not say why nodes are silent", "error", err)
	}
	l := lister{client: client, retryFor: explainRetryTime}
	servers, _ := l.servers(ctx, listServers) // it is not an error if the token hides them

	// A later reason replaces an earlier one. For example, if a server is down, IsDown is more
	// useful than IsServer.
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

// ServiceNames returns the names of all services that the token can read, for use in messages. It
// returns nil if the catalog does not answer within two seconds.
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

// CheckJoined checks the named nodes, which acknowledged the job unexpectedly. A node that matches the
// selection simply joined during the run. If any node does not match, CheckJoined returns an error.
//
// It waits up to five seconds for the catalog to list the nodes, and returns nil if the catalog is
// unavailable. It may overwrite the elements of names.
func CheckJoined(ctx context.Context, client *consul.Client, want Selection, names []string) error {
	want.NoDown = false // a node may have joined, and failed since

	began := time.Now()
	for {
		// A token that hides nodes is one of the problems that this function reports, so a
		// permission error does not count as an unavailable catalog.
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
