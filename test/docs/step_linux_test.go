package docs

// These tests run examples/deploy/step.sh, also by way of the guide's workflow for GitHub Actions. .ci/run
// lints both.

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// writeConsulKV writes a "consul kv" that keeps each key in a file, below a directory for the datacenter if
// it is given one. The program of Consul 1.8.7 cannot use exectest, whose address has a path.
const writeConsulKV = `mkdir releases
cat >consul <<'EOF'
#!/bin/sh -e
cd "$(dirname "$0")"
action="$1 $2"
shift 2
case $1 in -datacenter=*) cd "${1#*=}" && shift ;; esac
case $action in
"kv get") cat "$1" ;;
"kv put") [ ! -e read-only ] && echo "$2" >"$1" ;;
*) exit 1 ;;
esac
EOF
chmod +x consul
PATH=$PWD:$PATH
`

// An installLog stands in for a script that installs the release in its argument. The release "bad" fails
// on web-02, after it has passed the canary.
type installLog struct {
	mu      sync.Mutex
	entries []string // such as "web-01:v1"
}

func (l *installLog) install(_ context.Context, job *exectest.Job) int {
	l.mu.Lock()
	defer l.mu.Unlock()

	entry := job.Node + ":" + strings.Join(job.Args, " ")
	l.entries = append(l.entries, entry)
	if entry == "web-02:bad" {
		return 1
	}
	return 0
}

// take returns the entries since its last call, in their order.
func (l *installLog) take() []string {
	l.mu.Lock()
	defer l.mu.Unlock()

	entries := l.entries
	l.entries = nil
	return entries
}

// A pipeline is a cluster, and a runner that has checked out deploy.sh and step.sh.
type pipeline struct {
	t     *testing.T
	shell string // runs step.sh
	dir   string
	srv   *exectest.Server

	stepFile   string // in dir
	releaseKey string // under which the step stores the last good release
}

// newPipeline returns a pipeline whose last good release is v1. Its nodes run install in place of the script.
func newPipeline(t *testing.T, shell string, install exectest.Handler) *pipeline {
	return newPipelineOn(t, shell, startIdempotentRunCluster(t, "web", install))
}

func newPipelineOn(t *testing.T, shell string, srv *exectest.Server) *pipeline {
	testenv.RequireProgram(t, shell)

	p := &pipeline{
		t:          t,
		shell:      shell,
		dir:        t.TempDir(),
		srv:        srv,
		stepFile:   "step.sh",
		releaseKey: "releases/web",
	}
	writeStep := shortenWaits.Replace(testutil.WriteDeployFile(t, "step.sh"))
	storeRelease := testutil.DocBlock(t, rollingDeploysPage, "releases/web v1")
	p.run(writeConsulKV + writeDeployScript(t) + writeStep + storeRelease)
	return p
}

// run runs commands that have to succeed in the runner's directory, and returns their output.
func (p *pipeline) run(commands string) string {
	p.t.Helper()

	result := runShellIn(p.t, p.srv, p.dir, commands)
	if result.status != 0 {
		p.t.Fatalf("%s\nhas ended with %v", commands, result)
	}
	return result.stdout
}

// step returns the command for a job. variables are such as "RUN=1 ATTEMPT=1 NEW=v2". It runs in another
// directory than its own, and with -e, as in most CI systems.
func (p *pipeline) step(variables string) *exec.Cmd {
	cmd := p.command(variables, p.shell, "-e", filepath.Join(p.dir, p.stepFile))
	cmd.Dir = "/"
	return cmd
}

// workflow is step by way of the guide's workflow, which GitHub runs with Bash.
func (p *pipeline) workflow(variables string) *exec.Cmd {
	testenv.RequireProgram(p.t, "bash")
	_, script, _ := strings.Cut(testutil.DocBlock(p.t, rollingDeploysPage, "runs-on:"), "run: |\n")
	return p.command(variables, "bash", "-ec", script)
}

func (p *pipeline) command(variables, program string, args ...string) *exec.Cmd {
	path := strings.Join([]string{p.dir, binDir, os.Getenv("PATH")}, ":")
	defaults := []string{"PATH=" + path, "DATACENTER="}

	cmd := exec.CommandContext(p.t.Context(), program, args...)
	cmd.Dir = p.dir
	cmd.Env = slices.Concat(shellEnv(p.srv.URL), defaults, strings.Fields(variables))
	cmd.WaitDelay = time.Minute
	return cmd
}

