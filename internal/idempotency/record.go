// Package idempotency keeps the record of an ID in Consul's KV store. All calls with the ID
// share it. It says which nodes have acknowledged the command and with what outcome, so that
// no node gets the command twice.
//
// The record is the folder <prefix>/ids/<hash of the ID>/, with these keys:
//
//	head          what all calls have in common; see [Head]
//	lock          held by the session of the one call that may offer the command
//	nodes/<name>  a node that has acknowledged the command, and its outcome once it is known
//	missing       the nodes that a call has reported as down, silent or skipped; see missing.go
//	stop          who has stopped the ID, and when
//
// The proof that a node has started the command is its agent's own ack. The session of a call
// with an ID leaves its keys behind when it ends, and from then on no agent can add another.
// A checkpoint then turns those acks into keys under nodes/. The call does that itself, or the
// next one does if it has died. So a call goes through these steps, once for each of its
// sessions:
//
//  1. [Record.WaitUnlocked] reads the record, and checkpoints the previous lock holder's session.
//  2. [Record.TryLock] takes the lock.
//  3. The call offers the command to the nodes that are not in [Record.Acked].
//  4. [Record.SaveOutcomes] writes what became of them.
//  5. The call destroys its session, and [Record.Checkpoint] or [Record.Close] records its acks.
//
// The key "lock" stays when it is not held. Its value is the last holder's session until that is
// checkpointed, and its index is the version of the record, which transactions check.
//
// Every agent can write to these keys. So nothing that is read from them is trusted to be part
// of a key or of a shell program before it has been checked.
package idempotency

import (
	"bytes"
	"context"
	"crypto/pbkdf2"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/keys"
	"github.com/consulexec/consulexec/internal/nodes"
)

// version is the version of the record's format. A program refuses a record of any other one.
const version = 5

// The keys of a record.
const (
	// headKey must keep its name in all versions. A program that did not find it would take the
	// ID for unused, and run the command again.
	headKey = "head"

	lockKey     = "lock"
	stopKey     = "stop"
	missingKey  = "missing"
	nodesFolder = "nodes/" // followed by the node's name in hex, because it may contain slashes
)

// Iterations is the cost of the command's checksum. It makes it slow to guess a secret in the
// command from the record. Only tests change it.
var Iterations = 100_000

var (
	// ErrConflict is the error of a call whose ID was used for another command.
	ErrConflict = errors.New("the ID is in use for another command")

	// ErrExpired is the error of a call that comes after the ID's TTL.
	ErrExpired = errors.New("the ID has expired")

	// ErrStopped is the error of a call whose ID has been stopped.
	ErrStopped = errors.New("stopped")

	// ErrUnknown is the error of Stop for an ID that no call has used.
	ErrUnknown = errors.New("no call has used this ID")
)

// uuidPattern matches the IDs of sessions and the names of runs.
var uuidPattern = regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)

// A Call describes one call with an ID.
type Call struct {
	Prefix   string        // of all keys, without a trailing slash
	ID       string        // as the caller gave it
	Payload  []byte        // what all calls with the ID must agree on; nil without a command
	User     string        // who makes the call, as "user@host"
	Reason   string        // why, or empty
	RunName  string        // a UUID; it becomes Head.RunName if this is the first call
	TTL      time.Duration // it becomes Head.TTL if this is the first call
	RetryFor time.Duration // how long an outage may last while the call waits
}

// A Head is the part of a record that the first call sets for all later ones.
type Head struct {
	Version  int
	RunName  string // by which the runner on the nodes knows the run
	Salt     []byte // of Checksum; also identifies this use of the ID
	Checksum []byte // of the payload; empty if the ID was stopped before its first call
	Created  time.Time
	TTL      time.Duration // for how long after Created calls may use the ID

	// KeepUntil is set only in a tombstone: a record that has no nodes any more, and is kept so
	// that late calls fail. See expiry.go.
	KeepUntil time.Time `json:",omitzero"`
}

// wasUsed reports whether a call with a command has created the record, and not Stop.
func (h Head) wasUsed() bool { return h.Checksum != nil }

// isTombstone reports whether the record's nodes have been deleted, or it never had any.
func (h Head) isTombstone() bool { return !h.KeepUntil.IsZero() }

// expiresAt returns the end of the TTL.
func (h Head) expiresAt() time.Time { return h.Created.Add(h.TTL) }

// A Node is a node that has acknowledged the command.
type Node struct {
	Name    string
	Outcome nodes.Outcome // the zero value until a call has saved one
}

// A Record is one call's view of the record of an ID. One goroutine uses it. The exported fields
// are read-only, and as current as the last method that read the record.
type Record struct {
	Head      Head
	Acked     map[string]Node // by KeyOf
	StoppedBy *StopMark       // nil unless the ID is stopped

	store store
	call  Call

	// What was read last.
	headIndex  uint64 // 0 if there is no record
	lockIndex  uint64 // 0 if the key does not exist
	lockHolder string // the session that holds the lock, or empty
	lastHolder string // the session that has held it last and is not checkpointed yet, or empty
	missing    missingSet
	headStored bool // Consul has Head, so TryLock need not write it

	// What this call has done.
	wantsStop bool // it has called RequestStop
	hasLocked bool // it has held the lock
	isFirst   bool // no node had acknowledged the command when it last took the lock
	changed   bool // it has a node, an outcome or a missing node that the record lacked
}

