package consulexec

import (
	"errors"
	"testing"

	"github.com/consulexec/consulexec/internal/nodes"
)

func TestReasonOfAnotherVersionIsShownAndEscaped(t *testing.T) {
	n := &nodes.Node{Phase: nodes.Exited, Reasons: nodes.Reasons{{Code: "new", Detail: "a\nb"}}}
	checkEqual(t, "text", newNodeError(n, testConfig(t).Settings).Error(), `exit status 0 (new: a\nb)`)
}

func TestNodeErrorMatchesOnlyTheSentinelOfItsReason(t *testing.T) {
	want := map[nodes.Code]error{
		nodes.Refused:            ErrRefused,
		nodes.JobNotStarted:      ErrRefused,
		nodes.ProbablyNotStarted: nil, // a caller that retried could run the command twice
		nodes.OutputGap:          ErrOutputMissing,
		nodes.OutputIncomplete:   ErrOutputMissing,
		nodes.Survivors:          ErrSurvivors,
	}
	for code, wantErr := range want {
		err := newNodeError(&nodes.Node{Phase: nodes.Exited, Reasons: nodes.Because(code)}, testConfig(t).Settings)

		for name, sentinel := range sentinels {
			what := string(code) + " matches " + name
			checkEqual(t, what, errors.Is(err, sentinel), errors.Is(wantErr, sentinel))
		}
	}
}
