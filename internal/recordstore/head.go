package recordstore

import (
	"cmp"
	"crypto/pbkdf2"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"time"
	"unicode/utf8"

	"github.com/consulexec/consulexec/internal/nodes"
)

// A Head is the part of a record that the first call sets for all later ones.
type Head struct {
	Version  int
	ID       string // ID, User and Reason are stored so that readers can show them
	RawID    []byte `json:",omitempty"` // the ID, if it is invalid UTF-8, which JSON would alter
	User     string
	Reason   string `json:",omitempty"`
	RunName  string // the name by which the runner on each node knows the run
	Salt     []byte // the salt of Checksum; also identifies this use of the ID
	Checksum []byte // the checksum of Call.Payload; empty if the ID was stopped before its first call
	Created  time.Time
	TTL      time.Duration // for how long after Created calls may use the ID

	// KeepUntil is set only in a tombstone, and says when the tombstone may be deleted. A tombstone
	// is a record without nodes that is kept so that late calls fail. See expiry.go.
	KeepUntil time.Time `json:",omitzero"`
}

// wasUsed reports whether the record was created by a call with a command, rather than by Stop.
func (h Head) wasUsed() bool { return h.Checksum != nil }

// isTombstone reports whether the record is a tombstone: either a sweep deleted its nodes, or Stop
// created the record, which then never had any.
func (h Head) isTombstone() bool { return !h.KeepUntil.IsZero() }

// expiresAt returns the end of the TTL.
func (h Head) expiresAt() time.Time { return h.Created.Add(h.TTL) }

// expiredError returns an error that wraps ErrExpired.
func (h Head) expiredError() error {
	return fmt.Errorf("%w: it was first used at %s, with a TTL of %v",
		ErrExpired, h.Created.Local().Format(time.DateTime), h.TTL)
}

// rawID returns the value of Head.RawID for id.
func rawID(id string) []byte {
	if utf8.ValidString(id) {
		return nil
	}
	return []byte(id)
}

// exactID returns the ID exactly as the first call passed it.
func (h Head) exactID() string { return cmp.Or(string(h.RawID), h.ID) }

// belongsIn reports whether a call could have written h to the record whose folder is called name.
func (h Head) belongsIn(name string) bool {
	hasItsName := len(h.RawID) <= maxTextLength && recordName(h.exactID()) == name
	return hasItsName && isPlausible(h.Created) && h.TTL >= 0
}

// versionOf returns the field Version from the value of the key "head", or 0 if there is none. It
// decodes no other field, because the other fields may have different types in another version.
func versionOf(value []byte) int {
	var head struct{ Version int }
	if err := json.Unmarshal(value, &head); err != nil {
		return 0
	}
	return head.Version
}

// parseHead parses the value of the key "head". It returns false if the value is not the JSON form
// of a Head. It does not check the version.
func parseHead(value []byte) (Head, bool) {
	var head Head
	if err := json.Unmarshal(value, &head); err != nil {
		return Head{}, false
	}

	// Package json decodes some times that it cannot encode. Reject a head with such a time now,
	// because a sweep or a late call would have to encode the head again.
	if _, err := json.Marshal(head); err != nil {
		return Head{}, false
	}

	head.ID = nodes.Truncate(head.ID, maxTextLength)
	head.User = nodes.Truncate(head.User, maxTextLength)
	head.Reason = nodes.Truncate(head.Reason, maxTextLength)
	return head, true
}

// Iterations is the number of PBKDF2 iterations in the command's checksum. The high number slows
// down an attacker who uses the record to guess a secret in the command. Only tests change it.
var Iterations = 100_000

// ChecksumOf returns the salted checksum of a payload. Only tests replace it, to cache its results.
var ChecksumOf = func(payload, salt []byte) []byte {
	sum, err := pbkdf2.Key(sha256.New, string(payload), salt, Iterations, sha256.Size)
	if err != nil {
		panic(err) // Key fails only for sizes that are not allowed
	}
	return sum
}