// A job is a step that has started.
type job struct {
	pipeline *pipeline
	cmd      *exec.Cmd
	log      strings.Builder
	stderr   strings.Builder
}

func (p *pipeline) start(step *exec.Cmd) *job {
	j := &job{pipeline: p, cmd: step}
	step.Stdout = &j.log
	step.Stderr = &j.stderr
	if err := step.Start(); err != nil {
		p.t.Fatal(err)
	}
	return j
}

// check waits for the job, and returns its log. It checks the last line, the status that goes with that, and
// the release that is stored afterwards.
func (j *job) check(wantLastLine, wantStored string) string {
	t := j.pipeline.t
	t.Helper()

	wantStatus := 1
	if strings.HasPrefix(wantLastLine, "job succeeded") {
		wantStatus = 0
	}

	err := j.cmd.Wait()
	log := j.log.String()
	if j.cmd.ProcessState.ExitCode() != wantStatus || !strings.HasSuffix("\n"+log, "\n"+wantLastLine+"\n") {
		t.Fatalf("got the error %v, want status %d after %q:\n%s", err, wantStatus, wantLastLine, log)
	}

	// A CI system may read the two streams independently, and mix up their lines.
	if j.stderr.Len() > 0 {
		t.Errorf("got the standard error %q, want none", &j.stderr)
	}
	stored := j.pipeline.run("cat " + j.pipeline.releaseKey + " || true")
	if got := strings.TrimSpace(stored); got != wantStored {
		t.Errorf("the stored release is %q, want %q", got, wantStored)
	}
	return log
}

// The last lines of a job that has failed.

func rolledBack(release, old string) string {
	return fmt.Sprintf("job failed: a node failed (see the summary above), so %s was rolled back to %s",
		release, old)
}

func bothReportErrors(release, old string) string {
	return fmt.Sprintf("job failed: the deploy of %s and the rollback to %s both reported errors: "+
		"see each summary or error above", release, old)
}

func notSucceeded(release string) string {
	return fmt.Sprintf("job failed: this attempt to deploy %s has not succeeded: "+
		"see the summary or error above", release)
}

func TestGuideShowsTheScriptOfTheDeploy(t *testing.T) {
	got := testutil.DocBlock(t, rollingDeploysPage, "ln -sfT")
	if want := testutil.ReadDoc(t, "examples/deploy/deploy.sh"); got != want {
		t.Errorf("the guide has this for deploy.sh:\n%s\nwant:\n%s", got, want)
	}
}

func TestStepRollsBackToTheLastGoodRelease(t *testing.T) {
	t.Parallel()
	jobs := []struct {
		variables    string
		wantLastLine string
		wantStored   string
		wantInstalls string
	}{
		{
			variables:    "RUN=1 ATTEMPT=1 NEW=v2",
			wantLastLine: "job succeeded: v2 is deployed",
			wantStored:   "v2",
			wantInstalls: "web-01:v2 web-02:v2 web-03:v2",
		},
		{
			variables:    "RUN=2 ATTEMPT=1 NEW=bad",
			wantLastLine: rolledBack("bad", "v2"),
			wantStored:   "v2",
			wantInstalls: "web-01:bad web-02:bad web-02:v2 web-01:v2",
		},
		{
			variables:    "RUN=2 ATTEMPT=2 NEW=bad", // it repeats only the rollback
			wantLastLine: rolledBack("bad", "v2"),
			wantStored:   "v2",
			wantInstalls: "web-02:v2 web-01:v2",
		},
		{
			variables:    "RUN=3 ATTEMPT=1 NEW=v3",
			wantLastLine: "job succeeded: v3 is deployed",
			wantStored:   "v3",
			wantInstalls: "web-01:v3 web-02:v3 web-03:v3",
		},
		{
			variables:    "RUN=2 ATTEMPT=3 NEW=bad", // late reruns change nothing
			wantLastLine: bothReportErrors("bad", "v3"),
			wantStored:   "v3",
		},
		{
			variables:    "RUN=1 ATTEMPT=2 NEW=v2",
			wantLastLine: notSucceeded("v2"),
			wantStored:   "v3",
		},
	}
	runJobs := func(t *testing.T, shell string) {
		var installs installLog
		p := newPipeline(t, shell, installs.install)

		for _, job := range jobs {
			log := p.start(p.step(job.variables)).check(job.wantLastLine, job.wantStored)
			if got := strings.Join(installs.take(), " "); got != job.wantInstalls {
				t.Fatalf("got the installs %q, want %q:\n%s", got, job.wantInstalls, log)
			}
		}
	}

	// These are the longest tests of the package. With t.Parallel, they would begin last.
	var shells sync.WaitGroup
	for _, shell := range []string{"sh", "bash"} {
		shells.Go(func() {
			t.Run(shell, func(t *testing.T) { runJobs(t, shell) })
		})
	}
	shells.Wait()
}

