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

// A layout spells the keys of one record, and those beside it.
type layout struct {
	prefix string // of all keys, without a trailing slash
	name   string // of the record's folder
}

// recordName returns the name of an ID's folder. An ID may contain anything, so this is a hash of it.
// 128 bits rule out collisions.
func recordName(id string) string {
	hash := sha256.Sum256([]byte(id))
	return hex.EncodeToString(hash[:16])
}

// root returns the folder of all records.
func (l layout) root() string { return l.prefix + "/ids/" }

// folder returns the folder of this record.
func (l layout) folder() string { return l.root() + l.name + "/" }

// key returns a key of this record.
func (l layout) key(name string) string { return l.folder() + name }

// relative is the inverse of key.
func (l layout) relative(key string) string { return strings.TrimPrefix(key, l.folder()) }

// ownKeys returns those of the keys that belong to this record.
func (l layout) ownKeys(pairs api.KVPairs) api.KVPairs {
	isForeign := func(pair *api.KVPair) bool { return !strings.HasPrefix(pair.Key, l.folder()) }
	return slices.DeleteFunc(slices.Clone(pairs), isForeign)
}

// sessionFolder returns the folder in which agents have written under a session.
func (l layout) sessionFolder(session string) string {
	return keys.Layout{Prefix: l.prefix, Session: session}.Folder()
}

// groupKey returns the key of the deploy group with this name. See [Succession].
func (l layout) groupKey(group string) string { return l.root() + "groups/" + recordName(group) }

// startedIndex returns the folder of the index that lists records by when they were created.
func (l layout) startedIndex() string { return l.root() + "started/" }

// startedKey returns the record's key in that index. The hour lets a reader find the newest without
// listing all.
func (l layout) startedKey(at time.Time) string {
	return fmt.Sprintf("%s%d/%d-%s", l.startedIndex(), hourOf(at), at.UnixNano(), l.name)
}

// expiryIndex returns the folder of the index that lists records by when they are due. See expiry.go.
func (l layout) expiryIndex() string { return l.root() + "expires/" }

// expiryKey returns the key in that index that has the record swept after a time.
func (l layout) expiryKey(at time.Time) string {
	return fmt.Sprintf("%s%d/%s", l.expiryIndex(), hourOf(at), l.name)
}

func hourOf(t time.Time) int64 { return t.Unix() / 3600 }
