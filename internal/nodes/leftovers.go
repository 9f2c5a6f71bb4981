package nodes

import "github.com/consulexec/consulexec/internal/runner"

// A script's directory is temporary, so a script that leaves files there has probably not done what
// its author intended. That is an error of the node, even though the node succeeds. The record stores
// the error, and a repeated call reports it again.
//
// With Config.WarnsOfFiles it is only a warning, which the record does not store. A repeated call
// warns again if it replays the node's answer.

// leftoversOf returns the reason for the files that a trailer reports, or nil if there are none.
func leftoversOf(trailer runner.Trailer) Reasons {
	if !trailer.FilesLeft {
		return nil
	}

	code := FilesLeft
	if trailer.FilesUnsaved {
		code = FilesUnsaved
	}
	return Reasons{{Code: code, Detail: Truncate(trailer.FilesDir, maxDetailLength)}}
}

// reportLeftovers adds the result of leftoversOf to the reasons of a node that has just ended, or
// queues a warning.
func (s *Set) reportLeftovers(n *Node, leftovers Reasons) {
	isInRecord := n.Reasons.Has(FilesLeft) || n.Reasons.Has(FilesUnsaved)
	if leftovers == nil || isInRecord {
		return
	}

	// A recorded outcome is final, and a killed node has no reasons.
	if s.config.WarnsOfFiles || n.replayed != nil || n.Phase == Killed {
		s.report(Report{Kind: Warned, Node: n, Warning: leftovers})
		return
	}
	n.Reasons = append(n.Reasons, leftovers...)
}