func TestLogOfAFailedJobSaysEachThingOnce(t *testing.T) {
	t.Parallel()
	var installs installLog
	p := newPipeline(t, "sh", installs.install)

	lastLine := rolledBack("bad", "v1")
	log := p.start(p.step("RUN=1 ATTEMPT=1 NEW=bad")).check(lastLine, "v1")

	story := regexp.MustCompile(`
==> web-02: finished with exit code 1
2 of 3 completed; skipped: web-03
consulexec: halted [^:\n]*
Unless a script or CI job handles this for you:
(  To .*\n)+.* 1 failed: web-02 \(exit 1\), .*
a node failed during the deploy of bad: rolling back to v1
`)
	if !story.MatchString(log) {
		t.Errorf("want a match of %s, got:\n%s", story, log)
	}
}

func TestGreenJobNamesTheNodeThatIsAway(t *testing.T) {
	t.Parallel()
	p := newPipeline(t, "sh", restarts)
	p.run("sed -i s/-min-available=50%/-min-available=1/ step.sh") // as the guide advises for three nodes
	p.srv.KillAgent("web-03")

	log := p.start(p.step("RUN=1 ATTEMPT=1 NEW=v2")).check("job succeeded: v2 is deployed", "v2")

	if !strings.Contains(log, "warning: web-03 is down") {
		t.Errorf("want a warning of web-03, got:\n%s", log)
	}
}

func TestStepDoesNotRollBackToTheReleaseThatHasFailed(t *testing.T) {
	t.Parallel()
	p := newPipeline(t, "sh", failsToRestart)

	const lastLine = "job failed: a node failed with v1, the last good release, so there is no rollback: " +
		"see the summary above"
	p.start(p.step("RUN=1 ATTEMPT=1 NEW=v1")).check(lastLine, "v1")

	checkRunsPerNode(t, p.srv, "web", [3]int{1, 0, 0})
}

func TestStepReportsARollbackThatFails(t *testing.T) {
	t.Parallel()
	p := newPipeline(t, "sh", failsToRestart)

	p.start(p.step("RUN=1 ATTEMPT=1 NEW=v2")).
		check(bothReportErrors("v2", "v1"), "v1")
}

// The release is good, and each node that still serves gets the old one back.
func TestStepDoesNotBlameTheReleaseIfANodeLeavesAfterItsTurn(t *testing.T) {
	t.Parallel()
	var installs installLog
	var p *pipeline
	p = newPipeline(t, "sh", func(ctx context.Context, job *exectest.Job) int {
		if job.Node == "web-03" && job.Args[0] == "v2" {
			waitForExitOf(ctx, p.srv, "web-02") // it is in the same batch, and may start later
			p.srv.Leave("web-02")
		}
		return installs.install(ctx, job)
	})
	p.run("sed -i s/-min-available=50%/-min-available=0/ step.sh")

	log := p.start(p.step("RUN=1 ATTEMPT=1 NEW=v2")).check(bothReportErrors("v2", "v1"), "v1")

	if !regexp.MustCompile(`2 ok, 1 down: web-02.*\njob failed`).MatchString(log) {
		t.Errorf("want the rollback's summary above the last line, got:\n%s", log)
	}
}

