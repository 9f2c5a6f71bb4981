package idempotency

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
)

// stopWatchDelay is the pause between requests for the stop mark. While a key does not exist,
// Consul ends a blocking query for it whenever any other key changes.
const stopWatchDelay = 250 * time.Millisecond

var errNeverUsed = errors.New(
	"no call has used this ID: it is now stopped, and calls with it run nothing for 30 days")

// A StopMark says who has stopped an ID, and when.
type StopMark struct {
	Host string
	At   time.Time
}

// parseStopMark parses the value of the key "stop". Whatever that is, the ID is stopped.
func parseStopMark(value []byte) *StopMark {
	var mark StopMark
	_ = json.Unmarshal(value, &mark)

	// The host ends up in error messages.
	oneLine := strings.Join(strings.Fields(mark.Host), " ")
	mark.Host = strings.TrimFunc(oneLine, unicode.IsControl)
	return &mark
}

// RequestStop stops the ID for all calls. It writes the stop mark first and then destroys the lock
// holder's session: in the other order, it would miss a call that takes the lock in between.
//
// If no call has used the ID, RequestStop stops it nevertheless, and returns an error that says so.
func (r *Record) RequestStop(ctx context.Context) error {
	r.wantsStop = true
	r.call.Payload = nil

	for {
		if err := r.read(ctx); err != nil {
			return err
		}
		if r.StoppedBy != nil {
			return r.evictHolder(ctx)
		}

		// Whether or not the mark is written, the next round reads who holds the lock now.
		var err error
		if r.headIndex > 0 {
			err = r.markStopped(ctx)
		} else {
			err = r.createStopped(ctx)
		}
		if err != nil {
			return err
		}
	}
}

// markStopped adds the stop mark to the record, unless that has been replaced since it was read.
func (r *Record) markStopped(ctx context.Context) error {
	_, err := r.store.transact(ctx, "stop the ID", r.writeStopMark(), r.checkHead())
	return err
}

// createStopped creates a record that is stopped from the start, and returns errNeverUsed. It
// returns nil if a call has created the record first.
func (r *Record) createStopped(ctx context.Context) error {
	if err := r.store.checkReadable(ctx); err != nil {
		return err
	}

	now := time.Now()
	head := Head{
		Version: version,
		RunName: r.call.RunName,
		Salt:    []byte(r.call.RunName),
		Created: now,
		Expired: true,
	}
	failed, err := r.store.transact(ctx, "stop the ID",
		r.writeStopMark(),
		&api.KVTxnOp{Verb: api.KVCAS, Key: r.store.key(headKey), Value: marshal(head)},
		&api.KVTxnOp{Verb: api.KVCAS, Key: r.LockKey()}, // so a first call's TryLock fails
		&api.KVTxnOp{Verb: api.KVSet, Key: r.store.expiryKey(now.Add(tombstoneTTL))},
	)
	if err != nil || len(failed) > 0 {
		return err
	}
	return errNeverUsed
}

// writeStopMark returns the operation that creates the stop mark. It fails if there is one.
func (r *Record) writeStopMark() *api.KVTxnOp {
	mark := StopMark{Host: consul.Hostname(), At: time.Now()}
	return &api.KVTxnOp{Verb: api.KVCAS, Key: r.store.key(stopKey), Value: marshal(mark)}
}

// evictHolder destroys the session that holds the lock. Anybody could have locked the key, so it
// only destroys a session of this library.
func (r *Record) evictHolder(ctx context.Context) error {
	if r.lockHolder == "" {
		return nil
	}

	holder := &consul.Session{Client: r.store.client, ID: r.lockHolder}
	entry, err := holder.Read(ctx)
	if errors.Is(err, consul.ErrSessionLost) {
		return nil
	}
	if err != nil {
		return err
	}

	if !consul.IsOurs(entry.Name) {
		return fmt.Errorf("session %s of another program has locked %s", holder.ID, r.LockKey())
	}
	return holder.Destroy(ctx)
}

// WaitStopped returns when the ID has been stopped, or ctx ends. It outlasts any outage. Unlike
// the other methods, it may be called on another goroutine.
func (r *Record) WaitStopped(ctx context.Context) {
	watch := keyWatch{store: r.store, name: stopKey, wait: longPollWait, retryFor: r.call.RetryFor}
	for ctx.Err() == nil {
		mark, err := watch.next(ctx)
		if mark != nil {
			return
		}
		if err != nil {
			watch.index = 0
		}
		consul.Sleep(ctx, stopWatchDelay)
	}
}
