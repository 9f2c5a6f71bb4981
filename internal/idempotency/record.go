// Package idempotency keeps in Consul what all calls with one ID have to know: which nodes have taken
// its command, and how they have ended. Who has taken it is what the agents' own acks say, which
// outlive the session of the call that offered it. One call at a time drives the order.
package idempotency

import (
	"bytes"
	"cmp"
	"context"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/keys"
	"github.com/consulexec/consulexec/internal/nodes"
)

// version is that of the record's form.
const version = 4

// Iterations make it slow to guess a command by its checksum. Only tests change them.
var Iterations = 100_000

var (
	// ErrConflict is the error of a call whose ID belongs to another command.
	ErrConflict = errors.New("the ID is in use for another command")

	// ErrExpired is the error of a call that comes too late.
	ErrExpired = errors.New("the ID has expired")

	// ErrStopped is the error of a call whose order is stopped.
	ErrStopped = errors.New("stopped")
)

// An Record is what is known of an ID. One goroutine uses it.
type Record struct {
	Head
	Acked     map[string]Node // the nodes that have taken the command, by KeyOf
	StoppedBy *StopMark       // who has stopped the order, or nil

	RetryFor time.Duration // how long a waiting call rides out an outage

	client    *consul.Client
	ids       string // the folder of all IDs
	name      string // of this one in it
	run       string // the name on the nodes that this call would give
	payload   []byte // what all calls must have in common; nil if this one only stops the order
	retention time.Duration
	hasLocked bool // this call has driven the order
	first     bool // no node had taken the command when it last began to do so
	changed   bool // it has noted a node, or how one has ended

	headIndex, lockIndex uint64 // the indexes of these keys; 0 if there is no record
	stored               bool   // Consul has this head
	lockHolder           string // the session that drives the order, or empty
	lastHolder           string // the session that has driven it last, or empty
}

// A Head is what does not change from call to call.
type Head struct {
	Version  int
	Run      string // what the nodes call the run
	Salt     []byte
	Checksum []byte // of what the first call gave; empty if the order was stopped before
	Created  time.Time
	TTL      time.Duration // how long the order can be repeated
	Expired  bool          // its nodes are forgotten
}

// A Node is a node that has taken the command.
type Node struct {
	Name    string
	Outcome nodes.Outcome
	Index   uint64 // of Consul, when the node was first noted
}

// A StopMark says who has stopped an order, and when.
type StopMark struct {
	Host string
	At   time.Time
}

// New returns the order of an ID, and does not read it yet. If this is its first call, its nodes
// know it as run. given is what all calls must have in common.
func New(client *consul.Client, prefix, id, run string, given []byte, keep time.Duration) *Record {
	sum := sha256.Sum256([]byte(id))
	return &Record{client: client, ids: folder(prefix), name: hex.EncodeToString(sum[:16]), run: run, payload: given, retention: keep}
}

// folder returns the folder of all IDs under a prefix.
func folder(prefix string) string { return prefix + "/ids/" }

func (o *Record) key(name string) string { return o.ids + o.name + "/" + name }

func (o *Record) need() string { return "key:read and key:write on " + o.ids }

// LockKey returns the key that the session of the driving call has locked.
func (o *Record) LockKey() string { return o.key("lock") }

// KeyOf returns a name that is the same for all spellings of a node's name. An agent may spell it
// in another way than the catalog.
func KeyOf(node string) string {
	if name := keys.NodeName(node); name != "" {
		node = name
	}
	return strings.ToLower(node)
}

// IsReplayed reports whether this call has driven the order, and has added no node and no end to what
// was known of it.
func (o *Record) IsReplayed() bool { return o.hasLocked && !o.first && !o.changed && !o.Expired }

// isID matches IDs of sessions and runs. Every agent can write into the record, and these become
// parts of keys and of shell programs.
var isID = regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)