// waitForExitOf waits until a node has reported an exit status, or ctx ends.
func waitForExitOf(ctx context.Context, srv *exectest.Server, node string) {
	isExit := func(key string) bool { return strings.HasSuffix(key, "/"+node+"/exit") }
	for !slices.ContainsFunc(srv.Keys(""), isExit) && ctx.Err() == nil {
		time.Sleep(time.Millisecond)
	}
}

func TestStepClaimsNoChangeIfTheFloorHaltsItAtOnce(t *testing.T) {
	t.Parallel()
	p := newPipeline(t, "sh", restarts)
	p.srv.KillAgent("web-03")

	log := p.start(p.step("RUN=1 ATTEMPT=1 NEW=v2")).check(notSucceeded("v2"), "v1")

	if !regexp.MustCompile(`2 skipped.*\njob failed`).MatchString(log) {
		t.Errorf("want the summary above the last line, got:\n%s", log)
	}
	checkRunsPerNode(t, p.srv, "web", [3]int{})
}

func TestNewPipelineTakesBackAGreenJob(t *testing.T) {
	t.Parallel()
	var installs installLog
	p := newPipeline(t, "sh", installs.install)
	p.start(p.step("RUN=1 ATTEMPT=1 NEW=v2")).check("job succeeded: v2 is deployed", "v2")
	installs.take()

	variables := strings.TrimSuffix(testutil.DocBlock(t, rollingDeploysPage, "NEW=v1"), " sh step.sh\n")
	log := p.start(p.step(variables)).check("job succeeded: v1 is deployed", "v1")

	if got, want := strings.Join(installs.take(), " "), "web-01:v1 web-02:v1 web-03:v1"; got != want {
		t.Errorf("got the installs %q, want %q:\n%s", got, want, log)
	}
}

func TestStepRunsNothingWithoutItsInputs(t *testing.T) {
	t.Parallel()
	const variables = "RUN=1 ATTEMPT=1 NEW=v2"
	cannotRead := func(what string) string {
		return "job failed: cannot read " + what + ", so nothing was deployed"
	}
	p := newPipeline(t, "sh", restarts)

	for _, name := range []string{"RUN", "ATTEMPT", "NEW"} {
		output, err := p.step(variables + " " + name + "=").Output()
		if err == nil || !strings.Contains(string(output), name) {
			t.Errorf("got the error %v after %q, want one about %s", err, output, name)
		}
	}

	for _, damage := range []string{"echo >releases/web", "rm releases/web"} {
		p.run(damage)
		p.start(p.step(variables)).check(cannotRead("the last good release from the key releases/web"), "")
	}

	p.run("echo v1 >releases/web; rm deploy.sh")
	p.start(p.step(variables)).check(cannotRead(p.dir+"/deploy.sh"), "v1")

	checkRunsPerNode(t, p.srv, "web", [3]int{})
}

func TestStepFailsUntilItHasStoredTheRelease(t *testing.T) {
	t.Parallel()
	p := newPipeline(t, "sh", restarts)

	p.run("touch read-only")
	p.start(p.step("RUN=1 ATTEMPT=1 NEW=v2")).
		check("job failed: v2 is deployed, but not stored as the last good release; a rerun stores it", "v1")
	p.run("rm read-only")
	p.start(p.step("RUN=1 ATTEMPT=2 NEW=v2")).check("job succeeded: v2 is deployed", "v2")

	checkRunsPerNode(t, p.srv, "web", [3]int{1, 1, 1})
}

func TestStepGivesItsDatacenterToEachCommand(t *testing.T) {
	t.Parallel()
	var installs installLog
	p := newPipeline(t, "sh", installs.install)
	p.run("mkdir -p dc1/releases dc2/releases; echo v5 | tee dc1/releases/web dc2/releases/web")

	p.start(p.step("RUN=1 ATTEMPT=1 NEW=v6 DATACENTER=dc1")).check("job succeeded: v6 is deployed", "v1")
	p.start(p.step("RUN=2 ATTEMPT=1 NEW=bad DATACENTER=dc1")).
		check(rolledBack("bad", "v6"), "v1")

	// The cluster has no such datacenter.
	p.start(p.step("RUN=3 ATTEMPT=1 NEW=v7 DATACENTER=dc2")).
		check(notSucceeded("v7"), "v1")
}

