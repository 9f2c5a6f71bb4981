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
	ID       string // for readers, as are User and Reason
	RawID    []byte `json:",omitempty"` // the ID if it is not valid UTF-8, which JSON would replace
	User     string
	Reason   string `json:",omitempty"`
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

// expiredError returns an error that wraps ErrExpired.
func (h Head) expiredError() error {
	return fmt.Errorf("%w: it was first used at %s, with a TTL of %v",
		ErrExpired, h.Created.Local().Format(time.DateTime), h.TTL)
}

// rawID returns Head.RawID for an ID.
func rawID(id string) []byte {
	if utf8.ValidString(id) {
		return nil
	}
	return []byte(id)
}

// exactID returns the ID as the first call has given it.
func (h Head) exactID() string { return cmp.Or(string(h.RawID), h.ID) }

// belongsIn reports whether a call could have written the head into the record with this name.
func (h Head) belongsIn(name string) bool {
	hasItsName := len(h.RawID) <= maxTextLength && recordName(h.exactID()) == name
	return hasItsName && isPlausible(h.Created) && h.TTL >= 0
}

// versionOf returns the version in the value of the key "head", or 0 if it has none. It decodes no other
// field, because another version may have changed their types.
func versionOf(value []byte) int {
	var head struct{ Version int }
	if err := json.Unmarshal(value, &head); err != nil {
		return 0
	}
	return head.Version
}

// parseHead parses the value of the key "head". It returns false if that is not JSON of this shape.
// The head may be of another version.
func parseHead(value []byte) (Head, bool) {
	var head Head
	if err := json.Unmarshal(value, &head); err != nil {
		return Head{}, false
	}

	// A sweep or a late call writes the head again, and JSON does not encode all times that it decodes.
	if _, err := json.Marshal(head); err != nil {
		return Head{}, false
	}

	head.ID = nodes.Truncate(head.ID, maxTextLength)
	head.User = nodes.Truncate(head.User, maxTextLength)
	head.Reason = nodes.Truncate(head.Reason, maxTextLength)
	return head, true
}

// Iterations is the cost of the command's checksum. It makes it slow to guess a secret in the
// command from the record. Only tests change it.
var Iterations = 100_000

// ChecksumOf returns the salted checksum of a payload. Only tests replace it, to cache its results.
var ChecksumOf = func(payload, salt []byte) []byte {
	sum, err := pbkdf2.Key(sha256.New, string(payload), salt, Iterations, sha256.Size)
	if err != nil {
		panic(err) // only for sizes that are not allowed
	}
	return sum
}
