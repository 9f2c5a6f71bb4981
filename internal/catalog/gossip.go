package catalog

// This file finds the live agents that lack the check serfHealth. If such a node is deregistered, its agent
// may restore its services at once, but the leader takes up to a minute to restore that check. The catalog
// alone cannot tell the node from an external one, or from one that has left.

import (
	"context"
	"maps"
	"time"

	"github.com/consulexec/consulexec/internal/checks"
	"github.com/consulexec/consulexec/internal/consul"
)

const (
	// memberAlive is the status of a member that gossip reaches. See serf.MemberStatus.
	memberAlive = 1

	// membersRetryTime is short, because a selection can do without the members.
	membersRetryTime = time.Second
)

// A member is an agent, as gossip knows it.
type member struct {
	Name   string
	Status int
	Tags   struct{ ID, DC string }
}

// isAgentOf reports whether the member is the agent of a node with its name. Gossip knows only the local
// datacenter, while the catalog may be that of another. Some lists have no datacenter, and some nodes no ID.
func (m member) isAgentOf(node entry) bool {
	if node.datacenter != "" {
		return node.datacenter == m.Tags.DC
	}
	return node.id == m.Tags.ID
}

// uncheckedAgents returns the names of those nodes that are not among the agents, although gossip has them as
// alive. It makes no request if all are among them, because the answer has the whole datacenter.
//
// If the request fails, as behind a proxy that allows only some, the nodes count as having no agent. A
// service must not fail for its external nodes.
func (l lister) uncheckedAgents(ctx context.Context, listed Entries, agents Agents) []string {
	unchecked := maps.Clone(listed)
	for name := range agents {
		delete(unchecked, checks.KeyOf(name))
	}
	if len(unchecked) == 0 {
		return nil
	}

	var members []member
	op := consul.Operation{Action: "list members", RetryFor: membersRetryTime, Background: true}
	err := l.client.Do(ctx, op, func(ctx context.Context) error {
		_, err := l.client.API.Raw().Query("/v1/agent/members", &members, l.client.Query(ctx))
		return err
	})
	if err != nil {
		l.client.Log.Warn("nodes without the check serfHealth count as having no agent", "error", err)
		return nil
	}

	var names []string
	for _, m := range members {
		node, isUnchecked := unchecked[checks.KeyOf(m.Name)]
		if isUnchecked && m.Status == memberAlive && m.isAgentOf(node) {
			names = append(names, m.Name)
		}
	}
	return names
}
