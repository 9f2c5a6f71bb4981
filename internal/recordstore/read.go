package recordstore

import (
	"context"
	"errors"
	"slices"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
)

// The functions in this file read one record without its lock, and write nothing.

// Read returns the contents of an ID's record, which are empty if there is none. They lack the acks that no
// call has saved or checkpointed yet.
func Read(ctx context.Context, client *consul.Client, prefix, id string) (*Contents, error) {
	return read(ctx, newStore(client, prefix, id))
}

func read(ctx context.Context, s store) (*Contents, error) {
	pairs, err := s.readAll(ctx)
	if err != nil {
		return nil, err
	}
	c, err := parseContents(s.layout, pairs)
	if err != nil {
		return nil, err
	}

	// If the nodes are only hidden, the caller must not conclude that none has the command.
	if len(c.Acked) == 0 && c.summaryIndex > 0 {
		if err := s.checkReadable(ctx); err != nil {
			return nil, err
		}
	}
	return &c, nil
}

// ReadStatus reads the whole record of an ID. It fails with ErrUnknown if no call has used the ID, and with
// ErrInvalid if a key is damaged. It takes one request, or two if no node has started.
func ReadStatus(ctx context.Context, client *consul.Client, prefix, id string) (*Status, error) {
	s := newStore(client, prefix, id)
	s.isReadOnly = true

	pairs, err := s.readAll(ctx)
	if err != nil {
		return nil, err
	}
	return statusOf(ctx, s, pairs)
}

// statusOf returns the status of a record. pairs must have all of its keys.
func statusOf(ctx context.Context, s store, pairs api.KVPairs) (*Status, error) {
	c, err := parseContents(s.layout, pairs)
	if err != nil {
		return nil, err
	}
	if len(c.Acked) == 0 {
		if err := s.checkReadable(ctx); err != nil {
			return nil, err
		}
	}
	if err := c.checkIntact(); err != nil {
		return nil, err
	}
	return fullStatus(&c), nil
}

// IsAtWork is [Contents.IsAtWork] by a new read, whose size does not depend on the number of nodes. It may
// be stale.
func IsAtWork(ctx context.Context, client *consul.Client, prefix, id string) (bool, error) {
	s := newStore(client, prefix, id)
	pairs, err := s.readTrees(ctx, []string{s.key(lockKey), s.key(gatesFolder), s.key(stopKey)})
	if err != nil {
		return false, err
	}
	c, err := parseContents(s.layout, pairs)
	if err != nil {
		return false, err
	}
	return c.IsAtWork(), nil
}

// Peek is like [Read]. But if the last holder of the lock has died, it adds the nodes to Acked that the next
// checkpoint will record.
func Peek(ctx context.Context, client *consul.Client, prefix, id string) (*Contents, error) {
	return peek(ctx, newStore(client, prefix, id))
}

// PeekAtNodes is [Peek] for a caller that only looks at a run, and needs all of its nodes. It fails with
// Contents.AcksErr, or as [Contents.CheckHasNodes] does.
func PeekAtNodes(ctx context.Context, client *consul.Client, prefix, id string) (*Contents, error) {
	s := newStore(client, prefix, id)
	s.isReadOnly = true

	c, err := peek(ctx, s)
	if err != nil {
		return nil, err
	}
	if c.AcksErr != nil {
		return nil, c.AcksErr
	}
	if err := c.CheckHasNodes(); err != nil {
		return nil, err
	}
	return c, nil
}

// ReadPredecessor is [Peek] for the record of an earlier run. It fails if that has lost its head.
func ReadPredecessor(ctx context.Context, client *consul.Client, prefix, id string) (*Predecessor, error) {
	c, err := Peek(ctx, client, prefix, id)
	if err != nil {
		return nil, err
	}
	if c.hasLostHead() {
		return nil, c.damaged("it has no head")
	}
	return &Predecessor{ID: id, Contents: c}, nil
}

// maxPeeks is how often a checkpoint may come between the reads of Peek.
const maxPeeks = 5

func peek(ctx context.Context, s store) (*Contents, error) {
	for range maxPeeks {
		c, err := read(ctx, s)
		if err != nil {
			return nil, err
		}

		// Only by trying to take the lock would the caller otherwise learn that the record is hidden.
		if c.headIndex == 0 {
			if err := s.checkReadable(ctx); err != nil {
				return nil, err
			}
		}
		if !c.lock.needsCheckpoint() {
			return c, nil // no acks are left, or their holder is about to record them
		}

		// A token that may only read records cannot see the folders of sessions.
		err = peekAtLastHolder(ctx, s, c)
		if errors.Is(err, consul.ErrPermissionDenied) {
			c.AcksErr = err
			return c, nil
		}
		if err != nil {
			return nil, err
		}

		// A checkpoint may have moved acks to keys that were read before.
		failed, err := s.transact(ctx, "read the record of the ID", c.checkLockUnchanged())
		if err != nil {
			return nil, err
		}
		if len(failed) == 0 {
			return c, nil
		}
	}
	return nil, errors.New("something else keeps writing to the record of the ID")
}

// peekAtLastHolder adds the acks to Acked that are still in the folder of a session that has ended.
func peekAtLastHolder(ctx context.Context, s store, c *Contents) error {
	acks, err := listNewAcks(ctx, s, c)
	if err != nil {
		return err
	}

	for group := range slices.Chunk(acks, consul.MaxTxnOps) {
		var checks []*api.KVTxnOp
		for _, a := range group {
			checks = append(checks, a.checkIsNoFence())
		}
		failed, err := s.transact(ctx, "tell acks from fences", checks...)
		if err != nil {
			return err
		}

		for i, a := range group {
			if _, isFence := failed[i]; !isFence {
				c.setNode(Node{Name: a.node, call: c.lock.holder.Call})
			}
		}
	}
	return nil
}
