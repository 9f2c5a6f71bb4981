package app

import (
	"fmt"
	"math"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// withSimilarNames runs a test in a bubble, on a cluster whose names are parts of each other.
func withSimilarNames(t *testing.T, test func(*testing.T, program)) {
	t.Parallel()

	synctest.Test(t, func(t *testing.T) {
		succeeds := exectest.Run(exectest.Answer("", 0))
		cluster := fixture.NewClusterForIDs(t,
			exectest.Node("web-1", succeeds, exectest.WithService("api", "prod"),
				exectest.WithService("api-proxy"), exectest.WithService("db")),
			exectest.Node("web-10", succeeds, exectest.WithService("api", "preprod"),
				exectest.WithService("db-2")),
			exectest.Node("web-2", succeeds),
			exectest.Node("a.example", succeeds),
			exectest.Node("aa.example", succeeds),
			exectest.Node("old-1", succeeds, exectest.Down()),
			exectest.Node("old-10", succeeds),
			exectest.Node("odd:1", succeeds),
		)
		test(t, program{cluster: cluster})
	})
}

// checkRefused checks that a command line exits with 1 and the given message, and only reads from Consul.
func (p program) checkRefused(t *testing.T, message string, args ...string) {
	t.Helper()

	before := len(p.cluster.Requests())
	got := p.run(t, args...)
	if got.status != statusError || got.stdout != "" || !fixture.Matches(got.stderr, message+"\n") {
		t.Errorf("%q: got %+v, want the status 1 and only the message %q", args, got, message)
	}
	fixture.CheckOnlyReads(t, p.cluster.Requests()[before:])
}

func TestPatternThatIsAlsoANameIsRefused(t *testing.T) {
	withSimilarNames(t, func(t *testing.T, p program) {
		messages := map[string]string{
			"-node=web-1 x":                    "-node=web-1 …also selects web-10: …'^web-1$'…'^web-1'…",
			"-node=web-1 -list":                "-node=web-1 …",
			"-node=web-1 -dry-run -id=new x":   "-node=web-1 …",
			"-node=web-1 -without-discovery x": "-node=web-1 …",
			"-node=old-1 -without-down x":      "…also selects old-10…",
			"-node=a.example x":                `…'^a\.example$'…'.*a.example'…`,
			"-service=db x":                    "…'^db$'…'^db'…",
			"-service=db -nodes=web-[1,10] x":  "…also selects web-10…",
			"-service=api -tag=prod x":         "-tag=prod …'^prod$'…'.*prod'…",
			"-service-name=api -tag=prod x":    "-tag=prod …",
		}
		for line, message := range messages {
			p.checkRefused(t, message, strings.Fields(line)...)
		}

		for _, flags := range []string{
			"-node=web", "-node=^web-1", "-node=^web-1$", "-node=web-2", "-node=web-1 -exclude=web-10",
			"-node=web-1 -nodes=web-[1-2]", "-service=api", "-service=ap", "-service=api -tag=.*prod",
		} {
			p.mustEndWith(t, statusOK, flags+" x")
		}
	})
}

func TestPatternInARecordIsNotRefused(t *testing.T) {
	withSimilarNames(t, func(t *testing.T, p program) {
		prefix := consulexec.WithPrefix("other")
		fixture.RunWithID(t, p.cluster, "a", prefix, consulexec.WithNodeRegexp("web-1"))
		fixture.RunWithID(t, p.cluster, "a", prefix, consulexec.WithNodeRegexp("web-2"))
		p.mustEndWith(t, statusOK, "-prefix=other -id=a -node=web-1 x")
		p.checkRefused(t, "-node=old-1 …", "-prefix=other", "-id=a", "-node=old-1", "x")

		fixture.RunWithID(t, p.cluster, "b", consulexec.WithService("api"), consulexec.WithTagRegexp("prod"))
		p.checkRefused(t, "-node=web-1 …", "-id=undo", "-rollback-of=b", "-node=web-1", "y")
		p.mustEndWith(t, statusOK, "-id=undo -rollback-of=b -service-name=api -tag=prod y")
	})
}

func TestOutageDoesNotSkipTheCheckOfAPattern(t *testing.T) {
	withSimilarNames(t, func(t *testing.T, p program) {
		p.cluster.Fault(exectest.Fault{
			Match: exectest.Path("GET", "/v1/"),
			Do:    exectest.Respond(http.StatusInternalServerError, "No cluster leader"),
		})

		got := p.mustEndWith(t, statusError, "-id=a -node=web-1 -format=json x")
		fixture.CheckMatches(t, "stdout", got.stdout,
			`{"type":"summary"…"retryable":true…"error_problems":[…"unavailable"…`+"\n")
		fixture.CheckOmits(t, "stderr", got.stderr, "consulexec: consulexec:")

		p.runWithFailedFile(t, "web-1\nweb-2\n", "-node=web-1", "-nodes=web-1,web-2")
		fixture.CheckOnlyReads(t, p.cluster.Requests())
	})
}

func TestWordThatIsNoHostNameIsRefused(t *testing.T) {
	withSimilarNames(t, func(t *testing.T, p program) {
		for _, line := range []string{"; web-2", "// web-2", "web-10# replaces web-2"} {
			p.stdin = "web-1\n" + line + "\n"
			p.checkRefused(t, "-nodes-file=-: line 2: …#…-exclude", "-nodes-file=-", "x")
		}
		p.checkRefused(t, `-nodes: "-web-2" …`, "-nodes=web-[1-2],-web-2", "x")
		p.checkRefused(t, `-nodes: "!" …`, "-nodes=web-[1-2] ! web-2", "-without-discovery", "x")

		p.mustEndWith(t, statusIncomplete, "-nodes=web-1,wbe-2 x")
		p.mustEndWith(t, statusOK, "-nodes=odd:1 -id=a x")
		p.cluster.Leave("odd:1")
		p.mustEndWith(t, statusOK, "-nodes=odd:1 -id=a -only-new x")
	})
}

func TestCommentThatHidesANodeIsRefused(t *testing.T) {
	withSimilarNames(t, func(t *testing.T, p program) {
		const message = `…: the comment after # hides the node "web-2"…`
		for _, list := range []string{"web-1 # broken,web-2", "web-1,# note web-[2-3]\n", "web-1 #web-2"} {
			p.checkRefused(t, message, "-exclude="+list, "x")
			p.checkRefused(t, message, "-exclude="+list, "-stop=a")
			p.checkRefused(t, message, "-nodes="+list, "x")
		}

		for _, list := range []string{"web-1 # web-1 is broken", "web-1 # unlike web-2\nweb-3"} {
			got := p.run(t, "-nodes=web-[1-3]", "-exclude=web-3", "-exclude="+list, "-list")
			if got.status != statusOK || got.stdout != "web-2\n" {
				t.Errorf("-exclude=%q: got %+v, want only web-2", list, got)
			}
		}
	})
}

func TestTooFewNodesRunNothing(t *testing.T) {
	withSimilarNames(t, func(t *testing.T, p program) {
		got := p.mustEndWith(t, statusError, "-service-name=api -min-nodes=3 x")
		fixture.CheckContains(t, "stderr", got.stderr, "too few nodes for -min-nodes=3")
		if n := p.cluster.Executions("web-1"); n > 0 {
			t.Errorf("web-1 ran %d commands, want none", n)
		}
		p.mustEndWith(t, statusOK, "-service-name=api -min-nodes=2 x")
	})
}

// With 100,000 names, a quadratic step takes tens of seconds, and a linear one a fraction of a second.
func TestLongListOfExclusionsTakesLinearTime(t *testing.T) {
	testenv.SkipIfShort(t)

	flags := "-nodes=web-[1-%[1]d] -exclude=web-[2-%[1]d] -failed-file=" + fixture.TempFile(t, "") + " x"
	fastest := func(numNames int) time.Duration {
		best := time.Duration(math.MaxInt64)
		for range 3 {
			began := time.Now()
			synctest.Test(t, func(t *testing.T) {
				p := program{cluster: fixture.NewCluster(t, fixture.AnsweringNode("web-1", "", 0))}
				p.mustEndWith(t, statusOK, fmt.Sprintf(flags, numNames))
			})
			best = min(best, time.Since(began))
		}
		return best
	}

	const factor = 20
	short, long := fastest(100_000/factor), fastest(100_000)
	if long > 5*factor*short {
		t.Errorf("%d times as many names took %v instead of %v", factor, long, short)
	}
}
