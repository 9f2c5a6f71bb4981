package app

import (
	"testing"
	"time"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
)

func TestNodeThatRefusesHasNotRunTheCommand(t *testing.T) {
	const (
		flags    = "-id=x -nodes=full-[1-2],web-1 "
		replayed = "replayed: web-1 already ran the command …\nreplayed: full-[1-2] refused the job …\n"
	)
	refuses := exectest.RefuseJobs("the disk is full")

	withFleet(t, func(t *testing.T, p program) {
		p.onTerminal().check(t, call{
			name:   "on a terminal",
			flags:  flags,
			status: 2,
			stdout: "……1 ok, 2 failed: full-[1-2] (refused the job), in … s\n",
			stderr: "running …\n==> full-[1-2]: finished with exit code 126 (not run: the disk is full)\n",
		})
		p.check(t,
			call{
				name:   "replayed",
				flags:  flags,
				status: 2,
				stdout: anyText,
				stderr: replayed + "consulexec: 2 of 3 nodes failed: …\n",
			},
			call{
				name:   "no reference for a diff, although they are the most",
				flags:  flags + "-format=diff",
				status: 2,
				stdout: "==> web-1 (1): finished with exit code 0 (old output)\n    up\n" +
					"==> full-[1-2] (2): refused the job\n…\n",
				stderr: anyText,
			},
			call{
				name:   "JSON",
				flags:  flags + "-format=json",
				status: 2,
				stdout: `……{"type":"exit","node":"full-1",…"error_is":["refused"],…}……`,
				stderr: anyText,
			},
			call{
				name:   "raw does not pass it off as the command's status",
				flags:  "-nodes=full-1 -format=raw",
				status: 126,
				stderr: "……full-1: exit status 126 (not run: the disk is full)\n",
			},
		)

		stopped := p.run(t, "-stop=x")
		fixture.CheckContains(t, "-stop", stopped.stdout, "will never run: full-[1-2] (refused the job)\n")
	}, exectest.Node("full-1", refuses), exectest.Node("full-2", refuses))
}

func TestMissingOutputIsMarked(t *testing.T) {
	withFleet(t, func(t *testing.T, p program) {
		p.onTerminal().check(t, call{
			name:   "group",
			flags:  "-nodes=loses -command-timeout=1m -format=group",
			status: 3,
			stdout: "==> loses (1)\n    up\n    ... and more, which is missing\n" +
				"1 ok (output is missing: loses), in … s\n",
			stderr: "running …\n==> loses: finished with exit code 0 (…)\n",
		})
	}, exectest.Node("loses", printsSlowly("up\n"), exectest.LoseOutput()))
}

func TestJSONSummaryNamesTheErrorsOfTheRun(t *testing.T) {
	const flags = "-format=json -id=x -id-ttl=1h -nodes=fails,web-1 -batches=1"

	withFleet(t, func(t *testing.T, p program) {
		p.check(t, call{
			name:   "failure limit",
			flags:  flags,
			status: 2,
			stdout: `……{"type":"summary",…"error_is":["halted"],` +
				`"error_problems":[{"error":"halted …","error_is":["halted"]}],"seconds"……`,
			stderr: anyText,
		})

		time.Sleep(2 * time.Hour)
		p.check(t, call{
			name:   "expired",
			flags:  flags,
			status: 1,
			stdout: `{"type":"summary",…"error_is":["id_expired"],"error_problems"……`,
			stderr: anyText,
		})
	})
}

func TestListingWithoutTheCatalogShowsTheNamesAndIsIncomplete(t *testing.T) {
	const denied = "… permission denied…\n"

	withFleet(t, func(t *testing.T, p program) {
		p.cluster.Fault(exectest.Fault{Do: exectest.Deny})
		p.check(t,
			call{name: "list", flags: "-list -nodes=a,b", status: 3, stdout: "a\nb\n", stderr: denied},
			call{
				name:   "dry run",
				flags:  "-dry-run -nodes=a,b -batches=1",
				status: 3,
				stdout: noWait + "batch 1 (1): a\nbatch 2 (1): b\ncommand: x\n",
				stderr: denied,
			},
			call{name: "without names", flags: "-list", status: 1, stderr: denied},
		)
	})
}
