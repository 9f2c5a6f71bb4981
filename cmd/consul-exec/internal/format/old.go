package format

import (
	"slices"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// OldNodes is the set of nodes on which an earlier call with the same ID started the command. The
// human-readable formats usually mark the output of these nodes as old, so that it does not look as
// if the command had run again.
type OldNodes map[string]bool

// note returns the suffix that marks old output in a group's heading, or "" if the group has no old
// output.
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
