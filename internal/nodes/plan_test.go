package nodes

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"
)

// TestDone plays what nodes do and checks when the run is done.
func TestDone(t *testing.T) {
	// What a node does at a second; a listing at that second follows.
	type step struct {
		second     float64
		node, what string
		done       bool // after the listing
	}
	known := []string{"a", "b"}
	for _, test := range []struct {
		name     string
		expected []string // nil: not known
		minNodes int
		steps    []step
	}{
		{"all expected exit", known, 0, []step{
			{0, "", "", false}, {1, "a", "ack", false}, {2, "a", "exit", false}, {3, "b", "ack", false}, {9, "b", "exit", true},
		}},
		{"one never acks", known, 0, []step{
			{0, "a", "ack", false}, {1, "a", "exit", false}, {2, "", "", false}, {4, "", "", false}, {5, "", "", true},
		}},
		{"nobody acks", known, 0, []step{{1, "", "", false}, {2, "", "", false}, {4, "", "", false}, {5, "", "", true}}},
		{"one is lost", known, 0, []step{{0, "a", "ack", false}, {0, "b", "ack", false}, {2, "b", "exit", false}, {3, "a", "lose", true}}},
		{"a stranger is waited for", known, 0, []step{
			{0, "a", "ack", false}, {0, "b", "ack", false}, {0, "c", "ack", false}, {1, "a", "exit", false}, {1, "b", "exit", false}, {2, "c", "exit", true},
		}},
		{"more than the expected are asked for", known, 3, []step{
			{0, "a", "ack", false}, {0, "b", "ack", false}, {1, "a", "exit", false}, {2, "b", "exit", false}, {3, "c", "ack", false}, {4, "c", "exit", true},
		}},
		{"and do not come", known, 3, []step{
			{0, "a", "ack", false}, {1, "a", "exit", false}, {1, "b", "ack", false}, {8, "b", "exit", false}, {12, "", "", false}, {13, "", "", true},
		}},
		{"silence ends it", nil, 0, []step{
			{1, "", "", false}, {1, "a", "ack", false}, {8, "a", "beat", false}, {9, "a", "exit", false}, {10, "", "", false}, {11, "", "", true},
		}},
		{"silence from the start", nil, 0, []step{{1, "", "", false}, {2, "", "", true}}},
		{"the least number, without knowing", nil, 1, []step{{3, "", "", false}, {4, "a", "ack", false}, {5, "a", "exit", true}}},
		{"the least number and one still running", nil, 1, []step{
			{1, "a", "ack", false}, {1, "b", "ack", false}, {2, "a", "exit", false}, {9, "", "", false}, {10, "b", "exit", true},
		}},
		{"the least number does not come", nil, 2, []step{{1, "a", "ack", false}, {2, "a", "exit", false}, {6, "", "", false}, {7, "", "", true}}},
	} {
		t.Run(test.name, func(t *testing.T) {
			g := play(t, Config{MinNodes: test.minNodes}, test.expected...)
			g.act()
			for i, step := range test.steps {
				g.at(step.second)
				if step.node != "" && !g.does(step.node, step.what) {
					t.Fatalf("step %d: %s of %s does not count", i, step.what, step.node)
				}
				g.act()
				if got := g.Done(g.now); got != step.done {
					t.Fatalf("step %d, second %v: done = %v", i, step.second, got)
				}
				if wake := g.NextDeadline(); !step.done && !wake.After(g.now) {
					t.Fatalf("step %d, second %v: not done, but nothing is due after %v", i, step.second, wake.Sub(g.start))
				}
			}
		})
	}
}