func TestWorkflowTurnsOffWorkflowCommandsBeforeANodePrints(t *testing.T) {
	t.Parallel()
	const attack = "##[add-mask]failed"
	stopCommands := regexp.MustCompile(`^::stop-commands::[0-9a-f]{32}$`)

	p := newPipeline(t, "sh", exectest.Answer(attack+"\n", 0))
	var firstLines []string
	for _, variables := range []string{"RUN=1 ATTEMPT=1 NEW=v2", "RUN=1 ATTEMPT=2 NEW=v2"} {
		log := p.start(p.workflow(variables)).check("job succeeded: v2 is deployed", "v2")

		first, rest, _ := strings.Cut(log, "\n")
		if !stopCommands.MatchString(first) || !strings.Contains(rest, attack) {
			t.Errorf("want a match of %q, and then the nodes' output, got:\n%s", stopCommands, log)
		}
		firstLines = append(firstLines, first)
	}

	if firstLines[0] == firstLines[1] {
		t.Errorf("both attempts begin with %q, with which a node could turn commands on again", firstLines[0])
	}
}

// allowTraps lets the shells of the tests trap signals. They could not trap one that their parent ignores, as
// it does if it runs in the background.
func allowTraps() {
	for _, sig := range []os.Signal{syscall.SIGINT, syscall.SIGHUP} {
		if signal.Ignored(sig) {
			signal.Notify(make(chan os.Signal, 1), sig)
		}
	}
}

// A heldScript stands in for a script that succeeds, except for the release "bad". For one release, it runs
// until mayEnd is closed.
type heldScript struct {
	release string
	started chan struct{}
	mayEnd  chan struct{}
	once    sync.Once // closes started
}

func newHeldScript(release string) *heldScript {
	return &heldScript{release: release, started: make(chan struct{}), mayEnd: make(chan struct{})}
}

func (s *heldScript) run(ctx context.Context, job *exectest.Job) int {
	if job.Args[0] == "bad" {
		return 1
	}
	if job.Args[0] != s.release {
		return 0
	}

	s.once.Do(func() { close(s.started) })
	select {
	case <-s.mayEnd:
	case <-ctx.Done():
	}
	return 0
}

func TestCancelledJobInterruptsTheDeployAndItsRerunResumes(t *testing.T) {
	t.Parallel()
	allowTraps()

	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP} {
		for _, shell := range []string{"sh", "bash"} {
			t.Run(fmt.Sprint(shell, " ", sig), func(t *testing.T) {
				t.Parallel()
				checkCancelledJob(t, shell, (*pipeline).step, sig)
			})
		}
	}
	t.Run("workflow", func(t *testing.T) {
		t.Parallel()
		checkCancelledJob(t, "sh", (*pipeline).workflow, syscall.SIGINT)
	})
}

// checkCancelledJob sends a signal to the step's shell alone, as GitHub does, while the canary is at work.
func checkCancelledJob(t *testing.T, shell string, step func(*pipeline, string) *exec.Cmd, sig os.Signal) {
	script := newHeldScript("v2")
	p := newPipeline(t, shell, script.run)

	j := p.start(step(p, "RUN=1 ATTEMPT=1 NEW=v2"))
	<-script.started
	j.cmd.Process.Signal(sig)

	log := j.check("job failed: cancelled during the deploy of v2", "v1")
	if !strings.Contains(log, "Interrupted") {
		t.Errorf("want consul-exec to get the signal, got:\n%s", log)
	}

	close(script.mayEnd)
	p.start(step(p, "RUN=1 ATTEMPT=2 NEW=v2")).check("job succeeded: v2 is deployed", "v2")
	checkRunsPerNode(t, p.srv, "web", [3]int{1, 1, 1})
}

func TestJobThatIsCancelledInItsRollbackSaysSo(t *testing.T) {
	t.Parallel()
	script := newHeldScript("v1")
	p := newPipeline(t, "sh", script.run)

	j := p.start(p.step("RUN=1 ATTEMPT=1 NEW=bad"))
	<-script.started
	j.cmd.Process.Signal(syscall.SIGTERM)
	j.check("job failed: cancelled during the rollback to v1", "v1")

	close(script.mayEnd)
	p.start(p.step("RUN=1 ATTEMPT=2 NEW=bad")).
		check(rolledBack("bad", "v1"), "v1")
}

