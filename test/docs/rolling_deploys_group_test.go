package docs

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/consulexec/consulexec/exectest"
)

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

func TestRollingDeployFromCI(t *testing.T) {
	t.Parallel()
	var installs installLog
	srv := startIdempotentRunCluster(t, "web", installs.install)

	jobs := []struct {
		name         string
		variables    string
		wantStatus   int
		wantInstalls []string
		wantError    string
	}{
		{
			name:         "a bad release is rolled back",
			variables:    "RUN=1 ATTEMPT=1 OLD=v1 NEW=bad",
			wantStatus:   1,
			wantInstalls: []string{"web-01:bad", "web-02:bad", "web-02:v1", "web-01:v1"},
		},
		{
			name:         "its rerun repeats only the rollback",
			variables:    "RUN=1 ATTEMPT=2 OLD=v1 NEW=bad",
			wantStatus:   1,
			wantInstalls: []string{"web-02:v1", "web-01:v1"},
		},
		{
			name:         "the fix reaches all nodes",
			variables:    "RUN=2 ATTEMPT=1 OLD=v1 NEW=v2",
			wantInstalls: []string{"web-01:v2", "web-02:v2", "web-03:v2"},
		},
		{
			name:       "a late rerun changes nothing",
			variables:  "RUN=1 ATTEMPT=3 OLD=v1 NEW=bad",
			wantStatus: 1,
			wantError:  `superseded by "web-2", and can no longer be rolled back`,
		},
	}
	for _, job := range jobs {
		// Most CI systems run a step with -e.
		step := fmt.Sprintf("set -e\n%s\n%s", job.variables, rollingDeployBlock(t, "$ATTEMPT"))
		result := runWithDeployScript(t, srv, step, job.wantStatus)

		if got := installs.take(); !slices.Equal(got, job.wantInstalls) {
			t.Fatalf("%s: got the installs %q, want %q; %v", job.name, got, job.wantInstalls, result)
		}
		if !strings.Contains(result.stderr, job.wantError) {
			t.Errorf("%s: want %q, got %v", job.name, job.wantError, result)
		}
	}
}

func TestCIStepRunsNothingIfAVariableIsEmpty(t *testing.T) {
	t.Parallel()
	srv := startIdempotentRunCluster(t, "web", restarts)
	job := rollingDeployBlock(t, "cat >deploy.sh") + shortenWaits.Replace(rollingDeployBlock(t, "$ATTEMPT"))

	for _, name := range []string{"RUN", "ATTEMPT", "NEW", "OLD"} {
		result := runShell(t, srv, "RUN=1 ATTEMPT=1 NEW=v2 OLD=v1 "+name+"=\n"+job)
		if result.status == 0 || !strings.Contains(result.stderr, name) {
			t.Errorf("want an error about %s, got %v", name, result)
		}
	}

	checkRunsPerNode(t, srv, "web", [3]int{})
}

func TestRollingDeployCanBeRolledBackAfterARebootAndAnUpgrade(t *testing.T) {
	t.Parallel()
	srv := startIdempotentRunCluster(t, "web", restarts) // no command really runs
	onCanary := strings.NewReplacer(
		"consul-exec ", "consul-exec -nodes=web-01 ",
		"-min-healthy-time=2m", "-min-healthy-time=1ms")

	for _, id := range []string{"deploy-57", "reboot-12", "upgrade-13", "undo-57"} {
		runWithDeployScript(t, srv, onCanary.Replace(rollingDeployBlock(t, "-id="+id)), 0)
	}

	checkRunsPerNode(t, srv, "web", [3]int{4, 0, 0})
}