// TestRoom checks which nodes get the job at which time.
func TestRoom(t *testing.T) {
	type step struct {
		node, what string // or "silent"
		next       string // who gets the job then
	}
	ramp := []Size{{1, false}, {50, true}}
	for _, test := range []struct {
		name    string
		config  Config
		absent  bool
		steps   []step
		skipped int
		cut     bool
	}{
		{"no limit", Config{}, false, []step{{"", "", "[c a d b]"}, {"a", "exit", "[]"}}, 0, false},
		{"one at a time", Config{Concurrency: 1}, false, []step{
			{"", "", "[c]"}, {"c", "exit", "[a]"}, {"a", "exit", "[d]"}, {"d", "exit", "[b]"}, {"b", "exit", "[]"},
		}, 0, false},
		{"two at a time, one slow", Config{Concurrency: 2}, false, []step{
			{"", "", "[c a]"}, {"a", "exit", "[d]"}, {"d", "exit", "[b]"}, {"b", "exit", "[]"}, {"c", "exit", "[]"},
		}, 0, false},
		{"any end makes room", Config{Concurrency: 1}, false, []step{{"", "", "[c]"}, {"c", "lose", "[a]"}, {"a", "silent", "[d]"}, {"d", "fail", "[b]"}}, 0, false},
		{"the first failure", Config{Concurrency: 1, MaxFailures: 1}, false, []step{{"", "", "[c]"}, {"c", "exit", "[a]"}, {"a", "fail", "[]"}}, 2, true},
		{"each kind of failure", Config{Concurrency: 1, MaxFailures: 3}, false, []step{
			{"", "", "[c]"}, {"c", "lose", "[a]"}, {"a", "silent", "[d]"}, {"d", "fail", "[]"},
		}, 1, true},
		{"a node that was down is none", Config{Concurrency: 1, MaxFailures: 1}, true, []step{{"", "", "[c]"}, {"c", "fail", "[]"}}, 3, true},
		{"a maximum", Config{MaxNodes: 2}, false, []step{{"", "", "[c a]"}, {"a", "exit", "[]"}, {"c", "exit", "[]"}}, 2, false},
		{"a maximum passes silent nodes over", Config{MaxNodes: 1, MaxFailures: 1}, true, []step{
			{"", "", "[c]"}, {"c", "silent", "[a]"}, {"a", "silent", "[d]"}, {"d", "exit", "[]"},
		}, 1, false},
		{"a maximum counts nodes that fail", Config{MaxNodes: 2, Concurrency: 1}, false, []step{{"", "", "[c]"}, {"c", "fail", "[a]"}, {"a", "lose", "[]"}}, 2, false},
		{"one batch after the other", Config{Batches: ramp}, true, []step{
			{"", "", "[c]"}, {"c", "exit", "[a d]"}, {"a", "fail", "[]"}, {"d", "exit", "[b]"}, {"b", "fail", "[]"},
		}, 0, false},
		{"a batch without a success", Config{Batches: ramp}, false, []step{{"", "", "[c]"}, {"c", "silent", "[]"}}, 3, true},
		{"unless failures are counted", Config{Batches: ramp, MaxFailures: 2, Concurrency: 1}, false, []step{
			{"", "", "[c]"}, {"c", "fail", "[a]"}, {"a", "exit", "[d]"}, {"d", "fail", "[]"},
		}, 1, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			g := play(t, test.config)
			if test.absent {
				g.MarkDown("z", errors.New("is not alive"))
			}
			g.Expect([]string{"c", "a", "d", "b"}, true)
			for i, step := range test.steps {
				var next []string
				switch step.what {
				case "silent":
					for end := g.now.Add(g.Config.AckTimeout); g.now.Before(end); {
						g.now = g.now.Add(time.Second)
						offered, _ := g.act()
						next = slices.DeleteFunc(offered, func(name string) bool { return name == step.node })
					}
				case "":
					next, _ = g.act()
				default:
					g.does(step.node, "ack")
					g.does(step.node, step.what)
					next, _ = g.act()
				}
				if got := fmt.Sprint(next); got != step.next {
					t.Fatalf("step %d, %s of %q: %s get the job, want %s", i, step.what, step.node, got, step.next)
				}
			}
			if g.Count(Skipped) != test.skipped || g.Halted() != test.cut {
				t.Errorf("%d skipped, cut: %v, want %d, %v", g.Count(Skipped), g.Halted(), test.skipped, test.cut)
			}
		})
	}
}

// TestRepeats has silent nodes that are offered the job again. One's name is too long for that.
func TestRepeats(t *testing.T) {
	names := []string{"long"}
	for i := range 9 {
		names = append(names, fmt.Sprint("n-", i))
	}
	g := play(t, Config{}, names...)
	g.act()
	for second, want := range []int{0, 9, 9, 0, 0, 0} {
		g.at(float64(second)).Plan(g.now) // a run plans again after a fence, and some nodes may have taken the job
		offered, _ := g.act()
		if len(offered) != want || slices.Contains(offered, "long") {
			t.Errorf("after %d s %d nodes get the job again, want %d", second, len(offered), want)
		}
	}
	if g.Count(NoResponse) != len(names) {
		t.Errorf("%d nodes are given up, want %d", g.Count(NoResponse), len(names))
	}
}

