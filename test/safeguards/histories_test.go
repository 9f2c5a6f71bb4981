package safeguards

import (
	"fmt"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
)

// A history has the flags of each call, and then either the nodes that it starts or what it lacks.
type history []string

// These are the flags of the guide's CI step.
const (
	limits = "batches=1 wait=1s floor=1 timeout=5m "
	deploy = "service=web " + limits
)

var slips = map[string]history{
	"a dot lifts nothing": {
		"service=web tag=stage nodes=s1 => s1",
		"service=web tag=stage node=. => lacks WithNodes",
		"service=web node=. => lacks WithNodes WithTagRegexp",
	},
	"names do not replace a tag": {
		"service=web tag=stage => s1 s2",
		"service=web nodes=s1,s2,p1,p2 => lacks WithTagRegexp",
	},
	"names do not replace the exclusion of servers": {
		"no-servers nodes=s1 => s1",
		"nodes=s2,db => lacks WithoutServers",
	},
	"a filter does not replace a service": {
		"service=web tag=stage => s1 s2",
		"filter=Node!=s1 => lacks WithService WithTagRegexp",
	},
	"concurrency does not replace a maximum": {
		"service=web max-nodes=1 => p1",
		"service=web concurrency=2 => lacks WithMaxNodes",
	},
	"nothing replaces batches": {
		"nodes=s1 batches=1 => s1",
		"nodes=p1,p2 concurrency=2 max-failures=1 => lacks WithBatches",
	},
	"the canary of a second stage": {
		"service=web tag=stage => s1 s2",
		"service=web tag=prod nodes=p1 => p1",
		"service=web tag=prod => lacks WithNodes",
	},
	"a limit that was lifted for one node": {
		deploy + "exclude=p1 => p2 s1 s2",
		deploy + "nodes=p1 floor=0 => p1",
		deploy + "floor=0 => lacks WithNodes",
	},
	"limits that came after the canary": {
		"nodes=s1 => s1",
		deploy + "nodes=s2,p1 => p1 s2",
		"nodes=p2 service=web batches=1 timeout=5m => lacks WithMinHealthyTime WithMinAvailable",
		"undo service=web timeout=5m => lacks WithBatches WithMinHealthyTime WithMinAvailable",
	},
	"catching up lifts no selector": {
		"service=web tag=stage exclude=s2 => s1",
		"service=web tag=stage => lacks WithoutNodes",
		"service=web tag=stage nodes=s2 => s2",
		"service=web node=1 => lacks WithTagRegexp",
	},
	"added names do not make a repeat": {
		"node=s exclude=s2 => s1",
		"node=s exclude=s2 concurrency=1 =>",
		"node=s nodes=s2 => lacks WithConcurrency",
	},
	"a rollback that forgets its deploy": {
		"nodes=s1,s2 => s1 s2",
		"undo nodes=s1 => s1",
		"id=undo nodes=s2,p1 => lacks WithRollbackOf",
	},
}

var workflows = map[string]history{
	"zone by zone, catching up in between, and one rollback": {
		deploy + "tag=stage exclude=s2 => s1",
		deploy + "tag=stage nodes=s2 => s2",
		deploy + "tag=prod => p1 p2",
		deploy + "undo batches=100% => p1 p2 s1 s2",
	},
	"a named canary, and then the rest": {
		deploy + "nodes=s2 => s2",
		deploy + "=> lacks WithNodes",
		deploy + "nodes=p1,p2,s1,s2 => p1 p2 s1",
	},
	"a canary by pattern":    {"service=web node=^s2$ => s2", "service=web node=. => p1 p2 s1"},
	"any node, and the rest": {"node=p max-nodes=1 => p1", "node=p max-nodes=9 concurrency=1 => p2"},
	"cron":                   {"service=web max-nodes=1 => p1", "service=web max-nodes=1 =>"},
	"a gate, and then none": {
		"node=s batches=1 confirm => s1 s2",
		"node=p batches=1 => lacks WithGate",
		"node=p batches=100% confirm => p1 p2",
	},
	"CI after a failure limit by hand": {
		deploy + "fails=p1 => p1",
		deploy + "max-failures=2 nodes=p2 confirm => p2",
		deploy + "=>",
		deploy + "undo batches=100% => p1 p2",
	},
	"CI after a concurrency by hand": {
		deploy + "fails=p1 => p1",
		deploy + "max-failures=2 concurrency=1 => p2 s1 s2",
		deploy + "=>",
		deploy + "undo batches=100% => lacks WithConcurrency",
		deploy + "undo batches=100% concurrency=4 => p1 p2 s1 s2",
	},
	"versions of a service under one ID": {
		"node=s timeout=5m => s1 s2",
		"node=s timeout=5m nodes=s1 =>", // by hand
		"node=s|p1 timeout=9m concurrency=1 => p1",
		"node=s timeout=5m =>", // an old replica
		"node=s|p timeout=9m => lacks WithConcurrency",
		"node=s|p timeout=9m concurrency=1000 => p2",
	},
	"a retry of failed nodes": {"service=web fails=s1 => p1 p2 s1 s2", "id=retry nodes=s1 => s1"},
}

func TestForgottenOptionIsRefused(t *testing.T) { checkHistories(t, slips) }

