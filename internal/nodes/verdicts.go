package nodes

import "slices"

// This file stores what package rollout, or the record, says about the health of a node. A "wait"
// here is a wait for health, in which the rollout polls the health checks of its nodes.

// A Check says why a node is not healthy. Normally it describes a health check that is not passing.
// The zero value means that the node or its service is missing from the catalog. If only Output is
// set, some instances of the service are missing. The record of an idempotent run stores Checks.
type Check struct {
	ID     string `json:",omitempty"`
	Status string `json:",omitempty"`
	Output string `json:",omitempty"`

	// IsOtherLoss is true if Output describes the loss of a check or of a whole service instead.
	IsOtherLoss bool `json:",omitempty"`
}

// A Verdict is what the waits have found out about the health of a node. The zero value is
// Unverified, so a node without a verdict never counts as healthy.
type Verdict struct {
	Kind  VerdictKind
	Check *Check // why the node is Unhealthy; otherwise nil
}

// A VerdictKind says whether a node is healthy.
type VerdictKind int

// The kinds of verdicts.
const (
	Unverified VerdictKind = iota // no wait has found the node healthy or unhealthy yet
	Healthy                       // its checks were passing for the minimum healthy time
	Unhealthy                     // a wait found it unhealthy
	Exempt                        // the run does not wait for its health
)

// Judge sets the verdict on a node for which [Node.HasSucceeded] is true. An unhealthy node
// counts as a failure.
func (c *Controller) Judge(n *Node, verdict Verdict) {
	n.Verdict = verdict
	if verdict.Kind == Unhealthy {
		c.set.numFailed++
	}
}

// Unhealthy returns the nodes that a wait found unhealthy, including outsiders (see [History]).
func (s *Set) Unhealthy() []*Node {
	return slices.DeleteFunc(slices.Clone(s.nodes), func(n *Node) bool { return n.Verdict.Kind != Unhealthy })
}

// RestoreHealth sets the verdict that other calls recorded for the node. It is for calls that do
// not judge health themselves: those that only read a run, and those whose ID is stopped. The
// verdict takes effect once the command has exited with 0.
func (n *Node) RestoreHealth(recorded Verdict) {
	n.recordedHealth = &recorded
	n.applyRecordedHealth()
}

func (n *Node) applyRecordedHealth() {
	if n.recordedHealth == nil || n.Phase != Exited || n.ExitCode != 0 {
		return
	}
	n.Verdict = *n.recordedHealth
}
