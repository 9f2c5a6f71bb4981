//go:build long

package traffic

import (
	"context"
	"fmt"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// A trial is one case of the test: CI jobs on a cluster under load.
type trial struct {
	t       *testing.T
	cluster *cluster
	load    *load
	script  string // the commands that write deploy.sh

	holdAfterCanary atomic.Bool    // makes each restart but the first wait
	held            atomic.Int32   // counts the restarts that had to wait
	starting        sync.WaitGroup // services that are about to open their port

	mu       sync.Mutex
	restarts []restart
}

// A restart is the moment at which a node's script has stopped the service.
type restart struct {
	node *webNode
	at   time.Time
}

func startTrial(t *testing.T, c *cluster) *trial {
	tr := &trial{t: t, cluster: c, script: scriptBlock(t)}
	for _, n := range c.nodes {
		mustWait(t, "HAProxy uses "+n.name, func() bool { return c.balancer.uses(n) })
	}
	tr.load = startLoad(t, c.balancer.port)

	hooks := httptest.NewServer(tr)
	t.Cleanup(func() {
		hooks.Close()
		tr.starting.Wait()
	})
	for _, n := range c.nodes {
		write(t, n.dir, "hook", fmt.Sprintf("#!/bin/sh\nexec curl -fsS \"%s/$1?%s\"\n", hooks.URL, n.name))
	}
	return tr
}

// A job is a running CI job.
type job struct {
	t         *testing.T
	shell     *exec.Cmd
	terminate context.CancelFunc

	mu     sync.Mutex
	output strings.Builder
}

func (j *job) Write(p []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.output.Write(p)
}

func (j *job) outputSoFar() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.output.String()
}

// startJob starts a new pipeline, which deploys release.
func (tr *trial) startJob(release string) *job {
	t := tr.t
	c := tr.cluster

	for _, n := range c.nodes {
		must(t, os.Mkdir(filepath.Join(n.dir, "releases", release), 0o700))
	}
	c.run(t, c.token, tr.script)
	write(t, c.dir, "step.sh", ciStep(t))

	c.pipeline++
	script := replace(t, guideBlock(t, "NEW=v2 sh step.sh"),
		"RUN=1", fmt.Sprint("RUN=", c.pipeline),
		"NEW=v2", "NEW="+release)

	ctx, terminate := context.WithCancel(t.Context())
	j := &job{t: t, shell: c.shell(ctx, t, c.token, script), terminate: terminate}
	j.shell.Stdout = j
	j.shell.Stderr = j
	must(t, j.shell.Start())

	t.Cleanup(func() {
		j.cancel()
		if t.Failed() {
			t.Logf("the job for %s:\n%s", release, j.outputSoFar())
		}
	})
	return j
}

func (j *job) wait(wantStatus int) {
	j.t.Helper()

	err := j.shell.Wait()
	if j.shell.ProcessState.ExitCode() != wantStatus {
		j.t.Fatalf("the job has ended with the error %v, want status %d", err, wantStatus)
	}
}

// cancel terminates the job's processes, if it still has any, and waits for their end.
func (j *job) cancel() {
	j.terminate()
	_ = j.shell.Wait()
}

// checkRelease checks that every node serves a release through HAProxy, and that it is stored as good.
func (tr *trial) checkRelease(want string) {
	t := tr.t
	t.Helper()

	now := time.Now()
	for _, n := range tr.cluster.nodes {
		mustWait(t, n.name+" answers", func() bool { return tr.load.firstAnswer(n.name, now) != nil })
		if served := tr.load.firstAnswer(n.name, now).release; served != want || n.installed() != want {
			t.Errorf("%s serves %q and has %q installed, want %q", n.name, served, n.installed(), want)
		}
	}
	if got := tr.cluster.lastGoodRelease(t); got != want {
		t.Errorf("the last good release is %q, want %q", got, want)
	}
}

func (tr *trial) checkRestarts(want int) {
	tr.t.Helper()

	if got := len(tr.restartsSoFar()); got != want {
		tr.t.Fatalf("got %d restarts, want %d", got, want)
	}
}

func (tr *trial) restartsSoFar() []restart {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return slices.Clone(tr.restarts)
}
