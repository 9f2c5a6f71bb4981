package nodes

import (
	"path"
	"strings"
)

// KeyName returns a node's name as its agent spells it in keys: agents join the parts of
// a key with path.Join. It is empty if such a key is not below the folder of its
// dispatch.
func KeyName(name string) string {
	const folder = "folder"
	below, ok := strings.CutPrefix(path.Join(folder, name), folder+"/")
	if !ok {
		return ""
	}
	return below
}

// name returns the expected node's name for the name that its agent uses in keys. The
// two may differ in case, and in keys a name is a clean path. Names of other nodes stay
// as they are.
func (s *Set) name(name string) string {
	if s.byName[name] != nil || !s.known {
		return name
	}
	if expected, ok := s.aliases[name]; ok {
		return expected
	}
	for _, n := range s.nodes {
		if !n.unfenceable && strings.EqualFold(KeyName(n.Name), name) {
			s.aliases[name] = n.Name
			return n.Name
		}
	}
	return name
}
