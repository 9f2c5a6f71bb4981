package app

import (
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

func TestDryRunPrintsThePlanAndOnlyReads(t *testing.T) {
	calls := []call{
		{
			name:   "batches",
			flags:  "-dry-run -confirm -id=a -nodes=cuts,web-[1-2],down-1 -batches=1,2",
			status: 3,
			stdout: "batch 1 (1): cuts\nbatch 2 (2): web-[1-2]\ndown: down-1\ncommand: x\n",
			stderr: "… 1 of 4 nodes is down …\n",
		},
		{
			name:   "JSON",
			flags:  "-dry-run -format=json -node=web",
			stdout: `{"type":"plan","batches":[["web-1","web-2"]],"command":"x"}` + "\n",
		},
	}
	withFleet(t, func(t *testing.T, p program) {
		p.check(t, calls...)

		p.stdin = "hunter2"
		args := []string{"-dry-run", "-verbose", "-node=web", "-env=TOKEN=hunter2", "-stdin-file=-", "x"}
		job := p.run(t, args...).stdout
		fixture.CheckContains(t, "the job", job, "Args[0]: /bin/sh", "setsid", "TOKEN")
		fixture.CheckOmits(t, "the job", job, "hunter2")

		for _, request := range p.cluster.Requests() {
			if request.Method != "GET" {
				t.Errorf("a dry run sent %s %s, want only reads", request.Method, request.Path)
			}
		}
	})
}
