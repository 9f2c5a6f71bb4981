package app

import (
	"testing"
	"time"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
)

func TestListPrintsTheSelectedNodes(t *testing.T) {
	const (
		bothWebs = "web-1\nweb-2\n"
		withDown = "web-1\ndown-1 # down\ndown-2 # down\n"
	)
	calls := []call{
		{name: "service ID", flags: "-list -service=we", stdout: bothWebs},
		{name: "tag", flags: "-list -service=web -tag=blue", stdout: "web-1\n"},
		{name: "service name", flags: "-list -service-name=web", stdout: bothWebs},
		{name: "filter", flags: "-list -filter=Meta.rack==b", stdout: "web-1\n"},
		{
			name:   "a filter that is undecided",
			flags:  "-list -service-name=web -filter=Meta.rakc!=b",
			status: 1,
			stderr: `… lacks the key "rakc" (web-1, web-2)… -filter='("rakc" in Meta and Meta.rakc!=b)' … ` +
				`-filter='("rakc" not in Meta or Meta.rakc!=b)' …` + "\n",
		},
		{
			name:   "down nodes",
			flags:  "-list -node=web-1|down",
			status: 3,
			stdout: withDown,
			stderr: "consulexec: 2 of 3 nodes are down: down-1; down-2 " +
				"(-without-down would leave them out)\n",
		},
		{
			name:   "-nodes-file reads the list",
			flags:  "-list -nodes=web-2 -nodes-file=" + fixture.TempFile(t, withDown),
			status: 3,
			stdout: "web-2\n" + withDown,
			stderr: "…\n",
		},
		{
			name:   "more unknown nodes than an error names",
			flags:  "-list -nodes=z[1-300]",
			status: 3,
			stdout: "z1 # down (the catalog has no such agent)\n……\nz300 # …\n……",
			stderr: "… 300 of 300 nodes are down: z1 (…; and … more\n",
		},
		{name: "no match", flags: "-list -node=z", status: 1, stderr: "… no matching node …\n"},
		{
			name:   "JSON",
			flags:  "-list -format=json -node=web|down-1",
			status: 3,
			stdout: `{"type":"targets","nodes":["web-1","web-2"],…}` + "\n" +
				`{"type":"give_up","node":"down-1","state":"down",…,` +
				`"error":"down"}` + "\n",
			stderr: "…\n",
		},
		{
			name:   "JSON without a match",
			flags:  "-list -format=json -node=z",
			status: 1,
			stdout: `{"type":"targets","time":"…Z"}` + "\n",
			stderr: "…\n",
		},
	}
	withFleet(t, func(t *testing.T, p program) {
		p.check(t, calls...)

		if n := p.cluster.Executions("web-1"); n > 0 {
			t.Errorf("web-1 ran %d commands, want none", n)
		}
	})
}

func TestProgramSaysIfTheTokenCannotListNodes(t *testing.T) {
	calls := []call{
		{name: "list", flags: "-list", status: 1, stderr: "… permission denied…\n"},
		{
			name:   "list of names",
			flags:  "-list -nodes=web-1",
			status: 3,
			stdout: "web-1\n",
			stderr: "… permission denied…\n",
		},
		{
			name:   "run",
			flags:  "-node=web-1",
			status: 1,
			stderr: "… permission denied: needs node:read …\n",
		},
		{name: "named", flags: "-nodes=web-1", stdout: web1Text + oneCompleted, stderr: "running …\n"},
		{
			name:   "run without discovery",
			flags:  "-node=web-1 -without-discovery",
			stdout: anyText + oneCompleted,
			stderr: "running on all nodes that match; Consul does not say which\n",
		},
		{
			name:   "no answer without discovery",
			flags:  "-node=z -without-discovery",
			status: 1,
			stdout: "0 / 0 …\n",
			stderr: "running …\n… no node has answered …\n",
		},
	}
	withFleet(t, func(t *testing.T, p program) {
		p.cluster.Fault(exectest.Fault{Match: exectest.Path("GET", "/v1/health/"), Do: exectest.Deny})
		p.stderrIsTerminal = true
		p.check(t, calls...)
	})
}

func TestExcludeSkipsNodesAndRefusesTypos(t *testing.T) {
	withFleet(t, func(t *testing.T, p program) {
		typo := call{name: "typo", flags: "-exclude=wbe-1", status: 1, stdout: anyText, stderr: "…wbe-1…\n"}
		p.check(t, typo)
		p.runWithFailedFile(t, "fails\n", "-nodes=web-[1-2],fails,off", "-exclude=web-[1-2]", "-exclude=off")

		if n := p.cluster.Executions("web-1"); n > 0 {
			t.Errorf("web-1 ran %d commands, want none", n)
		}
	})
}

func TestRawSelectsWhateverEarlierCallsHaveDone(t *testing.T) {
	const raw = "-format=raw -id=deploy -max-failures=5 "
	selections := []call{
		{
			name:   "excluded but only in the record",
			flags:  raw + "-nodes=web-1 -node=z -exclude=retired",
			status: 255,
			stderr: "… no matching node …\n",
		},
		{name: "typo", flags: raw + "-nodes=web-1 -exclude=typo", status: 255, stderr: "…typo…\n"},
		{
			name:   "all excluded",
			flags:  raw + "-nodes=down-1 -exclude=down-1",
			status: 255,
			stderr: "… no matching node …\n",
		},
	}

	withFleet(t, func(t *testing.T, p program) {
		p.run(t, "-id=deploy", "-node=web|down-1|retired", "-max-failures=5", "x")
		p.cluster.Leave("retired")
		p.check(t, selections...)
		replay := raw + "-node=web -nodes=web-1"
		p.check(t, call{name: "replay", flags: replay, stdout: "up\n", stderr: "replayed: …\n"})

		time.Sleep(25 * time.Hour)
		p.check(t, selections...)
		p.check(t, call{name: "expired", flags: raw + "-nodes=web-1", status: 255, stderr: "… expired: …\n"})

		p.run(t, "-stop=deploy")
		p.check(t, selections...)
	}, exectest.Node("local-agent"), fixture.AnsweringNode("retired", "", 0))
}

func TestTagAppliesToTheServiceOfServiceName(t *testing.T) {
	const flags = "-service-name=web -tag=blue "

	withFleet(t, func(t *testing.T, p program) {
		p.check(t,
			call{flags: flags + "-list", stdout: "web-1\n"},
			call{flags: flags, stdout: web1Text + oneCompleted},
		)
	})
}