// read reads the record.
func (o *Record) read(ctx context.Context) error {
	op := consul.Operation{Action: "read the record of the ID", Permission: o.need()}
	if !o.client.Reached.Load() {
		op.RetryFor = consul.StartRetryTime
	}
	var pairs api.KVPairs
	err := o.client.Do(ctx, op, func(ctx context.Context) (err error) {
		q := o.client.Query(ctx)
		q.RequireConsistent = true
		var meta *api.QueryMeta
		if pairs, meta, err = o.client.API.KV().List(o.key(""), q); err == nil {
			err = consul.CheckAnswer(meta, len(pairs) == 0)
		}
		return err
	})
	if err != nil {
		return err
	}
	o.client.Reached.Store(true)
	var head Head
	o.Acked, o.StoppedBy, o.headIndex, o.lockIndex, o.lockHolder, o.lastHolder = make(map[string]Node), nil, 0, 0, "", ""
	for _, pair := range slices.DeleteFunc(pairs, func(p *api.KVPair) bool { return p == nil }) {
		switch name := strings.TrimPrefix(pair.Key, o.key("")); name {
		case "head":
			o.headIndex = pair.ModifyIndex
			if json.Unmarshal(pair.Value, &head) != nil || head.Version != version || !isID.MatchString(head.Run) {
				return fmt.Errorf("the record of the ID has a format that this version does not know. To start over, which may run the command again, delete the folder %q in Consul's KV store", o.key(""))
			}
		case "lock":
			o.lockIndex, o.lockHolder = pair.ModifyIndex, pair.Session
			if isID.Match(pair.Value) {
				o.lastHolder = string(pair.Value)
			}
		case "stop":
			o.StoppedBy = new(StopMark)
			json.Unmarshal(pair.Value, o.StoppedBy) // whatever it says, somebody wants that
			o.StoppedBy.Host = strings.TrimFunc(strings.Join(strings.Fields(o.StoppedBy.Host), " "), unicode.IsControl)
		default:
			node, isNode := strings.CutPrefix(name, "nodes/")
			if node, err := hex.DecodeString(node); isNode && err == nil {
				o.Acked[KeyOf(string(node))] = Node{string(node), nodes.ParseOutcome(pair.Value), pair.CreateIndex}
			}
		}
	}
	return o.check(head)
}

// check takes over the head that was read. As long as no node has taken the command, the next call
// is the first, whatever its command is.
func (o *Record) check(head Head) error {
	mine := o.hasLocked && bytes.Equal(head.Salt, o.Salt)
	checked := o.Checksum != nil && bytes.Equal(head.Checksum, o.Checksum) && bytes.Equal(head.Salt, o.Salt) // sum is slow on purpose
	unused := len(o.Acked) == 0 && o.StoppedBy == nil && !head.Expired && o.lockHolder == ""                 // Wait reads again when it has settled
	o.stored = o.headIndex > 0 && (mine || !unused)
	switch {
	case !o.stored:
		if !o.hasLocked { // otherwise somebody has deleted the record, or begun anew
			o.Head = Head{}
		}
		return nil
	case mine, checked, o.payload == nil, head.Checksum == nil && o.StoppedBy != nil, bytes.Equal(head.Checksum, sum(o.payload, head.Salt)):
		o.Head = head
		return nil
	}
	o.Head, o.Acked, o.StoppedBy = Head{}, nil, nil
	return ErrConflict
}

// sum returns a salted checksum.
func sum(text, salt []byte) []byte {
	sum, err := pbkdf2.Key(sha256.New, string(text), salt, Iterations, sha256.Size)
	if err != nil {
		panic(err) // only for sizes that are not allowed
	}
	return sum
}

// WaitUnlocked waits until no other call drives the order, and reads what is known of it. If a call has
// ended without settling its session, Wait does that.
func (o *Record) WaitUnlocked(ctx context.Context) error {
	for {
		if err := o.read(ctx); err != nil {
			return err
		}
		over := time.Since(o.Created) > o.TTL && !(o.hasLocked && o.stored)
		switch {
		case o.payload != nil && o.StoppedBy == nil && o.Salt != nil && (o.Expired || over):
			return fmt.Errorf("%w: it was first used at %s, with a TTL of %v", ErrExpired, o.Created.Local().Format(time.DateTime), o.TTL)
		case o.lockHolder != "":
			if err := o.await(ctx); err != nil {
				return err
			}
		case o.lastHolder != "":
			if _, err := o.checkpoint(ctx, false); err != nil {
				return err
			}
		default:
			return nil
		}
	}
}

const (
	// A waiting call asks Consul again after waitTime at the latest. If the driving call is on
	// this machine, that is shorter, so as to notice a crash.
	waitTime      = 30 * time.Second
	localWaitTime = time.Second
)

