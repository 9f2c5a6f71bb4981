package catalog

// This file finds the live agents that lack the check serfHealth. If such a node is deregistered, its agent
// may restore its services at once, but the leader takes up to a minute to restore that check. The catalog
// alone cannot tell the node from an external one, or from one that has left.

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/consulexec/consulexec/internal/checks"
	"github.com/consulexec/consulexec/internal/consul"
)

const (
	// memberAlive is the status of a member that gossip reaches. See serf.MemberStatus.
	memberAlive = 1

	// These are short, because a selection can do without the members.
	membersRetryTime = time.Second
	membersTimeout   = 5 * time.Second
)

// A member is an agent, as gossip knows it.
type member struct {
	Name   string
	Status int
	Tags   struct{ ID, DC, Role string }
}

func (m member) isServer() bool { return m.Tags.Role == "consul" }

// isAgentOf reports whether the member is the agent of a node with its name. Gossip knows only the local
// datacenter, while the catalog may be that of another. Some lists have no datacenter, and some nodes no ID.
func (m member) isAgentOf(node entry) bool {
	if node.datacenter != "" {
		return node.datacenter == m.Tags.DC
	}
	return node.id == m.Tags.ID
}

// askGossip is for the listed nodes that are not among the agents. It returns the live agents that they have,
// and the sorted names of those that may have one that gossip cannot tell of. It makes no request if all are
// among the agents, because the answer has the whole datacenter.
//
// It does not fail if the request does, as behind a proxy that allows only some. A service must not fail for
// its external nodes.
func (l lister) askGossip(ctx context.Context, listed Entries, agents Agents) ([]member, []string) {
	unchecked := maps.Clone(listed)
	for name := range agents {
		delete(unchecked, checks.KeyOf(name))
	}
	if len(unchecked) == 0 {
		return nil, nil
	}

	members := l.members(ctx)

	var alive []member
	for _, m := range members {
		node, isUnchecked := unchecked[checks.KeyOf(m.Name)]
		if isUnchecked && m.Status == memberAlive && m.isAgentOf(node) {
			alive = append(alive, m)
		}
	}

	var undecided []string
	for _, node := range unchecked {
		isCovered := len(members) > 0 && (node.datacenter == "" || node.datacenter == members[0].Tags.DC)
		mayHaveAgent := node.id != "" && !node.isExternal // an agent registers its node with an ID
		if !isCovered && mayHaveAgent {
			undecided = append(undecided, node.name)
		}
	}
	slices.Sort(undecided)
	return alive, undecided
}

// members returns the agents of the local datacenter, or nil if the request fails.
func (l lister) members(ctx context.Context) []member {
	ctx, cancel := consul.WithTimeout(ctx, membersTimeout)
	defer cancel()

	var members []member
	op := consul.Operation{Action: "list members", RetryFor: membersRetryTime, Background: true}
	err := l.client.Do(ctx, op, func(ctx context.Context) error {
		_, err := l.client.API.Raw().Query("/v1/agent/members", &members, l.client.Query(ctx))
		return err
	})
	if err != nil {
		l.client.Log.Warn("gossip does not say which agents are alive", "error", err)
		return nil
	}
	return members
}
