package docs

// These tests change step.sh as the section "Pools" of the guide says, and run the result.

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// fromPoolsSection returns code, after it has checked that the section shows that code.
func fromPoolsSection(t *testing.T, code string) string {
	t.Helper()

	_, section, _ := strings.Cut(testutil.ReadDoc(t, rollingDeploysPage), "\n### Pools\n")
	section, _, _ = strings.Cut(section, "\n#")
	if !strings.Contains(section, "`"+code+"`") {
		t.Fatalf("the section Pools of %s does not mention %s", rollingDeploysPage, code)
	}
	return code
}

// startPools returns the pipelines of two pools of this size: prod, which begins with web-01, and preprod.
// They share one KV store. The release "bad" fails on the last node of each pool.
func startPools(t *testing.T, size int, installs *installLog) (prod, preprod *pipeline) {
	names := webNodeNames(1, 2*size)
	install := func(ctx context.Context, job *exectest.Job) int {
		installs.install(ctx, job)
		isLast := job.Node == names[size-1] || job.Node == names[2*size-1]
		if isLast && job.Args[0] == "bad" {
			return 1
		}
		return 0
	}

	nodes := []exectest.Option{exectest.Node("srv-1", exectest.ExecDisabled())}
	for i := range size {
		nodes = append(nodes,
			testutil.Node(names[i], install, exectest.WithService("web", "prod")),
			testutil.Node(names[size+i], install, exectest.WithService("web", "preprod")))
	}
	srv := exectest.NewServer(nodes...)
	t.Cleanup(srv.Close)

	p := newPipelineOn(t, "sh", srv)
	return p.forPool("prod"), p.forPool("preprod")
}

// forPool returns a pipeline with a copy of the step for the pool of a tag. Its last good release is v1.
func (p *pipeline) forPool(tag string) *pipeline {
	withTag := func(code string) string {
		return strings.ReplaceAll(fromPoolsSection(p.t, code), "prod", tag)
	}

	pool := *p
	pool.stepFile = "step-" + tag + ".sh"
	pool.releaseKey = withTag("releases/web-prod")
	p.run("cp " + p.stepFile + " " + pool.stepFile + "; ./consul kv put " + pool.releaseKey + " v1")

	pool.editStep("-service-name=web", "-service-name=web "+withTag("-tag='^prod$' -deploy-group=web-prod"))
	pool.editStep(fromPoolsSection(p.t, "web-$RUN"), withTag("web-prod-$RUN"))
	pool.editStep(fromPoolsSection(p.t, "releases/web"), pool.releaseKey)
	pool.editStep("-without-down", "-without-down "+fromPoolsSection(p.t, "-min-nodes=2"))
	return &pool
}

// editStep replaces all occurrences of a text in the step, which must have one.
func (p *pipeline) editStep(text, replacement string) {
	p.t.Helper()

	step := p.run("cat " + p.stepFile)
	if !strings.Contains(step, text) {
		p.t.Fatalf("%s does not contain %q", p.stepFile, text)
	}

	step = strings.ReplaceAll(step, text, replacement)
	if err := os.WriteFile(filepath.Join(p.dir, p.stepFile), []byte(step), 0o600); err != nil {
		p.t.Fatal(err)
	}
}

// check checks the entries since the last call, as in "web-01:v1 web-02:v1".
func (l *installLog) check(t *testing.T, want string) {
	t.Helper()
	if got := strings.Join(l.take(), " "); got != want {
		t.Fatalf("got the installs %q, want %q", got, want)
	}
}

// The jobs of both pools have the same numbers, as they do in one pipeline.
func TestEachPoolRollsBackToItsOwnRelease(t *testing.T) {
	t.Parallel()
	var installs installLog
	prod, preprod := startPools(t, 2, &installs)

	prod.start(prod.step("RUN=1 ATTEMPT=1 NEW=v2")).check("job succeeded: v2 is deployed", "v2")
	installs.check(t, "web-01:v2 web-02:v2")
	preprod.start(preprod.step("RUN=1 ATTEMPT=1 NEW=v3")).check("job succeeded: v3 is deployed", "v3")
	installs.check(t, "web-03:v3 web-04:v3")

	prod.start(prod.step("RUN=2 ATTEMPT=1 NEW=bad")).check(rolledBack("bad", "v2"), "v2")
	installs.check(t, "web-01:bad web-02:bad web-02:v2 web-01:v2")
	preprod.start(preprod.step("RUN=2 ATTEMPT=1 NEW=bad")).check(rolledBack("bad", "v3"), "v3")
	installs.check(t, "web-03:bad web-04:bad web-04:v3 web-03:v3")

	// The other pool's deploy has not superseded this one.
	prod.start(prod.step("RUN=2 ATTEMPT=2 NEW=bad")).check(rolledBack("bad", "v2"), "v2")
	installs.check(t, "web-02:v2 web-01:v2")
}

func TestStepOfAPoolSparesTheSurvivorOfAPair(t *testing.T) {
	t.Parallel()
	var installs installLog
	prod, _ := startPools(t, 2, &installs)
	prod.srv.Leave("web-02")

	prod.start(prod.step("RUN=1 ATTEMPT=1 NEW=v2")).check(notSucceeded("v2"), "v1")
	installs.check(t, "")

	// As the section warns, the names fail the job only after the survivor's restart.
	prod.editStep("-min-nodes=2", "-nodes=web-01,web-02")
	prod.start(prod.step("RUN=2 ATTEMPT=1 NEW=v2")).check(notSucceeded("v2"), "v1")
	installs.check(t, "web-01:v2")
}

func TestStepOfAPoolGetsPastADeadPoolWithANumberAsItsFloor(t *testing.T) {
	t.Parallel()
	var installs installLog
	prod, _ := startPools(t, 4, &installs)
	setPreprod := func(health string) {
		for _, name := range webNodeNames(5, 8) {
			prod.srv.SetHealth(name, "web", health)
		}
	}
	setPreprod(api.HealthCritical)

	prod.start(prod.step("RUN=1 ATTEMPT=1 NEW=v2")).check(notSucceeded("v2"), "v1")
	installs.check(t, "")

	prod.editStep("-min-available=50%", fromPoolsSection(t, "-min-available")+"=2")
	prod.editStep(fromPoolsSection(t, "-batches=100%"), "-batches="+fromPoolsSection(t, "50%"))
	prod.start(prod.step("RUN=1 ATTEMPT=2 NEW=v2")).check("job succeeded: v2 is deployed", "v2")

	// Once the other pool meets the number, only the sizes keep half of this pool serving.
	setPreprod(api.HealthPassing)
	log := prod.start(prod.step("RUN=2 ATTEMPT=1 NEW=bad")).check(rolledBack("bad", "v2"), "v2")

	_, rollback, _ := strings.Cut(log, "rolling back to v2")
	if want := "batch 1 of 2: web-[01,04]\n"; !strings.Contains(rollback, want) {
		t.Errorf("want %q in the rollback, got:\n%s", want, log)
	}
}
