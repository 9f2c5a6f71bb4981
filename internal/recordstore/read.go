package recordstore

import (
	"context"
	"errors"
	"slices"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
)

// The functions in this file read one record without taking its lock, and write nothing.

// Read returns the contents of an ID's record. If there is no record, the contents are empty. They
// do not include acks that no call has saved or checkpointed yet.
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

	// ACLs may hide the keys under nodes/. The caller must not conclude from their absence that no
	// node has received the command.
	if len(c.Acked) == 0 && c.summaryIndex > 0 {
		if err := s.checkReadable(ctx); err != nil {
			return nil, err
		}
	}
	return &c, nil
}

// ReadStatus reads the whole record of an ID and returns its status. It returns ErrUnknown if no
// call has used the ID, and ErrInvalid if a key is damaged. It makes one request, or two if no node
// has started.
func ReadStatus(ctx context.Context, client *consul.Client, prefix, id string) (*Status, error) {
	s := newStore(client, prefix, id)
	s.isReadOnly = true

	pairs, err := s.readAll(ctx)
	if err != nil {
		return nil, err
	}
	return statusOf(ctx, s, pairs)
}

// statusOf returns the status of a record. pairs must contain all of the record's keys.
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

// IsAtWork reports whether a call with the ID is in progress, as [Contents.IsAtWork] does. It reads
// only the keys that it needs, so the size of the read does not depend on the number of nodes. The
// result may be stale.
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

// Peek is like [Read], but if the last holder of the lock died, Peek also adds to [Contents.Acked]
// the nodes that the next checkpoint will record.
func Peek(ctx context.Context, client *consul.Client, prefix, id string) (*Contents, error) {
	return peek(ctx, newStore(client, prefix, id))
}

// PeekAtNodes is like [Peek], but is for a caller that only inspects a run and needs all of its
// nodes. It fails if Contents.AcksErr is set or [Contents.CheckHasNodes] fails, and returns that
// error.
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

// ReadPredecessor is like [Peek], but reads the record of an earlier run. It fails if that record
// has lost its head.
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

// maxPeeks is how many attempts Peek makes. An attempt fails if the lock changes between its reads,
// as it does when another call makes a checkpoint.
const maxPeeks = 5

func peek(ctx context.Context, s store) (*Contents, error) {
	for range maxPeeks {
		c, err := read(ctx, s)
		if err != nil {
			return nil, err
		}

		// A record that seems not to exist may be hidden by ACLs. Without this check, the caller
		// would find that out only when it tried to take the lock.
		if c.headIndex == 0 {
			if err := s.checkReadable(ctx); err != nil {
				return nil, err
			}
		}
		if !c.lock.needsCheckpoint() {
			return c, nil // no acks are left, or the lock holder is about to record them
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

		// A checkpoint may have moved acks from the session's folder to nodes/ after the record was
		// read, so that they were found in neither place. A checkpoint changes the lock when it
		// deletes the folder, so try again if the lock has changed.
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

// peekAtLastHolder adds to c.Acked the nodes whose acks are still in the folder of the last
// holder's session, which has ended.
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
