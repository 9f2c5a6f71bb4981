package nodes

import "slices"

// This file keeps what package rollout, or the record, says about the health of a node.

// A Check is the reason why a node is not healthy: a health check that is not passing. The zero value
// says that the catalog lacks the node or its service. With only Output, it lacks some instances. The
// record of an idempotent run stores it.
type Check struct {
	ID     string `json:",omitempty"`
	Status string `json:",omitempty"`
	Output string `json:",omitempty"`
}

// A Verdict is what waits have found out about the health of a node. The zero value is Unverified, so a node
// never counts as healthy for lack of a verdict.
type Verdict struct {
	Kind  VerdictKind
	Check *Check // why the node is Unhealthy; otherwise nil
}

// A VerdictKind says whether a node is healthy.
type VerdictKind int

// The kinds of verdicts.
const (
	Unverified VerdictKind = iota // no wait has found the node healthy or unhealthy yet
	Healthy                       // it has been passing for the minimum time
	Unhealthy                     // a wait has failed it
	Exempt                        // nobody waits for its health
)

// Judge sets the verdict on a node that [Node.HasSucceeded]. An unhealthy one counts as a failure.
func (c *Controller) Judge(n *Node, verdict Verdict) {
	n.Verdict = verdict
	if verdict.Kind == Unhealthy {
		c.set.numFailed++
	}
}

// Unhealthy returns the nodes that a wait has failed, including outsiders.
func (s *Set) Unhealthy() []*Node {
	return slices.DeleteFunc(slices.Clone(s.nodes), func(n *Node) bool { return n.Verdict.Kind != Unhealthy })
}

// RestoreHealth sets what other calls have found out about the node, for a reader, or for a run that
// starts nothing. It takes effect once the command has exited with 0.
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
