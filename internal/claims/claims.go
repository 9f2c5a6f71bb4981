// Package claims keeps in Consul what all calls with one ID have to know: which nodes have taken
// its command, and how they have ended. Who has taken it is what the agents' own acks say, which
// outlive the session of the call that offered it. One call at a time drives the order.
package claims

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
	"github.com/consulexec/consulexec/internal/nodes"
)

// version is that of the record's form.
const version = 3

// Iterations make it slow to guess a command by its checksum. Only tests change them.
var Iterations = 100_000

var (
	// ErrTaken is the error of a call whose ID belongs to another command.
	ErrTaken = errors.New("the ID is taken: it belongs to another command")

	// ErrSpent is the error of a call that comes too late.
	ErrSpent = errors.New("the ID is spent")

	// ErrStopped is the error of a call whose order is stopped.
	ErrStopped = errors.New("stopped")
)

// An Order is what is known of an ID. One goroutine uses it.
type Order struct {
	Head
	Taken map[string]Node // the nodes that have taken the command, by KeyOf
	Stop  *Stop           // who has stopped the order, or nil

	Patience time.Duration // how long a waiting call rides out an outage

	client *consul.Client
	ids    string // the folder of all IDs
	name   string // of this one in it
	run    string // the name on the nodes that this call would give
	given  []byte // what all calls must have in common; nil if this one only stops the order
	keep   time.Duration
	drove  bool // this call has driven the order
	first  bool // no node had taken the command when it last began to do so
	news   bool // it has noted a node, or how one has ended

	head, drive uint64 // the indexes of these keys; 0 if there is no record
	stored      bool   // Consul has this head
	driver      string // the session that drives the order, or empty
	unsettled   string // the session that has driven it last, or empty
}

// A Head is what does not change from call to call.
type Head struct {
	Version int
	Run     string // what the nodes call the run
	Salt    []byte
	Sum     []byte // of what the first call gave; empty if the order was stopped before
	Began   time.Time
	Keep    time.Duration // how long the order can be repeated
	Spent   bool          // its nodes are forgotten
}

// A Node is a node that has taken the command.
type Node struct {
	Name  string
	End   nodes.End
	Index uint64 // of Consul, when the node was first noted
}

// A Stop says who has stopped an order, and when.
type Stop struct {
	Host string
	At   time.Time
}

// New returns the order of an ID, and does not read it yet. If this is its first call, its nodes
// know it as run. given is what all calls must have in common.
func New(client *consul.Client, prefix, id, run string, given []byte, keep time.Duration) *Order {
	sum := sha256.Sum256([]byte(id))
	return &Order{client: client, ids: folder(prefix), name: hex.EncodeToString(sum[:16]), run: run, given: given, keep: keep}
}

// folder returns the folder of all IDs under a prefix.
func folder(prefix string) string { return prefix + "/ids/" }

func (o *Order) key(name string) string { return o.ids + o.name + "/" + name }

func (o *Order) need() string { return "key:read and key:write on " + o.ids }

// Drive returns the key that the session of the driving call has locked.
func (o *Order) Drive() string { return o.key("drive") }

// KeyOf returns a name that is the same for all spellings of a node's name. An agent may spell it
// in another way than the catalog.
func KeyOf(node string) string {
	if name := nodes.KeyName(node); name != "" {
		node = name
	}
	return strings.ToLower(node)
}

// IsReplayed reports whether this call has driven the order, and has added no node and no end to what
// was known of it.
func (o *Order) IsReplayed() bool { return o.drove && !o.first && !o.news && !o.Spent }

// isID matches IDs of sessions and runs. Every agent can write into the record, and these become
// parts of keys and of shell programs.
var isID = regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)

