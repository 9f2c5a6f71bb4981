package app

import (
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/internal/testsupport/catalogfault"
)

func TestNodeWithoutMetadataIsDownButInNoListOfNodes(t *testing.T) {
	const (
		selection = "-service-name=web -filter=Meta.rack!=b "
		leaveOut  = selection + "-without-down "
		why       = "has not synced its metadata …"
		list      = "web-1\n# web-2 # down (" + why + ")\n"
		warning   = "warning: …web-2…" + why + "\n"
	)
	withFleet(t, func(t *testing.T, p program) {
		p.cluster.Fault(catalogfault.Unsynced())
		p.cluster.SetMeta("web-1", map[string]string{catalogfault.SyncedKey: "", "rack": "a"})
		p.cluster.SetMeta("fails", map[string]string{catalogfault.SyncedKey: "", "rack": "a"})

		listed := p.run(t, "-list", "-service-name=web", "-filter=Meta.rack!=b")
		p.check(t,
			call{name: "list", flags: selection + "-list", status: 3, stdout: list, stderr: "… web-2 …\n"},
			call{
				name:   "-nodes-file skips the comment",
				flags:  "-list -nodes-file=" + fixture.TempFile(t, listed.stdout),
				stdout: "web-1\n",
			},
			call{
				name:   "JSON",
				flags:  selection + "-format=json",
				status: 3,
				stdout: `……{"type":"give_up","node":"web-2","state":"down",…"error_is":["ineligible"]……`,
				stderr: "… web-2 …\n",
			},
			call{name: "left out", flags: leaveOut + "-list", stdout: "web-1\n", stderr: warning},
			call{name: "raw", flags: leaveOut + "-format=raw", stdout: "up\n", stderr: warning},
			call{name: "excluded", flags: selection + "-list -exclude=web-2", stdout: "web-1\n"},
		)

		got := p.runWithFailedFile(t, "fails\n", "-nodes=web-2,fails", "-filter=Meta.rack!=b")
		fixture.CheckMatches(t, "stderr", got.stderr, "……-failed-file leaves out web-2: …metadata\n……")

		if n := p.cluster.Executions("web-2"); n > 0 {
			t.Errorf("web-2 ran %d commands, want none", n)
		}
	})
}
