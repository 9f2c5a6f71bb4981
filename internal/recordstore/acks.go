package recordstore

import (
	"context"
	"strings"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/keys"
)

// An ack is a key named "ack" in the folder of a session that has ended. Usually an agent wrote the
// key before it started the command. But the key may also be a fence, which the call locked first
// to prevent the agent from acknowledging the job.
type ack struct {
	key  string
	node string
}

// checkIsNoFence returns a check that the key exists and that no session holds it. This tells an
// agent's ack from a fence. An agent's ack was released when the call's session ended. A fence is
// held by a second session, and is deleted when that session ends.
func (a ack) checkIsNoFence() *api.KVTxnOp {
	return &api.KVTxnOp{Verb: api.KVCheckSession, Key: a.key, Session: ""}
}

// listNewAcks returns the acks in the folder of the last lock holder's session whose nodes are not
// in the record yet.
//
// It omits nodes that no call selects. Such a node received no offer, so its ack is forged, and
// recording the ack would cause status queries and kills to be sent to the node. However, if names
// may be missing from the record's targets, every ack counts, because ignoring a real ack could let
// a node run the command twice.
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

		// Record the name as the offer spelled it, because Stop would not reach the node under
		// another spelling.
		if node, isSelected := selected.find(key.Node); isSelected {
			acks = append(acks, ack{key: name, node: node})
		} else if !hasAllTargets {
			acks = append(acks, ack{key: name, node: key.Node})
		}
	}
	return acks, nil
}
