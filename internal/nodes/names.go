package nodes

import (
	"strings"

	"github.com/consulexec/consulexec/internal/keys"
)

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
		if !n.unfenceable && strings.EqualFold(keys.NodeName(n.Name), name) {
			s.aliases[name] = n.Name
			return n.Name
		}
	}
	return name
}
