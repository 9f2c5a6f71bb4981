package consulexec

import (
	"errors"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/nodes"
)

func TestEveryReasonHasItsOwnText(t *testing.T) {
	source, err := os.ReadFile("internal/nodes/reason.go")
	if err != nil {
		t.Fatal(err)
	}
	declarations := regexp.MustCompile(`Code = "(\w+)"`).FindAllStringSubmatch(string(source), -1)
	if len(declarations) == 0 {
		t.Fatal("found no code")
	}

	for _, match := range declarations {
		code := match[1]
		text := describeReason(nil, nodes.Reason{Code: nodes.Code(code), Detail: "x"})
		if strings.HasPrefix(text, code+":") {
			t.Errorf("the code %s is shown as %q, like an unknown one", code, text)
		}
	}
}

func TestReasonOfAnotherVersionIsShownAndEscaped(t *testing.T) {
	n := &nodes.Node{Phase: nodes.Exited, Reasons: nodes.Reasons{{Code: "new", Detail: "a\nb"}}}
	checkEqual(t, "text", newNodeError(n, testConfig(t)).Error(), `exit status 0 (new: a\nb)`)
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
		err := newNodeError(&nodes.Node{Phase: nodes.Exited, Reasons: nodes.Because(code)}, testConfig(t))

		for name, sentinel := range sentinels {
			what := string(code) + " matches " + name
			checkEqual(t, what, errors.Is(err, sentinel), errors.Is(wantErr, sentinel))
		}
	}
}
