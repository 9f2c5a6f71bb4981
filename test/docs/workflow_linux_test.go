package docs

// These tests run the step of the guide's workflow for GitHub Actions. .ci/run lints the workflow.

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// consulKV is the start of a script, and gives it a "consul kv" that keeps each key in a file. The program of
// Consul 1.8.7 cannot use exectest, whose address has a path.
const consulKV = `PATH=$PWD:$PATH
mkdir -p releases
cat >consul <<'EOF'
#!/bin/sh
case "$1 $2" in
"kv get") cat "$3" ;;
"kv put") echo "$4" >"$3" ;;
*) exit 1 ;;
esac
EOF
chmod +x consul
`

// A workflow is a cluster, and a runner that has checked out deploy.sh.
type workflow struct {
	shell string
	dir   string
	srv   *exectest.Server
}

// newWorkflow returns a workflow whose last good release is v1. Its nodes run install in place of the script.
func newWorkflow(t *testing.T, shell string, install exectest.Handler) *workflow {
	testenv.RequireProgram(t, shell)

	w := &workflow{shell: shell, dir: t.TempDir(), srv: startIdempotentRunCluster(t, "web", install)}
	setup := rollingDeployBlock(t, "cat >deploy.sh") + rollingDeployBlock(t, "releases/web v1")
	if result := runShellIn(t, w.srv, w.dir, consulKV+setup); result.status != 0 {
		t.Fatalf("the setup has ended with %v", result)
	}
	return w
}

// step returns the command for the step. variables are such as "RUN=1 ATTEMPT=1 NEW=v2".
func (w *workflow) step(ctx context.Context, t *testing.T, variables string) *exec.Cmd {
	_, script, _ := strings.Cut(rollingDeployBlock(t, "runs-on:"), "run: |\n")

	cmd := exec.CommandContext(ctx, w.shell, "-ec", consulKV+shortenWaits.Replace(script))
	cmd.Dir = w.dir
	cmd.Env = append(shellEnv(w.srv.URL), strings.Fields(variables)...)
	cmd.WaitDelay = time.Minute
	return cmd
}

// check runs a step, checks its status and the release that is stored afterwards, and returns its output.
func (w *workflow) check(t *testing.T, step *exec.Cmd, wantStatus int, wantStored string) string {
	t.Helper()

	output, err := step.CombinedOutput()
	if step.ProcessState.ExitCode() != wantStatus {
		t.Fatalf("got the error %v, want status %d:\n%s", err, wantStatus, output)
	}
	if stored := runShellIn(t, w.srv, w.dir, "cat releases/web"); stored.stdout != wantStored+"\n" {
		t.Errorf("want %s as the stored release, got %v", wantStored, stored)
	}
	return string(output)
}

func TestWorkflowHasTheFlagsOfTheCIStep(t *testing.T) {
	flags := regexp.MustCompile(` -[a-z-]+=\S+`)

	got := flags.FindAllString(rollingDeployBlock(t, "runs-on:"), -1)
	want := flags.FindAllString(rollingDeployBlock(t, "${ATTEMPT:?}"), -1)

	if !slices.Equal(got, want) || len(want) == 0 {
		t.Errorf("the workflow has the flags %q, want %q", got, want)
	}
}

func TestWorkflowRollsBackToTheLastGoodRelease(t *testing.T) {
	t.Parallel()

	for _, shell := range []string{"sh", "bash"} {
		t.Run(shell, func(t *testing.T) {
			t.Parallel()
			var installs installLog
			w := newWorkflow(t, shell, installs.install)

			w.check(t, w.step(t.Context(), t, "RUN=1 ATTEMPT=1 NEW=v2"), 0, "v2")
			w.check(t, w.step(t.Context(), t, "RUN=2 ATTEMPT=1 NEW=bad"), 1, "v2")

			want := []string{
				"web-01:v2", "web-02:v2", "web-03:v2",
				"web-01:bad", "web-02:bad", "web-02:v2", "web-01:v2",
			}
			if got := installs.take(); !slices.Equal(got, want) {
				t.Errorf("got the installs %q, want %q", got, want)
			}
		})
	}
}

func TestWorkflowTurnsOffWorkflowCommandsBeforeANodePrints(t *testing.T) {
	t.Parallel()
	const attack = "##[add-mask]failed"
	stopCommands := regexp.MustCompile(`^::stop-commands::[0-9a-f]{32}$`)

	w := newWorkflow(t, "bash", exectest.Answer(attack+"\n", 0))
	var firstLines []string
	for _, variables := range []string{"RUN=1 ATTEMPT=1 NEW=v2", "RUN=1 ATTEMPT=2 NEW=v2"} {
		// GitHub reads the two streams independently, so text on standard error could come first.
		var stderr strings.Builder
		step := w.step(t.Context(), t, variables)
		step.Stderr = &stderr
		stdout, err := step.Output()
		if err != nil || stderr.Len() > 0 {
			t.Fatalf("got the error %v and the standard error %q, want neither:\n%s", err, &stderr, stdout)
		}

		first, rest, _ := strings.Cut(string(stdout), "\n")
		if !stopCommands.MatchString(first) || !strings.Contains(rest, attack) {
			t.Errorf("want a match of %q, and then the nodes' output, got:\n%s", stopCommands, stdout)
		}
		firstLines = append(firstLines, first)
	}

	if firstLines[0] == firstLines[1] {
		t.Errorf("both attempts begin with %q, with which a node could turn commands on again", firstLines[0])
	}
}

func TestCancelledWorkflowInterruptsTheDeployAndItsRerunResumes(t *testing.T) {
	t.Parallel()

	// A shell cannot trap a signal that its parent ignores, as one does that runs in the background.
	if signal.Ignored(syscall.SIGINT) {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGINT)
	}

	for _, shell := range []string{"sh", "bash"} {
		for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM} {
			t.Run(fmt.Sprint(shell, " ", sig), func(t *testing.T) {
				t.Parallel()
				checkCancelledWorkflow(t, shell, sig)
			})
		}
	}
}

// checkCancelledWorkflow sends a signal to the step's shell alone, while the canary runs the script.
func checkCancelledWorkflow(t *testing.T, shell string, sig syscall.Signal) {
	jobCtx, cancelJob := context.WithCancel(t.Context())
	defer cancelJob()
	scriptCtx, endScript := context.WithCancel(t.Context())
	defer endScript()

	w := newWorkflow(t, shell, func(context.Context, *exectest.Job) int {
		cancelJob()
		<-scriptCtx.Done()
		return 0
	})
	step := w.step(jobCtx, t, "RUN=1 ATTEMPT=1 NEW=v2")
	step.Cancel = func() error { return step.Process.Signal(sig) }

	if output := w.check(t, step, 1, "v1"); !strings.Contains(output, "Interrupted") {
		t.Errorf("want consul-exec to get the signal, got:\n%s", output)
	}

	endScript()
	w.check(t, w.step(t.Context(), t, "RUN=1 ATTEMPT=2 NEW=v2"), 0, "v2")
	checkRunsPerNode(t, w.srv, "web", [3]int{1, 1, 1})
}
