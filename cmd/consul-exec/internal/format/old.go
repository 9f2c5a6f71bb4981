package format

import (
	"slices"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// OldNodes is true for the nodes on which an earlier call with the ID has started the command. The formats
// for people mark their output as old, because it would look as if the command had run again.
type OldNodes map[string]bool

// note returns what the heading of a group says about old output, or "" if it has none.
func (o OldNodes) note(s *screen.Screen, group consulexec.OutcomeGroup) string {
	old := slices.DeleteFunc(slices.Clone(group.Nodes), func(name string) bool { return !o[name] })

	switch {
	case len(old) == 0 || group.OutputBytes == 0:
		return ""
	case len(old) == len(group.Nodes):
		return " (old output)"
	default:
		return " (old output: " + s.NodeList(old) + ")"
	}
}
