package deploygroup

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
)

const (
	// version is the version of the stored format. It changes only if an older release would act
	// unsafely on the new format. See docs/internals/maintaining.md.
	version = 1

	// maxSize limits the size of a stored group, in bytes. Consul accepts transactions of 512 KB by
	// default. A larger group would not fit, after base64 encoding and together with the
	// transaction's other operations. The size has room for more than 30,000 changed nodes.
	maxSize = 370 << 10

	maxIDLength = 500    // in bytes, as for WithID
	maxPassing  = 10_000 // far more instances than a node can have
)

// ErrNewerVersion is returned by Parse for a group that only a later release of this library can
// use.
var ErrNewerVersion = errors.New("a newer release has written it")

// A storedGroup is the JSON form of a Group. The IDs are stored as bytes, because they need not be
// valid UTF-8.
type storedGroup struct {
	Version int
	Runs    [][]byte
	Unended [][]byte       `json:",omitempty"`
	Changed []storedChange `json:",omitempty"`
	Names   []string       `json:",omitempty"`
}

// A storedChange lists all nodes that have the same Change.
type storedChange struct {
	Change
	Nodes []byte // the hashes of the nodes' names, sorted and concatenated
}

// Marshal returns the value to store in the group's key. Equal groups produce equal values.
func (g Group) Marshal() []byte {
	stored := storedGroup{
		Version: version,
		Runs:    storeIDs(g.Runs),
		Unended: storeIDs(g.Unended),
		Names:   g.Names,
	}

	compare := func(a, b nameHash) int { return bytes.Compare(a[:], b[:]) }
	indexes := make(map[Change]int)
	for _, hash := range slices.SortedFunc(maps.Keys(g.Changed), compare) {
		change := g.Changed[hash]
		if _, exists := indexes[change]; !exists {
			indexes[change] = len(stored.Changed)
			stored.Changed = append(stored.Changed, storedChange{Change: change})
		}

		entry := &stored.Changed[indexes[change]]
		entry.Nodes = append(entry.Nodes, hash[:]...)
	}

	value, _ := json.Marshal(stored) // no field can fail to encode
	return value
}

// storedSize returns how many bytes a name takes up in the stored list of names.
func storedSize(name string) int {
	quoted, _ := json.Marshal(name) // a string cannot fail to encode
	return len(quoted) + len(",")
}

func storeIDs(ids []string) [][]byte {
	var stored [][]byte
	for _, id := range ids {
		stored = append(stored, []byte(id))
	}
	return stored
}

// Parse parses the value of a group's key, which may be forged. It ignores unknown fields. Its
// errors do not quote the value.
func Parse(value []byte) (Group, error) {
	// Check the version first, because a newer format may have different types and limits.
	var header struct{ Version int }
	if err := json.Unmarshal(value, &header); err == nil && header.Version > version {
		return Group{}, ErrNewerVersion
	}
	if len(value) > maxSize {
		return Group{}, fmt.Errorf("it has more than %d bytes", maxSize)
	}

	var stored storedGroup
	err := json.Unmarshal(value, &stored)
	if err != nil || stored.Version != version || len(stored.Runs) == 0 {
		return Group{}, errors.New("it does not have the format of a group")
	}

	runs, err := parseIDs(stored.Runs, maxRuns)
	if err != nil {
		return Group{}, err
	}
	unended, err := parseIDs(stored.Unended, maxUnended)
	if err != nil {
		return Group{}, err
	}
	changed, err := parseChanges(stored.Changed)
	if err != nil {
		return Group{}, err
	}

	// The names need no check, because a name counts only if its hash is that of a changed node.
	names := append([]string(nil), stored.Names...)
	return Group{Runs: runs, Unended: unended, Changed: changed, Names: names}, nil
}

func parseIDs(stored [][]byte, limit int) ([]string, error) {
	if len(stored) > limit {
		return nil, errors.New("it names too many runs")
	}

	var ids []string
	for _, id := range stored {
		if len(id) == 0 || len(id) > maxIDLength {
			return nil, errors.New("the ID of a run is not valid")
		}
		ids = append(ids, string(id))
	}
	return ids, nil
}

func parseChanges(stored []storedChange) (Changes, error) {
	const hashSize = len(nameHash{})

	changed := make(Changes)
	for _, entry := range stored {
		if len(entry.Nodes)%hashSize != 0 || entry.Passing < 0 || entry.Passing > maxPassing {
			return nil, errors.New("its list of nodes is not valid")
		}
		for hash := range slices.Chunk(entry.Nodes, hashSize) {
			changed[nameHash(hash)] = entry.Change
		}
	}
	return changed, nil
}
