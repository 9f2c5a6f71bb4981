package catalog

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
)

// Up to maxLookedUp nodes get a request each. For more nodes, one list has all agents.
const maxLookedUp = 8

// LookUp returns the agents that gossip can't reach. For the others in names, known
// says whether the catalog still has them. If that can't be found out, the node is not
// in known.
func LookUp(ctx context.Context, client *consul.Client, names []string) (failed []string, known map[string]bool, err error) {
	l := lister{Client: client}
	op := consul.Operation{Action: "look up silent nodes", Permission: listNodes.Permission}
	var checks []struct{ Node string }
	if _, err := l.list(ctx, op, "/v1/health/state/critical", isSerfHealth, &checks); err != nil {
		return nil, nil, err
	}
	for _, check := range checks {
		failed = append(failed, check.Node)
	}
	known = make(map[string]bool)
	if len(names) > maxLookedUp {
		agents, err := l.agents(ctx)
		for _, name := range names {
			if err == nil && agents[name] != api.HealthCritical {
				_, known[name] = agents[name]
			}
		}
		return failed, known, err
	}
	for _, name := range names {
		if slices.Contains(failed, name) || !fitsPath(name) {
			continue
		}
		whole, err := l.list(ctx, op, "/v1/health/node/"+name, isSerfHealth, &checks)
		if err != nil {
			return failed, known, err
		}
		if len(checks) > 0 || whole {
			known[name] = len(checks) > 0
		}
	}
	return failed, known, nil
}

// Why a node has not taken the job, besides ErrDown.
var (
	ErrLeft   = errors.New("has left the catalog")
	errServer = errors.New("it is a Consul server, where remote exec is usually off: see WithoutServers")
)

// ExplainSilence returns why nodes have not taken the job, as far as the catalog says it soon.
func ExplainSilence(ctx context.Context, client *consul.Client, names []string) map[string]error {
	ctx, cancel := consul.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	failed, known, err := LookUp(ctx, client, names)
	if err != nil {
		client.Log.Debug("the catalog does not say why nodes are silent", "error", err)
	}
	servers, _ := lister{client, time.Second}.servers(ctx, listServers) // the token need not read them
	reasons := make(map[string]error)
	for _, name := range servers {
		reasons[name] = errServer
	}
	for name, listed := range known {
		if !listed {
			reasons[name] = ErrLeft
		}
	}
	for _, name := range failed {
		reasons[name] = ErrDown
	}
	return reasons
}

// CheckJoined returns an error if nodes that took the job unexpectedly are not
// selected. A node that joins takes jobs a moment before the catalog has it and
// its services, so the catalog has some seconds to catch up.
func CheckJoined(ctx context.Context, client *consul.Client, want Selection, names []string) error {
	const joinTime, pause = 5 * time.Second, 500 * time.Millisecond
	want.NoDown = false
	for began := time.Now(); ; consul.Sleep(ctx, pause) {
		found, err := Find(ctx, client, consul.StartRetryTime, want)
		for _, a := range found.Down {
			found.Names = append(found.Names, a.Name)
		}
		names = slices.DeleteFunc(names, func(name string) bool { return slices.Contains(found.Names, name) })
		if len(names) == 0 || err != nil && !errors.Is(err, consul.ErrPermissionDenied) {
			return nil
		}
		if time.Since(began) >= joinTime || ctx.Err() != nil {
			return fmt.Errorf("%s acknowledged the job, and was not selected: another program may have sent it the event, or the token hides it, and perhaps others", names[0])
		}
	}
}
