package scenarios

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// A fleet is a cluster for tests of rollouts. Its nodes are numbered, and any of them may
// fail, because a server that gets no command holds the sessions.

// onFleet selects the nodes of a fleet, without its server.
var onFleet = consulexec.WithNodeRegexp("^n")

// With these options, a call lifts what earlier calls with its ID have set by the same options.
var (
	onAllNodes = consulexec.WithNodeRegexp(".")
	allTheRest = options{consulexec.WithBatches("100%"), consulexec.WithMaxFailures(1000)}
)

// matching selects some nodes. Unlike after WithNodes, a later call with the ID can widen it to onFleet.
func matching(names ...string) consulexec.Option {
	return consulexec.WithNodeRegexp("^(" + strings.Join(names, "|") + ")$")
}

// onlyOn returns the options of a call on some nodes by name, whatever earlier calls have limited.
func onlyOn(names ...string) options {
	return append(options{consulexec.WithNodes(names...)}, allTheRest...)
}

// approvedOn is onlyOn for an ID that has had a gate.
func approvedOn(names ...string) options {
	return append(onlyOn(names...), approvingGate)
}

// callTimeout ends a call that waits for too long. The longest commands that calls have
// to wait for take ten minutes.
const callTimeout = 30 * time.Minute

// fleet returns a server, and the nodes n01, n02 and so on with these commands.
func fleet(commands ...exectest.Handler) []nodeSpec {
	nodes := []nodeSpec{node("server", succeeds)}
	for i, command := range commands {
		nodes = append(nodes, node(fmt.Sprintf("n%02d", i+1), command))
	}
	return nodes
}

// isFleet reports whether the nodes of the cluster are those of fleet.
func (c *cluster) isFleet() bool {
	return len(c.names) > 1 && c.names[0] == "server" && c.names[1] == "n01"
}

// uniformFleet returns a fleet of count nodes with the same command.
func uniformFleet(count int, command exectest.Handler) []nodeSpec {
	return fleet(slices.Repeat([]exectest.Handler{command}, count)...)
}

// withAgents gives the agents of some nodes of a fleet a behaviour. n01 has the number 1.
func withAgents(nodes []nodeSpec, agent exectest.NodeOption, numbers ...int) []nodeSpec {
	for _, number := range numbers {
		nodes[number].agent = append(nodes[number].agent, agent)
	}
	return nodes
}

// failsAfter returns a command that exits with 1 after d.
func failsAfter(d time.Duration) exectest.Handler {
	return func(ctx context.Context, j *exectest.Job) int {
		sleeps(d)(ctx, j)
		return 1
	}
}

// outlivesAgent returns a command that kills its agent, and succeeds after d.
func outlivesAgent(d time.Duration) exectest.Handler {
	return func(ctx context.Context, j *exectest.Job) int {
		j.KillAgent()
		return sleeps(d)(ctx, j)
	}
}

// checkStartedOn checks that the command has started once on each of the wanted nodes,
// and on no other. want looks like "n01 n02".
func (c *cluster) checkStartedOn(want string) {
	c.t.Helper()
	time.Sleep(10 * time.Millisecond) // a command starts just after its ack

	var started []string
	for _, name := range c.names {
		started = append(started, slices.Repeat([]string{name}, c.timesRun(name))...)
	}
	if got := strings.Join(started, " "); got != want {
		c.t.Errorf("the command has started on %q, want %q", got, want)
	}
}

// rollOut makes a call with withID on the fleet.
func (c *cluster) rollOut(opts ...consulexec.Option) *consulexec.Result {
	c.t.Helper()
	return c.rollOutOn(onFleet, opts...)
}

// rollOutOn is rollOut with another selection in place of onFleet.
func (c *cluster) rollOutOn(selection consulexec.Option, opts ...consulexec.Option) *consulexec.Result {
	c.t.Helper()
	result, _ := c.runWithTimeout(callTimeout, append(options{withID, selection}, opts...)...)
	return result
}

// crashAfterAck makes a call with withID on one node. The caller dies once the node has
// acknowledged the job, so no outcome is recorded. Its sessions have ended on return.
func (c *cluster) crashAfterAck(name string, opts ...consulexec.Option) {
	c.t.Helper()
	c.crashOnSelection(consulexec.WithNodes(name), []string{name}, opts...)
}

// crashOnMatching is crashAfterAck for a run that continues without WithNodes.
func (c *cluster) crashOnMatching(name string, opts ...consulexec.Option) {
	c.t.Helper()
	c.crashOnSelection(matching(name), []string{name}, opts...)
}

// crashOnSelection is crashAfterAck for a call whose selection has these nodes.
func (c *cluster) crashOnSelection(selection consulexec.Option, names []string, opts ...consulexec.Option) {
	c.t.Helper()
	ctx, cancel := context.WithCancel(c.t.Context())
	defer cancel()

	token := "token-of-the-crashed-call-on-" + names[0]
	crash := consulexec.OnAck(func(string) {
		c.Fault(exectest.Fault{Match: fromToken(token), Do: refuse})
		cancel()
	})
	all := options{c.client(), consulexec.WithToken(token), withID, selection, crash}
	_, err := consulexec.Run(ctx, "x", append(all, opts...)...)
	if ctx.Err() == nil {
		c.t.Errorf("the call on %s has ended with %v, want it to crash after an ack", names, err)
	}
	c.destroySessions()
}

// gateThat returns a gate that calls do, and then approves.
func gateThat(do func(next []string)) consulexec.Option {
	return consulexec.WithGate(func(_ context.Context, next []string, _ *consulexec.Result) error {
		do(next)
		return nil
	})
}

// approvingGate approves at once. It is for calls that share their ID with one that has a gate.
var approvingGate = gateThat(func([]string) {})

// gateBefore returns a gate that calls do before the batch that begins with this node.
func gateBefore(name string, do func()) consulexec.Option {
	return gateThat(func(next []string) {
		if next[0] == name {
			do()
		}
	})
}