// await waits until the session that drives the order has gone. If that belongs to a process of
// this machine that has crashed, await ends it.
func (o *Record) await(ctx context.Context) error {
	session := &consul.Session{Client: o.client, ID: o.lockHolder}
	name := ""
	if entry, err := session.Read(ctx); err == nil {
		name = entry.Name
	}
	o.client.Log.Info("another call holds the lock of the ID: waiting for it", "session", name, "if it has crashed, for", consul.SessionLifetime)
	wait := waitTime
	if consul.IsLocal(name) {
		wait = localWaitTime
	}
	for index := o.lockIndex; ; {
		if consul.HasCrashed(name) {
			o.client.Log.Info("that call has crashed: releasing its lock")
			return session.Destroy(ctx)
		}
		pair, next, err := o.watch(ctx, "lock", index, wait)
		if err != nil || pair == nil || pair.Session != o.lockHolder {
			return err
		}
		index = next
	}
}

// watch returns a key once its index has changed, or when the time has passed.
func (o *Record) watch(ctx context.Context, name string, index uint64, wait time.Duration) (pair *api.KVPair, next uint64, err error) {
	hold, err := o.client.Pool.MayBlock(ctx)
	if err != nil {
		return nil, 0, err
	}
	op := consul.Operation{Action: "watch the record of the ID", Permission: o.need(), RetryFor: o.RetryFor, Blocking: hold, Background: true, Timeout: wait + consul.RequestTimeout}
	if !hold {
		if !consul.Sleep(ctx, min(wait, localWaitTime)) {
			return nil, 0, consul.ContextError(ctx)
		}
		index = 0
	}
	err = o.client.Do(ctx, op, func(ctx context.Context) error {
		q := o.client.Query(ctx)
		q.WaitIndex, q.WaitTime = index, wait
		found, meta, err := o.client.API.KV().Get(o.key(name), q)
		if err == nil {
			err = consul.CheckAnswer(meta, found == nil)
		}
		if err != nil {
			index = 0 // a new leader may count anew
			return err
		}
		if pair, next = found, meta.LastIndex; next < index {
			next = 0
		}
		return nil
	})
	return pair, next, err
}

// WaitStopped returns when the order is stopped, or ctx ends. It may run beside other methods.
func (o *Record) WaitStopped(ctx context.Context) {
	for index := uint64(0); ctx.Err() == nil; {
		pair, next, err := o.watch(ctx, "stop", index, waitTime)
		if pair != nil {
			return
		}
		if index = next; err != nil {
			index = 0
		}
		consul.Sleep(ctx, localWaitTime/4) // changes of other keys wake it too
	}
}

// TryLock makes this call the one that drives the order. It returns false, after a moment, if something
// has changed since Wait.
func (o *Record) TryLock(ctx context.Context, session string) (bool, error) {
	ops := []*api.KVTxnOp{{Verb: api.KVLock, Key: o.LockKey(), Session: session, Value: []byte(session)}}
	if o.StoppedBy == nil {
		ops = append(ops, &api.KVTxnOp{Verb: api.KVCheckNotExists, Key: o.key("stop")})
	}
	before := o.Head
	if o.Salt == nil {
		o.Head = Head{Version: version, Run: o.run, Salt: make([]byte, 16), Created: time.Now(), TTL: o.retention}
		rand.Read(o.Salt)
		o.Checksum = sum(o.payload, o.Salt)
	}
	if !o.stored {
		ops = append(ops, &api.KVTxnOp{Verb: api.KVCAS, Key: o.key("head"), Value: marshal(o.Head), Index: o.headIndex},
			&api.KVTxnOp{Verb: api.KVSet, Key: o.expiry(o.Created.Add(o.TTL))})
	}
	refusals, err := o.transact(ctx, "lock the ID", append([]*api.KVTxnOp{o.unchanged()}, ops...))
	if err == nil && len(refusals) > 0 {
		// The answer to an earlier try may have been lost.
		refusals, err = o.transact(ctx, "check the lock of the ID", []*api.KVTxnOp{o.lockedBy(session)})
	}
	if err != nil || len(refusals) > 0 {
		o.Head = before
		consul.Sleep(ctx, localWaitTime/10)
		return false, err
	}
	o.hasLocked, o.first = true, len(o.Acked) == 0
	return true, nil
}