// The deploy has failed, and cannot finish its cleanup. It takes two signals to end it.
func TestStepPassesOnASecondSignalAndDoesNotRollBack(t *testing.T) {
	t.Parallel()
	allowTraps()

	for _, shell := range []string{"sh", "bash"} {
		t.Run(shell, func(t *testing.T) {
			t.Parallel()
			p := newPipeline(t, shell, failsToRestart)
			cleaningUp := make(chan struct{}, 100)
			hang := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				cleaningUp <- struct{}{}
				exectest.Hang(w, r, next)
			}
			p.srv.Fault(exectest.Fault{Match: exectest.Path("PUT", "/v1/session/destroy/"), Do: hang})

			j := p.start(p.step("RUN=1 ATTEMPT=1 NEW=v2"))
			<-cleaningUp
			j.cmd.Process.Signal(syscall.SIGINT)
			time.Sleep(2 * time.Second) // consul-exec takes an earlier signal for a copy of the first
			j.cmd.Process.Signal(syscall.SIGTERM)

			log := j.check("job failed: cancelled during the deploy of v2", "v1")
			if strings.Contains(log, "consul-exec exits with") {
				t.Errorf("want consul-exec to end at once, got:\n%s", log)
			}
			_, err := consulexec.Status(t.Context(), "undo-web-1-1", consulexec.WithClient(p.srv.Client()))
			testutil.CheckErrorIs(t, err, consulexec.ErrUnknownID)
		})
	}
}

// The default of consul is that of its version of package api, which may be localhost.
func TestDeployScriptsKeepConsulAwayFromLocalhost(t *testing.T) {
	// This consul prints the address and the certificate's name that a program would inherit, and fails.
	// The script's own output goes to standard error. Nothing is installed.
	const stubs = `
		exec 3>&1 >&2
		consul() { sh -c 'echo "$CONSUL_HTTP_ADDR" $CONSUL_TLS_SERVER_NAME' >&3; return 1; }
		ls() { :; }; ln() { :; }; sync() { :; }; sudo() { :; }
	`
	tests := []struct {
		address     string // CONSUL_HTTP_ADDR
		serverName  string // CONSUL_TLS_SERVER_NAME
		want        string
		wantWarning bool
	}{
		{address: "", want: "127.0.0.1:8500"},
		{address: "localhost:8500", want: "127.0.0.1:8500 localhost", wantWarning: true},
		{address: "http://localhost:18500", want: "http://127.0.0.1:18500 localhost", wantWarning: true},
		{address: "https://localhost:8501", want: "https://127.0.0.1:8501 localhost", wantWarning: true},
		{
			address:     "https://localhost:8501",
			serverName:  "client.dc1.consul",
			want:        "https://127.0.0.1:8501 client.dc1.consul",
			wantWarning: true,
		},
		{address: "https://127.0.0.1:8501", want: "https://127.0.0.1:8501"},
		{address: "[::1]:8500", want: "[::1]:8500"},
		{address: "unix:///run/localhost", want: "unix:///run/localhost"},
	}
	for _, file := range []string{"examples/deploy/deploy.sh", "examples/deploy/step.sh"} {
		for _, test := range tests {
			var inherited []string
			if test.address != "" {
				inherited = append(inherited, "CONSUL_HTTP_ADDR="+test.address)
			}
			if test.serverName != "" {
				inherited = append(inherited, "CONSUL_TLS_SERVER_NAME="+test.serverName)
			}

			var log strings.Builder
			cmd := exec.Command("sh", "-c", stubs+testutil.ReadDoc(t, file), file, "v2")
			cmd.Dir = testutil.RepositoryRoot
			cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "RUN=1", "ATTEMPT=1", "NEW=v2"}
			cmd.Env = append(cmd.Env, inherited...)
			cmd.Stderr = &log

			output, _ := cmd.Output() // the script fails with its consul

			if got, _, _ := strings.Cut(string(output), "\n"); got != test.want {
				t.Errorf("%s has inherited %q, and given consul %q, want %q", file, inherited, got, test.want)
			}
			if strings.Contains(log.String(), "warning: localhost") != test.wantWarning {
				t.Errorf("%s has inherited %q, and printed %q, want a warning: %t",
					file, inherited, &log, test.wantWarning)
			}
		}
	}
}
