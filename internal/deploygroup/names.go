package deploygroup

import (
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"slices"
	"strings"
)

// aliasPrefix begins an alias, which stands in for the name of a changed node if only the hash of
// that name is known. An alias lets a call report the node, and lets the user exclude it.
const aliasPrefix = "unknown-node-"

// A nameHash identifies a node by a hash of its name, because the full names of a large fleet would
// not fit into one key. Like Consul, the hash ignores case.
type nameHash [8]byte

// hashOf returns the hash of the node with this name or alias.
func hashOf(name string) nameHash {
	if hash, isAlias := parseAlias(name); isAlias {
		return hash
	}
	sum := sha256.Sum256([]byte(strings.ToLower(name)))
	return nameHash(sum[:])
}

func (h nameHash) alias() string {
	return aliasPrefix + hex.EncodeToString(h[:])
}

func parseAlias(name string) (nameHash, bool) {
	digits, hasPrefix := strings.CutPrefix(name, aliasPrefix)
	if !hasPrefix {
		return nameHash{}, false
	}

	hash, err := hex.DecodeString(digits)
	if err != nil || len(hash) != len(nameHash{}) {
		return nameHash{}, false
	}
	return nameHash(hash), true
}

func isAlias(name string) bool {
	_, isAlias := parseAlias(name)
	return isAlias
}

// AliasOf returns the alias of a node, given any spelling of its name, or the alias itself. See
// [Changes.Names].
func AliasOf(name string) string {
	return hashOf(name).alias()
}

// Names returns the sorted names of the nodes. It takes each name from its first occurrence in
// known. For a node that known lacks, it returns an alias, which all methods accept as a name.
func (c Changes) Names(known []string) []string {
	var names []string
	unnamed := maps.Clone(c)
	for _, name := range known {
		if unnamed.Has(name) && !isAlias(name) {
			names = append(names, name)
			delete(unnamed, hashOf(name))
		}
	}

	for hash := range unnamed {
		names = append(names, hash.alias())
	}
	slices.Sort(names)
	return names
}

// Names returns all names of nodes that the group and the records of its runs contain.
func (h History) Names() []string {
	return slices.Concat(h.Recorded, h.Group.Names)
}

// namesToStore returns the value for Group.Names. It keeps the names that are already stored, even
// of nodes that the call selects, because a later call of the same run may not find those nodes.
func (h History) namesToStore(changed Changes, catalog Catalog) []string {
	unselected := changed.Without(catalog.Selected)
	for _, name := range h.Group.Names {
		if changed.Has(name) {
			unselected[hashOf(name)] = changed.Of(name)
		}
	}

	var names []string
	size := 0
	for _, name := range unselected.Names(slices.Concat(catalog.Listed, h.Names())) {
		if !isAlias(name) && size+storedSize(name) <= maxNamesSize {
			names = append(names, name)
			size += storedSize(name)
		}
	}
	return names
}