func TestEveryWorkflowHasAWayOn(t *testing.T) { checkHistories(t, workflows) }

func checkHistories(t *testing.T, histories map[string]history) {
	t.Helper()
	for name, calls := range histories {
		t.Run(name, func(t *testing.T) { withFleet(t, calls.check) })
	}
}

func (h history) check(t *testing.T, f *fleet) {
	for _, line := range h {
		flags, want, _ := strings.Cut(line, "=>")
		if got := f.call(flags).String(); got != strings.TrimSpace(want) {
			t.Fatalf("%s: got %q, want %q", flags, got, strings.TrimSpace(want))
		}
	}
}

func TestEachRefusalNamesAWayOn(t *testing.T) {
	const oneByOne = "give WithConcurrency(1) and WithMaxFailures(1), and raise WithMaxNodes for more nodes"
	const nameNodes = "in place of WithMaxNodes, name the nodes in WithNodes"

	tests := map[string]struct {
		first, refused string
		wantEnd        string // of the error
		wayOn          string // as in a history
	}{
		"a selector": {
			first: "service=web tag=stage node=1", refused: "service=web node=.",
			wantEnd: `WithTagRegexp("stage"), which this call leaves out: repeat that option`,
			wayOn:   "service=web node=. tag=stage => s2",
		},
		"an exclusion": {
			first: "node=s exclude=s2", refused: "node=s|p1",
			wantEnd: "to catch up on excluded nodes instead, name only those in WithNodes",
			wayOn:   "node=s|p1 nodes=s2 => s2",
		},
		"names": {
			first: "service=web tag=stage nodes=s1", refused: "service=web tag=stage",
			wantEnd: "to reach other nodes, name them in WithNodes",
			wayOn:   "service=web tag=stage nodes=s2,p1 => s2",
		},
		"a maximum": {
			first: "service=web max-nodes=1", refused: "service=web concurrency=2",
			wantEnd: "to reach more nodes, raise WithMaxNodes",
			wayOn:   "service=web concurrency=2 max-nodes=2 => p2",
		},
		"a wait after a maximum": {
			first: "service=web max-nodes=1", refused: deploy,
			wantEnd: "raise WithMaxNodes step by step, and check health yourself",
			wayOn:   "service=web timeout=5m max-nodes=2 concurrency=1 max-failures=1 => p2",
		},
		"batches after a maximum and a failure": {
			first: "service=web max-nodes=1 fails=p1", refused: "service=web batches=1",
			wantEnd: oneByOne, wayOn: "service=web max-nodes=9 concurrency=1 max-failures=1 =>",
		},
		"a floor of zero": {
			first: deploy + "nodes=p1 floor=0", refused: "undo service=web batches=100% wait=1s timeout=5m",
			wantEnd: "but give WithMinAvailable the number of nodes that must keep serving",
			wayOn:   deploy + "undo batches=100% floor=2 => p1",
		},
		"a gate after a maximum": {
			first: "node=p max-nodes=1", refused: "node=p confirm",
			wantEnd: oneByOne, wayOn: "node=p max-nodes=2 concurrency=1 max-failures=1 => p2",
		},
		"a rollback in batches after a maximum": {
			first: "service=web max-nodes=2", refused: "undo batches=1",
			wantEnd: oneByOne, wayOn: "undo max-nodes=2 concurrency=1 max-failures=1 fails=p1 => p1",
		},
		"a maximum after batches": {
			first: "node=s batches=1", refused: "node=p max-nodes=3",
			wantEnd: nameNodes, wayOn: "node=p batches=1 nodes=p1 => p1",
		},
		"a maximum after a gate": {
			first: "node=s confirm", refused: "node=p max-nodes=3",
			wantEnd: nameNodes, wayOn: "node=p confirm nodes=p1 => p1",
		},
		"another service": {
			first: deploy, refused: "service=db " + limits + "floor=0",
			wantEnd: `WithService("web"): give each service its own ID`,
			wayOn:   "service=db " + limits + "floor=0 id=new => db",
		},
		"a service after a wait without one": {
			first: "node=s batches=1 wait=1s", refused: deploy + "node=s",
			wantEnd: "exclusions and limits under a new ID, which runs the command again on all its nodes",
			wayOn:   deploy + "node=s id=new => s1 s2",
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			withFleet(t, func(t *testing.T, f *fleet) {
				f.call(test.first)

				got := f.call(test.refused)
				if !got.isRefusal() || !strings.HasSuffix(got.err.Error(), test.wantEnd) {
					t.Errorf("got %q (%v), want a refusal that ends in %q", got, got.err, test.wantEnd)
				}

				history{test.wayOn}.check(t, f)
			})
		})
	}
}

func TestStatusHasTheOptionsThatACallNeeds(t *testing.T) {
	withFleet(t, func(t *testing.T, f *fleet) {
		history{"node=s exclude=s2 => s1", "node=s nodes=s2 => s2"}.check(t, f)

		status, err := consulexec.Status(t.Context(), "run", consulexec.WithClient(f.cluster.Client()))
		if err != nil {
			t.Fatal(err)
		}
		if got, want := fmt.Sprint(status.Options), `[WithNodeRegexp("s")]`; got != want {
			t.Errorf("got the options %s, want %s", got, want)
		}
	})
}
