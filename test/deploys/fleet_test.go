// Package deploys tests how the runs of a deploy group take turns, on exectest with a fake clock. The tests
// read the releases from the nodes, because neither a success nor a warning excuses a wrong one.
//
// This file has the nodes, and caller_test.go the calls.
package deploys

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/recordstore"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

const (
	service = "web"

	ackTime     = 200 * time.Millisecond
	installTime = time.Second
	slowTime    = time.Minute // longer than a call waits for another caller
)

func TestMain(m *testing.M) {
	recordstore.Iterations = 1 // otherwise checksums take most of the tests' time
	debug.SetGCPercent(400)
	os.Exit(testutil.Main(m))
}

// A fleet has the nodes n1, n2 and so on, with the service. A command is the name of the release that it
// installs, and all nodes begin with "v0". The test fails if a node ever runs two commands at once.
type fleet struct {
	*exectest.Server
	t          *testing.T
	names      []string
	background sync.WaitGroup // the test waits for it before it closes the Server
	numCallers atomic.Int32

	mu       sync.Mutex
	machines map[string]*machine
}

// A machine is what Consul does not know about a node.
type machine struct {
	release string
	scripts map[string]script // by release; any other one succeeds
	command context.Context   // of the last command, with which it ends; nil before the first
}

// A script is what a command does once it has replaced the node's release. It returns the exit status.
type script func(ctx context.Context, f *fleet, node string) int

// nodeOptions has a further option for some nodes, by name.
type nodeOptions map[string]exectest.NodeOption

func withFleet(t *testing.T, size int, test func(*testing.T, *fleet)) {
	t.Helper()
	withCustomFleet(t, size, nil, test)
}

// runOnFleet is withFleet in a parallel subtest.
func runOnFleet(t *testing.T, name string, size int, test func(*testing.T, *fleet)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		withFleet(t, size, test)
	})
}

func withCustomFleet(t *testing.T, size int, custom nodeOptions, test func(*testing.T, *fleet)) {
	t.Helper()
	f := &fleet{machines: make(map[string]*machine)}

	nodes := []exectest.Option{exectest.Node("server", exectest.ExecDisabled())}
	for i := range size {
		name := fmt.Sprint("n", i+1)
		f.names = append(f.names, name)
		f.machines[name] = &machine{release: "v0", scripts: make(map[string]script)}

		opts := []exectest.NodeOption{exectest.WithService(service, "live"), exectest.AckAfter(ackTime)}
		if custom[name] != nil {
			opts = append(opts, custom[name])
		}
		nodes = append(nodes, testutil.Node(name, f.install, opts...))
	}

	testutil.Bubble(t, nodes, func(t *testing.T, srv *exectest.Server) {
		defer f.background.Wait()
		f.Server = srv
		f.t = t
		test(t, f)
	})
}

// install is the Handler of all nodes.
func (f *fleet) install(ctx context.Context, job *exectest.Job) int {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	f.mu.Lock()
	m := f.machines[job.Node]
	if m.command != nil && m.command.Err() == nil {
		f.t.Errorf("%s starts to install %s while it is installing %s", job.Node, job.Command, m.release)
	}
	m.command = ctx
	m.release = job.Command
	run := m.scripts[job.Command]
	f.mu.Unlock()

	if run == nil {
		run = succeeds
	}
	return run(ctx, f, job.Node)
}

// on sets the script of a release on these nodes, or on all if there are none.
func (f *fleet) on(release string, run script, names ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if names == nil {
		names = f.names
	}
	for _, name := range names {
		f.machines[name].scripts[release] = run
	}
}

func (f *fleet) releaseOf(name string) string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.machines[name].release
}

// releases returns those of all nodes, as in "v1 v1 v0".
func (f *fleet) releases() string {
	var all []string
	for _, name := range f.names {
		all = append(all, f.releaseOf(name))
	}
	return strings.Join(all, " ")
}

func (f *fleet) checkReleases(want string) {
	f.t.Helper()
	if got := f.releases(); got != want {
		f.t.Errorf("the nodes have %s, want %s", got, want)
	}
}

// after calls do in the background, after a delay.
func (f *fleet) after(delay time.Duration, do func()) {
	f.background.Go(func() {
		time.Sleep(delay)
		do()
	})
}

// register replaces the services of a node by passing instances with these IDs.
func (f *fleet) register(name string, ids ...string) {
	var instances []exectest.NodeOption
	for _, id := range ids {
		instances = append(instances, exectest.WithServiceInstance(id, service, "live"))
	}
	f.SetServices(name, instances...)
}

// freeze keeps all events from a node that is alive in the catalog, like an agent that has just frozen.
func (f *fleet) freeze(name string) (thaw func()) {
	narrow := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		query := r.URL.Query()
		filter := regexp.MustCompile(query.Get("node"))
		reached := slices.DeleteFunc(slices.Clone(f.names), func(other string) bool {
			return other == name || !filter.MatchString(other)
		})
		query.Set("node", "^("+strings.Join(reached, "|")+")$")
		r.URL.RawQuery = query.Encode()
		next.ServeHTTP(w, r)
	}
	return f.Fault(exectest.Fault{Match: exectest.Path(http.MethodPut, "/v1/event/fire/"), Do: narrow})
}

// The scripts.

func succeeds(ctx context.Context, _ *fleet, _ string) int {
	sleep(ctx, installTime)
	return 0
}

func succeedsSlowly(ctx context.Context, _ *fleet, _ string) int {
	sleep(ctx, slowTime)
	return 0
}

// fails leaves the service healthy.
func fails(context.Context, *fleet, string) int { return 1 }

func hangs(ctx context.Context, _ *fleet, _ string) int {
	<-ctx.Done()
	return 1
}

func failsDrained(_ context.Context, f *fleet, node string) int {
	f.SetHealth(node, service, api.HealthMaint)
	return 1
}

func failsDeregistered(_ context.Context, f *fleet, node string) int {
	f.SetServices(node)
	return 1
}

// registers returns a script that succeeds, and leaves passing instances with these IDs.
func registers(ids ...string) script {
	return func(_ context.Context, f *fleet, node string) int {
		f.register(node, ids...)
		return 0
	}
}

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
