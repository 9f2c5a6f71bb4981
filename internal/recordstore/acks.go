package recordstore

import (
	"context"
	"strings"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/keys"
)

// An ack is a key "ack" in the folder of a session that has ended. Usually an agent has written it, before it
// started the command. But it may be a fence: the call has locked the key first, so that the agent could not.
type ack struct {
	key  string
	node string
}

// checkIsNoFence returns a check that the key exists, and that no session holds it. An agent's ack was
// released with the call's session. A fence has a second session, which holds it until it deletes it.
func (a ack) checkIsNoFence() *api.KVTxnOp {
	return &api.KVTxnOp{Verb: api.KVCheckSession, Key: a.key, Session: ""}
}

// listNewAcks returns the acks in the last holder's folder whose nodes are not recorded yet.
//
// It leaves out nodes that no call selects. They have got no offer, so their acks are forged, and in
// the record they would get queries and kills. But if names may be missing from the record, every ack
// counts, or a node could run the command twice.
func listNewAcks(ctx context.Context, s store, c *Contents) ([]ack, error) {
	if c.lock.holder.Session == "" {
		return nil, nil
	}
	folder := s.sessionFolder(c.lock.holder.Session)
	names, err := s.list(ctx, folder, "", consul.SessionLifetime)
	if err != nil {
		return nil, err
	}

	selected := c.targets.selectedNames()
	hasAllTargets := c.hasAllTargets()

	var acks []ack
	for _, name := range names {
		key := keys.Parse(strings.TrimPrefix(name, folder), c.lock.holder.Session)
		if key.Kind != keys.Ack || c.HasAcked(key.Node) {
			continue
		}

		// The record gets the spelling of the offer, because Stop would not reach the node by another.
		if node, isSelected := selected.find(key.Node); isSelected {
			acks = append(acks, ack{key: name, node: node})
		} else if !hasAllTargets {
			acks = append(acks, ack{key: name, node: key.Node})
		}
	}
	return acks, nil
}
