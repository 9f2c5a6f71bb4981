package recordstore

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/keys"
)

// A layout builds the names of one record's keys, and of related keys outside the record.
type layout struct {
	prefix string // the prefix of all keys, without a trailing slash
	name   string // the name of the record's folder
}

// recordName returns the name of an ID's folder. An ID may contain any bytes, so the name is a hash
// of the ID. The hash has 128 bits, enough to rule out collisions.
func recordName(id string) string {
	hash := sha256.Sum256([]byte(id))
	return hex.EncodeToString(hash[:16])
}

// root returns the folder of all records.
func (l layout) root() string { return l.prefix + "/ids/" }

// folder returns the folder of this record.
func (l layout) folder() string { return l.root() + l.name + "/" }

// key returns the full key for a name within this record.
func (l layout) key(name string) string { return l.folder() + name }

// relative is the inverse of key.
func (l layout) relative(key string) string { return strings.TrimPrefix(key, l.folder()) }

// ownKeys returns the pairs that belong to this record.
func (l layout) ownKeys(pairs api.KVPairs) api.KVPairs {
	isForeign := func(pair *api.KVPair) bool { return !strings.HasPrefix(pair.Key, l.folder()) }
	return slices.DeleteFunc(slices.Clone(pairs), isForeign)
}

// sessionFolder returns the folder to which agents write their keys for session.
func (l layout) sessionFolder(session string) string {
	return keys.Layout{Prefix: l.prefix, Session: session}.Folder()
}

// groupKey returns the key of the deploy group with this name. See [Succession].
func (l layout) groupKey(group string) string { return l.root() + "groups/" + recordName(group) }

// startedIndex returns the folder of the index that lists records by when they were created.
func (l layout) startedIndex() string { return l.root() + "started/" }

// startedKey returns the record's key in startedIndex. The keys are grouped by hour, so that a
// reader can find the newest records without listing all of them.
func (l layout) startedKey(at time.Time) string {
	return fmt.Sprintf("%s%d/%d-%s", l.startedIndex(), hourOf(at), at.UnixNano(), l.name)
}

// expiryIndex returns the folder of the index that lists records by when they are due to be swept.
// See expiry.go.
func (l layout) expiryIndex() string { return l.root() + "expires/" }

// expiryKey returns the key in expiryIndex that schedules a sweep of the record after the given
// time.
func (l layout) expiryKey(at time.Time) string {
	return fmt.Sprintf("%s%d/%s", l.expiryIndex(), hourOf(at), l.name)
}

func hourOf(t time.Time) int64 { return t.Unix() / 3600 }