// New returns the record of a call's ID. It does not read it yet.
func New(client *consul.Client, call Call) *Record {
	// The ID may contain anything, so keys have a hash of it. 128 bits rule out collisions.
	hash := sha256.Sum256([]byte(call.ID))
	return &Record{
		store: store{client: client, prefix: call.Prefix, name: hex.EncodeToString(hash[:16])},
		call:  call,
	}
}

// KeyOf returns a node's key in [Record.Acked]. It is the same for all spellings of the name,
// because an agent may spell it differently from the catalog.
func KeyOf(node string) string {
	if name := keys.NodeName(node); name != "" {
		node = name
	}
	return strings.ToLower(node)
}

// HasAcked reports whether a node has acknowledged the command.
func (r *Record) HasAcked(node string) bool {
	_, hasAcked := r.Acked[KeyOf(node)]
	return hasAcked
}

// AckedNames returns the names of the nodes that have acknowledged the command, sorted.
func (r *Record) AckedNames() []string {
	var names []string
	for _, n := range r.Acked {
		names = append(names, n.Name)
	}
	slices.Sort(names)
	return names
}

// IsReplayed reports whether this call has held the lock, and has added nothing to what earlier
// calls had recorded.
func (r *Record) IsReplayed() bool {
	return r.hasLocked && !r.isFirst && !r.changed && !r.Head.isTombstone()
}

// read reads the whole record. It fails with ErrConflict if that belongs to another command.
func (r *Record) read(ctx context.Context) error {
	pairs, err := r.store.readAll(ctx)
	if err != nil {
		return err
	}

	// If the record is only hidden, the call must not conclude that no node has the command.
	if len(pairs) == 0 && r.hasLocked {
		if err := r.store.checkReadable(ctx); err != nil {
			return err
		}
	}

	r.Acked = make(map[string]Node)
	r.StoppedBy = nil
	r.headIndex = 0
	r.lockIndex = 0
	r.lockHolder = ""
	r.lastHolder = ""
	r.missing = missingSet{}

	var head Head
	for _, pair := range pairs {
		switch name := strings.TrimPrefix(pair.Key, r.store.folder()); name {
		case headKey:
			r.headIndex = pair.ModifyIndex
			head, err = r.parseHead(pair.Value)
			if err != nil {
				return err
			}
		case lockKey:
			r.lockIndex = pair.ModifyIndex
			r.lockHolder = pair.Session
			if uuidPattern.Match(pair.Value) {
				r.lastHolder = string(pair.Value)
			}
		case stopKey:
			r.StoppedBy = parseStopMark(pair.Value)
		case missingKey:
			r.missing = parseMissingSet(pair)
		default:
			r.addNode(name, pair)
		}
	}
	return r.adoptHead(head)
}

// parseHead parses the value of the key "head".
func (r *Record) parseHead(value []byte) (Head, error) {
	var head Head
	err := json.Unmarshal(value, &head)
	if err != nil || head.Version != version || !uuidPattern.MatchString(head.RunName) {
		return Head{}, fmt.Errorf("the record of the ID has a format that this version does not know. "+
			"To start over, which may run the command again, delete the folder %q in Consul's KV store",
			r.store.folder())
	}
	return head, nil
}

// addNode adds the node of a key in the record to Acked. It ignores any other key.
func (r *Record) addNode(key string, pair *api.KVPair) {
	encoded, isNode := strings.CutPrefix(key, nodesFolder)
	name, err := hex.DecodeString(encoded)
	if !isNode || err != nil {
		return
	}
	r.Acked[KeyOf(string(name))] = Node{
		Name:    string(name),
		Outcome: nodes.ParseOutcome(pair.Value),
	}
}

// adoptHead decides whether the head that was just read applies to this call.
func (r *Record) adoptHead(head Head) error {
	isOwn := r.hasLocked && bytes.Equal(head.Salt, r.Head.Salt)

	// As long as no node has acknowledged the command, the next call is the first one, whatever
	// its command. If a dead holder has left acks, WaitUnlocked checkpoints them and reads again.
	isUnused := len(r.Acked) == 0 && r.StoppedBy == nil && !head.isTombstone() && r.lockHolder == ""

	r.headStored = r.headIndex > 0 && (isOwn || !isUnused)
	if !r.headStored {
		// A call that has held the lock keeps its head and writes it again: somebody has deleted
		// the record, but its nodes know the run by that name.
		if !r.hasLocked {
			r.Head = Head{}
		}
		return nil
	}

	if !isOwn && !r.matchesPayload(head) {
		r.Head = Head{}
		r.Acked = nil
		r.StoppedBy = nil
		return ErrConflict
	}
	r.Head = head
	return nil
}

// matchesPayload reports whether a head is for the same command as this call.
func (r *Record) matchesPayload(head Head) bool {
	if r.call.Payload == nil {
		return true // the call has no command
	}
	if !head.wasUsed() && r.StoppedBy != nil {
		return true // the ID was stopped before its first call, for every command
	}

	// The checksum is slow on purpose, so do not compute it again for the same head.
	isUnchanged := bytes.Equal(head.Checksum, r.Head.Checksum) && bytes.Equal(head.Salt, r.Head.Salt)
	if r.Head.Checksum != nil && isUnchanged {
		return true
	}
	return bytes.Equal(head.Checksum, checksum(r.call.Payload, head.Salt))
}

// checksum returns the salted checksum of a payload.
func checksum(payload, salt []byte) []byte {
	sum, err := pbkdf2.Key(sha256.New, string(payload), salt, Iterations, sha256.Size)
	if err != nil {
		panic(err) // only for sizes that are not allowed
	}
	return sum
}

// marshal returns a Head or a StopMark as JSON.
func marshal(v any) []byte {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err) // these types can't fail
	}
	return text
}
