package engine

import (
	"testing"

	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/runner"
	"github.com/consulexec/consulexec/internal/settings"
)

func TestResultIsNotFinalWhileATransitionCanChangeIt(t *testing.T) {
	// The transitions of nodes that have ended, each with the settings that it needs.
	type transition struct{ from, to nodes.Phase }
	needs := map[transition]*settings.Settings{
		{from: nodes.NoResponse, to: nodes.Down}: {},
		{from: nodes.Lost, to: nodes.InDoubt}:    {Spec: runner.Spec{Killable: true}},
	}

	// A node that is Skipped gets no report Ended.
	ended := []nodes.Phase{nodes.Exited, nodes.Lost, nodes.NoResponse, nodes.Down, nodes.Killed}
	for _, from := range ended {
		n := &nodes.Node{Phase: from}
		for to := range nodes.Phase(nodes.NumPhases) {
			if !n.MayBecome(to) {
				continue
			}

			cfg, isListed := needs[transition{from: from, to: to}]
			p := reporter{cfg: cfg}
			if !isListed {
				t.Errorf("phase %d may become %d, want a case for that here and in isFinal", from, to)
			} else if p.isFinal(n) {
				t.Errorf("the result in phase %d is final, want it open because %d may follow", from, to)
			}
		}
	}
}
