package nodes

import (
	"strings"

	"github.com/consulexec/consulexec/internal/keys"
)

// resolveName translates the name that an agent uses in its keys to the name of an expected node.
// The two names may differ in case, and the name in a key has been cleaned as a path (see
// [keys.NodeName]). A name that matches no node is returned unchanged.
func (s *Set) resolveName(name string) string {
	if s.byName[name] != nil || !s.known {
		return name
	}
	if resolved, ok := s.aliases[name]; ok {
		return resolved
	}

	for _, n := range s.nodes {
		if n.IsUnexpected() || n.launch.unfenceable {
			continue
		}
		if strings.EqualFold(keys.NodeName(n.Name), name) {
			s.aliases[name] = n.Name
			return n.Name
		}
	}
	return name
}
