package recordstore

import (
	"context"
	"encoding/json"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/nodes"
)

// A Wait says what a call without the lock is waiting for. It is the value of a key under gates/.
type Wait string

// What a call may wait for.
const (
	ForApproval Wait = "approval"
	ForHealth   Wait = "health"
)

// A HealthWait says how a wait for health stands. It is only for display.
type HealthWait struct {
	Node  string       `json:",omitempty"`
	Check *nodes.Check `json:",omitempty"` // why Node is not passing; nil if all nodes are
	Until time.Time    `json:",omitzero"`
}

func (h HealthWait) truncated() HealthWait {
	h.Node = nodes.Truncate(h.Node, maxTextLength)
	if h.Check != nil {
		check := h.Check.Truncated()
		h.Check = &check
	}
	return h
}

// A markValue is the value of a key under gates/.
type markValue struct {
	For Wait
	HealthWait
}

// parseMark parses the value of a key under gates/. Whatever that is, a call is waiting.
func parseMark(value []byte) markValue {
	var mark markValue
	if json.Unmarshal(value, &mark) != nil || mark.For != ForHealth {
		return markValue{For: ForApproval}
	}
	if !isPlausible(mark.Until) {
		mark.Until = time.Time{}
	}
	mark.HealthWait = mark.truncated()
	return mark
}

// with returns what a run is waiting for if another of its calls waits too. An approval matters more,
// because somebody has to give it.
func (w Wait) with(other Wait) Wait {
	if w == ForApproval {
		return w
	}
	return other
}

const (
	// gateRenewInterval is longer than that of a run's sessions. A gate may wait for days, and a
	// session that is lost is simply replaced.
	gateRenewInterval = 10 * time.Second

	// gateTTL makes the mark of a dead call go well within the 30 s that RunState promises. Consul ends
	// a session after twice its TTL.
	gateTTL = 12 * time.Second
)

// A GateMark shows in the record that a call waits at its gate, or for health. Such a call has no lock,
// but the record must not be deleted, or its safeguards would go too.
//
// The mark is the key gates/<name of the call>/<session>. That session does nothing else, and deletes
// the key if the call dies.
type GateMark struct {
	value   atomic.Pointer[markValue]
	changed chan struct{}   // has a value if the key is out of date
	client  *consul.Client  // the call's own
	session *consul.Session // nil if there is none; only the goroutine uses it until that has ended

	cancel    context.CancelFunc
	goroutine sync.WaitGroup
}

// ShowAtGate sets a GateMark, and keeps it until it is removed. If its session is lost, it is set
// again in the background. The error is that of the first attempt. The caller must call Remove
// even after an error.
func (r *Record) ShowAtGate(ctx context.Context, sessionName string, wait Wait) (*GateMark, error) {
	background, cancel := context.WithCancel(context.WithoutCancel(ctx))
	mark := &GateMark{changed: make(chan struct{}, 1), client: r.store.client, cancel: cancel}
	mark.value.Store(&markValue{For: wait})

	// The call's clock must not count the outages that only this session sees.
	store := r.store
	store.client = store.client.Fork()
	folder := store.key(r.ownGateFolder())

	attempts := make(chan error, 1) // only the first is received
	mark.goroutine.Go(func() {
		defer store.client.Pool.Release()
		for {
			err := mark.show(background, store, sessionName, folder)
			select {
			case attempts <- err:
			default:
			}

			if err == nil {
				err = mark.keep(background, store, folder)
			}
			if errors.Is(err, consul.ErrSessionLost) {
				mark.session = nil
			}
			if !consul.Sleep(background, consul.RenewInterval) {
				return
			}
		}
	})

	select {
	case err := <-attempts:
		return mark, err
	case <-ctx.Done():
		return mark, consul.ContextError(ctx)
	}
}

// ownGateFolder returns the folder in the record that has the marks of this call.
func (r *Record) ownGateFolder() string {
	return gatesFolder + r.call.RunName + "/"
}

// show creates the session unless there is one, and has it lock a key in the folder.
func (m *GateMark) show(ctx context.Context, store store, sessionName, folder string) error {
	if m.session == nil {
		session, err := consul.CreateMarkSession(ctx, store.client, sessionName, gateTTL)
		if err != nil {
			return err
		}
		m.session = session
	}

	// If the record has been deleted, there is nothing to show the mark in.
	id := m.session.ID
	_, err := store.transact(ctx, "show that the call is at its gate",
		&api.KVTxnOp{Verb: api.KVGet, Key: store.key(headKey)},
		&api.KVTxnOp{Verb: api.KVLock, Key: folder + id, Session: id, Value: marshal(m.value.Load())},
	)
	return err
}

// Remove removes the mark. After a failure it may be called again. Even without that, the mark goes
// when its session's TTL ends.
func (m *GateMark) Remove(ctx context.Context) error {
	m.cancel()
	m.goroutine.Wait()
	if m.session == nil {
		return nil
	}

	// This uses the call's own client, which may have a newer token by now.
	session := &consul.Session{Client: m.client, ID: m.session.ID}
	return session.Destroy(ctx)
}

// Update has the mark rewritten in the background.
func (m *GateMark) Update(health HealthWait) {
	m.value.Store(&markValue{For: ForHealth, HealthWait: health.truncated()})
	select {
	case m.changed <- struct{}{}:
	default:
	}
}

// keep renews the session until that fails. Updates have their own goroutine, so that they delay no renewal.
func (m *GateMark) keep(ctx context.Context, store store, folder string) error {
	ctx, cancel := context.WithCancel(ctx)
	var updater sync.WaitGroup
	defer updater.Wait()
	defer cancel()

	updater.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-m.changed:
			}
			for m.show(ctx, store, "", folder) != nil && consul.Sleep(ctx, consul.RenewInterval) {
			}
		}
	})
	return m.session.KeepAlive(ctx, gateRenewInterval)
}
