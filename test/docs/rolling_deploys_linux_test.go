package docs

import (
	"fmt"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// answerOnTerminal is a format for an answer and a command. It runs the command on a
// terminal, by script(1) of util-linux. The answer is typed again and again, because
// consul-exec discards what was typed before its question.
const answerOnTerminal = `while echo %s; do sleep 0.1; done | SHELL=/bin/sh script -qec '%s' /dev/null`

func TestRollingDeployWithConfirmPausesAtNoAndResumesAtYes(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "script")
	srv := startRollingDeployCluster(t, restarts, restarts)
	rollOut := rolloutWith(t, "-confirm")

	runWithDeployScript(t, srv, fmt.Sprintf(answerOnTerminal, "n", rollOut), 1)
	checkDeployedTo(t, srv, nil)

	runWithDeployScript(t, srv, fmt.Sprintf(answerOnTerminal, "y", rollOut), 0)
	checkDeployedTo(t, srv, webNodeNames(1, numWebNodes))
}
