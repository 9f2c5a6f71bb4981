package catalog

// This file finds the live agents that lack the serfHealth check. If the node of a live agent is
// deregistered, the agent may restore its services at once, but the leader takes up to a minute to
// restore the check. Meanwhile, the catalog alone cannot distinguish the node from an external node
// (one without an agent), or from a node that has left. The node's ID does not help, because those
// nodes may have an ID too.

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/consulexec/consulexec/internal/checks"
	"github.com/consulexec/consulexec/internal/consul"
)

const (
	// memberAlive is the status of a member that gossip can reach. See serf.MemberStatus.
	memberAlive = 1

	// These times are short, because a selection can proceed without the list of members.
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

// isAgentOf reports whether the member is the agent of node, which has the same name. The name is
// not enough, because gossip knows only the local datacenter, while the node may come from the
// catalog of another. Some lists omit the datacenter and some nodes have no ID, so isAgentOf
// compares the datacenter if it is known, and the ID otherwise.
func (m member) isAgentOf(node entry) bool {
	if node.datacenter != "" {
		return node.datacenter == m.Tags.DC
	}
	return node.id == m.Tags.ID
}

// askGossip looks for the agents of the listed nodes that are not in agents. It returns the live
// agents that it finds, and the sorted names of the nodes that may have an agent about which gossip
// gave no information. The list of members covers the whole datacenter, so askGossip requests it
// only if there is a node to look for.
//
// The request may fail, for example behind a proxy that allows only certain requests. That is not an
// error, because a selection must not fail merely because its service has external nodes.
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