// read reads the record.
func (o *Order) read(ctx context.Context) error {
	op := consul.Operation{Doing: "read the record of the ID", Need: o.need()}
	if !o.client.Served.Load() {
		op.Patience = consul.StartPatience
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
	o.client.Served.Store(true)
	var head Head
	o.Taken, o.Stop, o.head, o.drive, o.driver, o.unsettled = make(map[string]Node), nil, 0, 0, "", ""
	for _, pair := range slices.DeleteFunc(pairs, func(p *api.KVPair) bool { return p == nil }) {
		switch name := strings.TrimPrefix(pair.Key, o.key("")); name {
		case "head":
			o.head = pair.ModifyIndex
			if json.Unmarshal(pair.Value, &head) != nil || head.Version != version || !isID.MatchString(head.Run) {
				return fmt.Errorf("the record of the ID has a form that this version does not know. To begin anew, which may run the command again, delete the folder %q in Consul's KV store", o.key(""))
			}
		case "drive":
			o.drive, o.driver = pair.ModifyIndex, pair.Session
			if isID.Match(pair.Value) {
				o.unsettled = string(pair.Value)
			}
		case "stop":
			o.Stop = new(Stop)
			json.Unmarshal(pair.Value, o.Stop) // whatever it says, somebody wants that
			o.Stop.Host = strings.TrimFunc(strings.Join(strings.Fields(o.Stop.Host), " "), unicode.IsControl)
		default:
			node, isNode := strings.CutPrefix(name, "nodes/")
			if node, err := hex.DecodeString(node); isNode && err == nil {
				o.Taken[KeyOf(string(node))] = Node{string(node), nodes.ParseEnd(pair.Value), pair.CreateIndex}
			}
		}
	}
	return o.check(head)
}

// check takes over the head that was read. As long as no node has taken the command, the next call
// is the first, whatever its command is.
func (o *Order) check(head Head) error {
	mine := o.drove && bytes.Equal(head.Salt, o.Salt)
	checked := o.Sum != nil && bytes.Equal(head.Sum, o.Sum) && bytes.Equal(head.Salt, o.Salt) // sum is slow on purpose
	unused := len(o.Taken) == 0 && o.Stop == nil && !head.Spent && o.driver == ""             // Wait reads again when it has settled
	o.stored = o.head > 0 && (mine || !unused)
	switch {
	case !o.stored:
		if !o.drove { // otherwise somebody has deleted the record, or begun anew
			o.Head = Head{}
		}
		return nil
	case mine, checked, o.given == nil, head.Sum == nil && o.Stop != nil, bytes.Equal(head.Sum, sum(o.given, head.Salt)):
		o.Head = head
		return nil
	}
	o.Head, o.Taken, o.Stop = Head{}, nil, nil
	return ErrTaken
}

// sum returns a salted checksum.
func sum(text, salt []byte) []byte {
	sum, err := pbkdf2.Key(sha256.New, string(text), salt, Iterations, sha256.Size)
	if err != nil {
		panic(err) // only for sizes that are not allowed
	}
	return sum
}

// Wait waits until no other call drives the order, and reads what is known of it. If a call has
// ended without settling its session, Wait does that.
func (o *Order) Wait(ctx context.Context) error {
	for {
		if err := o.read(ctx); err != nil {
			return err
		}
		over := time.Since(o.Began) > o.Keep && !(o.drove && o.stored)
		switch {
		case o.given != nil && o.Stop == nil && o.Salt != nil && (o.Spent || over):
			return fmt.Errorf("%w: its order began at %s, and could be repeated for %v", ErrSpent, o.Began.Local().Format(time.DateTime), o.Keep)
		case o.driver != "":
			if err := o.await(ctx); err != nil {
				return err
			}
		case o.unsettled != "":
			if _, err := o.settle(ctx, false); err != nil {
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
func (o *Order) await(ctx context.Context) error {
	session := &consul.Session{Client: o.client, ID: o.driver}
	name := ""
	if entry, err := session.Read(ctx); err == nil {
		name = entry.Name
	}
	o.client.Log.Info("another call drives the order: waiting for its end", "session", name, "if it has crashed, for", consul.SessionLife)
	wait := waitTime
	if consul.IsLocal(name) {
		wait = localWaitTime
	}
	for index := o.drive; ; {
		if consul.HasCrashed(name) {
			o.client.Log.Info("that call has crashed: going on without it")
			return session.Destroy(ctx)
		}
		pair, next, err := o.watch(ctx, "drive", index, wait)
		if err != nil || pair == nil || pair.Session != o.driver {
			return err
		}
		index = next
	}
}

// watch returns a key once its index has changed, or when the time has passed.
func (o *Order) watch(ctx context.Context, name string, index uint64, wait time.Duration) (pair *api.KVPair, next uint64, err error) {
	hold, err := o.client.Pool.MayHold(ctx)
	if err != nil {
		return nil, 0, err
	}
	op := consul.Operation{Doing: "watch the record of the ID", Need: o.need(), Patience: o.Patience, Held: hold, Aside: true, Timeout: wait + consul.RequestTimeout}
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

// AwaitStop returns when the order is stopped, or ctx ends. It may run beside other methods.
func (o *Order) AwaitStop(ctx context.Context) {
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

// Join makes this call the one that drives the order. It returns false, after a moment, if something
// has changed since Wait.
func (o *Order) Join(ctx context.Context, session string) (bool, error) {
	ops := []*api.KVTxnOp{{Verb: api.KVLock, Key: o.Drive(), Session: session, Value: []byte(session)}}
	if o.Stop == nil {
		ops = append(ops, &api.KVTxnOp{Verb: api.KVCheckNotExists, Key: o.key("stop")})
	}
	before := o.Head
	if o.Salt == nil {
		o.Head = Head{Version: version, Run: o.run, Salt: make([]byte, 16), Began: time.Now(), Keep: o.keep}
		rand.Read(o.Salt)
		o.Sum = sum(o.given, o.Salt)
	}
	if !o.stored {
		ops = append(ops, &api.KVTxnOp{Verb: api.KVCAS, Key: o.key("head"), Value: marshal(o.Head), Index: o.head},
			&api.KVTxnOp{Verb: api.KVSet, Key: o.expiry(o.Began.Add(o.Keep))})
	}
	refusals, err := o.transact(ctx, "take the ID", append([]*api.KVTxnOp{o.unchanged()}, ops...))
	if err == nil && len(refusals) > 0 {
		// The answer to an earlier try may have been lost.
		refusals, err = o.transact(ctx, "look who drives the order", []*api.KVTxnOp{o.drivenBy(session)})
	}
	if err != nil || len(refusals) > 0 {
		o.Head = before
		consul.Sleep(ctx, localWaitTime/10)
		return false, err
	}
	o.drove, o.first = true, len(o.Taken) == 0
	return true, nil
}

// Check returns an error if the session does not drive the order any more, or the order is stopped.
func (o *Order) Check(ctx context.Context, session string) error {
	refusals, err := o.transact(ctx, "look whether the order is stopped", []*api.KVTxnOp{
		o.drivenBy(session), {Verb: api.KVCheckNotExists, Key: o.key("stop")},
	})
	if err == nil && len(refusals) > 0 {
		err = fmt.Errorf("%w: the order is stopped, or its record deleted", consul.ErrSessionLost)
	}
	return err
}

// unchanged returns a check that nobody has driven or settled the order since it was read.
func (o *Order) unchanged() *api.KVTxnOp {
	if o.drive == 0 {
		return &api.KVTxnOp{Verb: api.KVCheckNotExists, Key: o.Drive()}
	}
	return &api.KVTxnOp{Verb: api.KVCheckIndex, Key: o.Drive(), Index: o.drive}
}

// drivenBy returns a check that a session drives the order.
func (o *Order) drivenBy(session string) *api.KVTxnOp {
	return &api.KVTxnOp{Verb: api.KVCheckSession, Key: o.Drive(), Session: session}
}

func (o *Order) transact(ctx context.Context, doing string, ops []*api.KVTxnOp) (consul.Refusals, error) {
	return o.client.Apply(ctx, consul.Operation{Doing: doing, Need: o.need()}, ops...)
}

// AskStop stops the order for all calls. It notes that first, and then ends the session of the call
// that drives the order, so it misses none that begins meanwhile. If no call had the ID
// before, it is spent, and the error says so.
func (o *Order) AskStop(ctx context.Context) error {
	o.given = nil
	for {
		if err := o.read(ctx); err != nil {
			return err
		}
		if o.Stop != nil {
			return o.endDriver(ctx)
		}
		stop := &api.KVTxnOp{Verb: api.KVCAS, Key: o.key("stop"), Value: marshal(Stop{consul.Hostname(), time.Now()})}
		ops := []*api.KVTxnOp{stop, {Verb: api.KVCheckIndex, Key: o.key("head"), Index: o.head}}
		if used := o.head > 0; !used {
			if err := o.mayRead(ctx); err != nil {
				return err
			}
			now := time.Now()
			head := Head{Version: version, Run: o.run, Salt: []byte(o.run), Began: now, Spent: true}
			ops = []*api.KVTxnOp{stop, {Verb: api.KVCAS, Key: o.key("head"), Value: marshal(head)}, {Verb: api.KVCAS, Key: o.Drive()},
				{Verb: api.KVSet, Key: o.expiry(now.Add(spentTime))}}
		}
		if refusals, err := o.transact(ctx, "stop the order", ops); err != nil || len(refusals) == 0 && o.head == 0 {
			return cmp.Or(err, errors.New("no call has used this ID: now it is spent, and calls with it run nothing for 30 days"))
		}
	}
}

// endDriver ends the session that drives the order, if a call of this library has made it.
func (o *Order) endDriver(ctx context.Context) error {
	if o.driver == "" {
		return nil
	}
	session := &consul.Session{Client: o.client, ID: o.driver}
	entry, err := session.Read(ctx)
	switch {
	case errors.Is(err, consul.ErrSessionLost):
		return nil
	case err != nil:
		return err
	case !consul.IsOurs(entry.Name):
		return fmt.Errorf("session %s of another program has locked %s", o.driver, o.Drive())
	}
	return session.Destroy(ctx)
}

// mayRead returns an error if the token can't read the record. Consul leaves such a record out of
// lists, and only refuses a request for a single key.
func (o *Order) mayRead(ctx context.Context) error {
	op := consul.Operation{Doing: "read the record of the ID", Need: o.need()}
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

// HasTaken reports whether a node has taken the command.
func (o *Order) HasTaken(node string) bool {
	_, taken := o.Taken[KeyOf(node)]
	return taken
}

// Names returns the nodes that have taken the command, sorted.
func (o *Order) Names() (names []string) {
	for _, n := range o.Taken {
		names = append(names, n.Name)
	}
	slices.Sort(names)
	return names
}
