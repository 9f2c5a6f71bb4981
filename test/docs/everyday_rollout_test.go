package docs

import (
	"context"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

func TestEverydayRolloutHaltsAndIsRolledBack(t *testing.T) {
	t.Parallel()
	var srv *exectest.Server
	srv = newOutputCluster(func(_ context.Context, job *exectest.Job) int {
		status := api.HealthPassing
		if strings.HasSuffix(job.Command, "v2") {
			status = api.HealthCritical
		}
		srv.SetHealth(job.Node, "web", status)
		return 0
	})
	defer srv.Close()
	run := func(id string) shellResult {
		block := testutil.DocBlock(t, everydayPage, "-id="+id)
		const shortWait = "-min-healthy-time=1ms -healthy-deadline=1s"
		return runShell(t, srv, "exec 2>&1\n"+strings.Replace(block, "-min-healthy-time=30s", shortWait, 1))
	}

	halted := run("restart-7")
	if halted.status != 2 {
		t.Errorf("want the rollout to end with status 2, got %v", halted)
	}
	for line := range strings.Lines(testutil.DocBlock(t, everydayPage, "halted at")) {
		if want := strings.TrimRight(line, "…\n"); !strings.Contains(halted.stdout, want) {
			t.Errorf("want the line %q, got %v", want, halted)
		}
	}

	if undone := run("undo-7"); undone.status != 0 {
		t.Errorf("want the rollback to succeed, got %v", undone)
	}
	for node, want := range map[string]int{"db-1": 0, "web-1": 2, "web-2": 0, "web-3": 0} {
		if got := srv.Executions(node); got != want {
			t.Errorf("%s has run %d commands, want %d", node, got, want)
		}
	}
}
