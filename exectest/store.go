package exectest

import (
	"bytes"
	"slices"
	"strings"
)

// A store holds the keys of a datacenter. A deleted key remains as a tombstone, because the index
// of a listing is the highest index of any change under its prefix, including deletions.
type store struct {
	entries []*entry // sorted by key
	index   uint64   // the index of the last write
}

// An entry is a key with its value and metadata, in the HTTP API's JSON form. A stored entry must
// be replaced rather than modified, because responses still use it after Server.mu is unlocked.
type entry struct {
	LockIndex   uint64
	Key         string
	Flags       uint64
	Value       []byte
	Session     string `json:",omitempty"`
	CreateIndex uint64
	ModifyIndex uint64

	deleted bool // the entry is a tombstone
}

// hasSameContent reports whether two entries for one key differ at most in their
// CreateIndex and ModifyIndex.
func (e *entry) hasSameContent(other *entry) bool {
	return e.LockIndex == other.LockIndex &&
		e.Flags == other.Flags &&
		e.Session == other.Session &&
		bytes.Equal(e.Value, other.Value)
}

// search returns the position in s.entries of a key or its tombstone. If there is neither, search
// returns the position at which the key would be inserted.
func (s *store) search(key string) (i int, found bool) {
	return slices.BinarySearchFunc(s.entries, key, func(e *entry, key string) int {
		return strings.Compare(e.Key, key)
	})
}

// get returns the entry of a key, or nil if the key does not exist.
func (s *store) get(key string) *entry {
	i, found := s.search(key)
	if !found || s.entries[i].deleted {
		return nil
	}
	return s.entries[i]
}

// list returns the entries under a prefix, and the highest index among those entries and the
// tombstones under the prefix. If the prefix is empty or never had a key, list returns the index of
// the whole store instead, which it raises to at least 1.
func (s *store) list(prefix string) (entries []*entry, index uint64) {
	first, _ := s.search(prefix)
	for _, e := range s.entries[first:] {
		if !strings.HasPrefix(e.Key, prefix) {
			break
		}
		index = max(index, e.ModifyIndex)
		if !e.deleted {
			entries = append(entries, e)
		}
	}

	if index == 0 || prefix == "" {
		index = max(s.index, 1)
	}
	return entries, index
}

// set stores e and returns the entry that is now in the store. As in Consul, writing the same
// content again does not change any index.
func (s *store) set(e entry, index uint64) *entry {
	if len(e.Value) == 0 {
		e.Value = nil // null in JSON
	}
	e.CreateIndex = index
	e.ModifyIndex = index

	if old := s.get(e.Key); old != nil {
		if old.hasSameContent(&e) {
			return old
		}
		e.CreateIndex = old.CreateIndex
	}

	if i, found := s.search(e.Key); found {
		s.entries[i] = &e
	} else {
		s.entries = slices.Insert(s.entries, i, &e)
	}
	s.index = index
	return &e
}

// delete replaces the entry of a key with a tombstone, if the key exists.
func (s *store) delete(key string, index uint64) {
	i, found := s.search(key)
	if !found || s.entries[i].deleted {
		return
	}
	s.entries[i] = &entry{Key: key, ModifyIndex: index, deleted: true}
	s.index = index
}

// deleteTree deletes all keys under a prefix.
func (s *store) deleteTree(prefix string, index uint64) {
	entries, _ := s.list(prefix)
	for _, e := range entries {
		s.delete(e.Key, index)
	}
}

// clone returns a snapshot that later writes to s do not change.
func (s *store) clone() store {
	return store{entries: slices.Clone(s.entries), index: s.index}
}

// rewind drops the tombstones and renumbers the indexes from 1, preserving their order. It returns
// the highest new index.
func (s *store) rewind() uint64 {
	s.entries = slices.DeleteFunc(s.entries, func(e *entry) bool { return e.deleted })

	var oldIndexes []uint64
	for _, e := range s.entries {
		oldIndexes = append(oldIndexes, e.CreateIndex, e.ModifyIndex)
	}
	slices.Sort(oldIndexes)
	oldIndexes = slices.Compact(oldIndexes)

	newIndex := func(old uint64) uint64 {
		i, _ := slices.BinarySearch(oldIndexes, old)
		return uint64(i + 1)
	}
	for i, e := range s.entries {
		renumbered := *e
		renumbered.CreateIndex = newIndex(e.CreateIndex)
		renumbered.ModifyIndex = newIndex(e.ModifyIndex)
		s.entries[i] = &renumbered
	}

	s.index = uint64(len(oldIndexes))
	return s.index
}