// TestCrowd has nodes that take the job as fast as Consul takes their writes, and others
// that stay silent.
func TestCrowd(t *testing.T) {
	for _, test := range []struct {
		name          string
		nodes, silent int
		rate          int     // how many nodes take the job in a second
		reads         float64 // for how many seconds they read the job, and none answers
		again         int     // how often the job is offered again
		end           float64 // when the last silent node is given up
	}{
		{"all obey", 20_000, 0, 1600, 0, 0, 0},
		{"all obey, and Consul is slow", 20_000, 0, 400, 0, 0, 0},
		{"some are silent", 20_000, 31, 2000, 0, 2 * 31, 15},
		{"too many are silent", 20_000, 10_000, 2000, 0, 0, 10},
		{"all obey, after they have read the job", 20_000, 0, 2000, 6, 0, 0},
		{"all are silent", 20_000, 20_000, 0, 0, 0, 7},
		{"just not too many", 20_000, 150, 2000, 0, 2 * 150, 15},
		{"few nodes", 3, 1, 8, 0, 2, 5},
		{"few nodes of many come", 300, 250, 20, 0, 0, 5},
	} {
		t.Run(test.name, func(t *testing.T) {
			var names []string
			for i := range test.nodes {
				names = append(names, fmt.Sprint("n-", i))
			}
			g := play(t, Config{}, names...)
			g.act()
			again, end, obey := 0, 0.0, names[test.silent:]
			for second := 0.25; second < 60 && !g.Done(g.now); second += 0.25 {
				if g.at(second); second < test.reads {
					offered, _ := g.act()
					again += len(offered)
					continue
				}
				come := min(len(obey), test.rate/4)
				for _, name := range obey[:come] {
					g.does(name, "ack")
					g.does(name, "exit")
				}
				obey = obey[come:]
				offered, _ := g.act()
				again += len(offered)
				for news := range g.Reports {
					if news.Node.Phase == NoResponse {
						end = second
					}
				}
			}
			if again != test.again || end != test.end || g.Count(NoResponse) != test.silent {
				t.Errorf("%d offered again, %d given up, the last after %v s; want %d, %d, %v s", again, g.Count(NoResponse), end, test.again, test.silent, test.end)
			}
		})
	}
}

// TestBusyCrowd has a crowd take the job in five seconds. Then nothing comes for a while,
// because Consul is busy with their writes.
func TestBusyCrowd(t *testing.T) {
	var names []string
	for i := range 1000 {
		names = append(names, fmt.Sprint("n-", i))
	}
	g := play(t, Config{}, names...)
	g.act()
	for i, name := range names {
		g.at(float64(1+i/200)).does(name, "ack")
	}
	for _, want := range []struct {
		second float64
		lost   int
	}{{25, 0}, {26, 200}, {30, 1000}} {
		if g.at(want.second).act(); g.Count(Lost) != want.lost {
			t.Errorf("after %v s %d nodes are lost, want %d", want.second, g.Count(Lost), want.lost)
		}
	}
}

// TestUncertainEvent has an event that may not have gone out. Its nodes are fenced and get
// the job again, as far as an event can name them.
func TestUncertainEvent(t *testing.T) {
	g := play(t, Config{}, "a", "b", "long", "..")
	g.Offer(g.dispatch(""), g.Plan(g.now).Offer)
	g.Fired([]string{"a", "b", "long", ".."}, g.now, errors.New("no leader"), g.start.Add(200*time.Millisecond))
	g.does("b", "ack")
	if reason := g.byName["b"].Reason; reason != nil {
		t.Errorf("b has the job, but %v", reason)
	}
	if offered, _ := g.at(0.1).act(); offered != nil {
		t.Errorf("%q get the job again at once", offered)
	}
	if offered, _ := g.at(0.2).act(); !slices.Equal(offered, []string{"a"}) {
		t.Errorf("%q get the job again", offered)
	}
	if n := g.byName["a"]; n.launch.offer.intervalsUsed != 0 {
		t.Errorf("that counts as round %d", n.launch.offer.intervalsUsed)
	}
	for _, name := range []string{"long", ".."} { // no event can offer it to these again
		g.at(4.9).act()
		g.is(name, Offered)
	}
}