// CheckLock returns an error if the session does not drive the order any more, or the order is stopped.
func (o *Record) CheckLock(ctx context.Context, session string) error {
	refusals, err := o.transact(ctx, "check whether the ID is stopped", []*api.KVTxnOp{
		o.lockedBy(session), {Verb: api.KVCheckNotExists, Key: o.key("stop")},
	})
	if err == nil && len(refusals) > 0 {
		err = fmt.Errorf("%w: the ID was stopped, or its record deleted", consul.ErrSessionLost)
	}
	return err
}

// unchanged returns a check that nobody has driven or settled the order since it was read.
func (o *Record) unchanged() *api.KVTxnOp {
	if o.lockIndex == 0 {
		return &api.KVTxnOp{Verb: api.KVCheckNotExists, Key: o.LockKey()}
	}
	return &api.KVTxnOp{Verb: api.KVCheckIndex, Key: o.LockKey(), Index: o.lockIndex}
}

// lockedBy returns a check that a session drives the order.
func (o *Record) lockedBy(session string) *api.KVTxnOp {
	return &api.KVTxnOp{Verb: api.KVCheckSession, Key: o.LockKey(), Session: session}
}

func (o *Record) transact(ctx context.Context, doing string, ops []*api.KVTxnOp) (consul.TxnErrors, error) {
	return o.client.Apply(ctx, consul.Operation{Action: doing, Permission: o.need()}, ops...)
}

// RequestStop stops the order for all calls. It notes that first, and then ends the session of the call
// that drives the order, so it misses none that begins meanwhile. If no call had the ID
// before, it is spent, and the error says so.
func (o *Record) RequestStop(ctx context.Context) error {
	o.payload = nil
	for {
		if err := o.read(ctx); err != nil {
			return err
		}
		if o.StoppedBy != nil {
			return o.evictHolder(ctx)
		}
		stop := &api.KVTxnOp{Verb: api.KVCAS, Key: o.key("stop"), Value: marshal(StopMark{consul.Hostname(), time.Now()})}
		ops := []*api.KVTxnOp{stop, {Verb: api.KVCheckIndex, Key: o.key("head"), Index: o.headIndex}}
		if used := o.headIndex > 0; !used {
			if err := o.mayRead(ctx); err != nil {
				return err
			}
			now := time.Now()
			head := Head{Version: version, Run: o.run, Salt: []byte(o.run), Created: now, Expired: true}
			ops = []*api.KVTxnOp{stop, {Verb: api.KVCAS, Key: o.key("head"), Value: marshal(head)}, {Verb: api.KVCAS, Key: o.LockKey()},
				{Verb: api.KVSet, Key: o.expiry(now.Add(tombstoneTTL))}}
		}
		if refusals, err := o.transact(ctx, "stop the ID", ops); err != nil || len(refusals) == 0 && o.headIndex == 0 {
			return cmp.Or(err, errors.New("no call has used this ID: it is now stopped, and calls with it run nothing for 30 days"))
		}
	}
}

// evictHolder ends the session that drives the order, if a call of this library has made it.
func (o *Record) evictHolder(ctx context.Context) error {
	if o.lockHolder == "" {
		return nil
	}
	session := &consul.Session{Client: o.client, ID: o.lockHolder}
	entry, err := session.Read(ctx)
	switch {
	case errors.Is(err, consul.ErrSessionLost):
		return nil
	case err != nil:
		return err
	case !consul.IsOurs(entry.Name):
		return fmt.Errorf("session %s of another program has locked %s", o.lockHolder, o.LockKey())
	}
	return session.Destroy(ctx)
}

// mayRead returns an error if the token can't read the record. Consul leaves such a record out of
// lists, and only refuses a request for a single key.
func (o *Record) mayRead(ctx context.Context) error {
	op := consul.Operation{Action: "read the record of the ID", Permission: o.need()}
	return o.client.Do(ctx, op, func(ctx context.Context) error {
		_, _, err := o.client.API.KV().Get(o.key("head"), o.client.Query(ctx))
		return err
	})
}

func marshal(v any) []byte {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err) // these types can't fail
	}
	return text
}

// HasAcked reports whether a node has taken the command.
func (o *Record) HasAcked(node string) bool {
	_, taken := o.Acked[KeyOf(node)]
	return taken
}

// AckedNames returns the nodes that have taken the command, sorted.
func (o *Record) AckedNames() (names []string) {
	for _, n := range o.Acked {
		names = append(names, n.Name)
	}
	slices.Sort(names)
	return names
}
