//go:build unix

package main

import (
	"context"
	"net"
	"net/http"
	"os"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/completion"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// requireToken makes the cluster refuse every other token.
func requireToken(cluster *exectest.Server, token string) (remove func()) {
	return cluster.Fault(exectest.Fault{
		Match: func(r *http.Request) bool { return r.Header.Get("X-Consul-Token") != token },
		Do:    exectest.Respond(http.StatusForbidden, "ACL not found"),
	})
}

func TestTokenIsRotatedDuringARunAndFollow(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()

	mayExit, letExit := context.WithCancel(t.Context())
	defer letExit()
	cluster := exectest.NewServer(exectest.Node("a", exectest.Run(func(context.Context, *exectest.Job) int {
		<-mayExit.Done()
		return 0
	})))
	t.Cleanup(cluster.Close)

	path := fixture.TempFile(t, "first")
	removeFault := requireToken(cluster, "first")
	rotate := func(token string) {
		removeFault()
		if err := os.WriteFile(path, []byte(token), 0o600); err != nil {
			t.Fatal(err)
		}
		removeFault = requireToken(cluster, token)
	}

	run := newCommand(t, cluster.URL, "-token-file="+path, "-id=x", "-batches=1", "-min-healthy-time=1s", "x")
	_, runLog := start(t, run)
	runLog.waitFor(t, "batch 1")
	follow := newCommand(t, cluster.URL, "-follow=x")
	follow.Env = append(follow.Env, "CONSUL_HTTP_TOKEN_FILE="+path)
	changes, followLog := start(t, follow)

	changes.waitFor(t, "running")
	rotate("during-the-command")
	cluster.SetHealth("a", "", "critical")
	letExit()

	changes.waitFor(t, "health")
	rotate("during-the-wait")
	cluster.SetHealth("a", "", "passing")

	if err := run.Wait(); err != nil {
		t.Errorf("the run: %v\n%s", err, runLog)
	}
	if err := follow.Wait(); err != nil {
		t.Errorf("-follow: %v\n%s", err, followLog)
	}
}

// A second read would block, because the pipe gets no second writer.
func TestTokenPipeIsReadOnce(t *testing.T) {
	t.Parallel()

	cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))
	requireToken(cluster, "piped")
	cmd := newCommand(t, cluster.URL, "-token-file=pipe", "-list")
	cmd.Dir = t.TempDir()
	wrapInShell(cmd, `mkfifo pipe; echo piped >pipe & exec "$0" "$@"`)

	checkOutcome(t, cmd, outcome{stdout: "a\n"})
}

func TestTokenInUTF16ServesARunAndCompletion(t *testing.T) {
	t.Parallel()

	cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))
	requireToken(cluster, "mine")
	flag := "-token-file=" + fixture.TempFile(t, fixture.InUTF16("mine\n"))

	checkOutcome(t, newCommand(t, cluster.URL, flag, "x"), outcome{stdout: fixture.AnyText})

	complete := newCommand(t, cluster.URL, completion.Flag, "consul-exec "+flag+" -nodes=")
	checkOutcome(t, complete, outcome{stdout: "words\n-nodes=\n-nodes=a\n"})
}

func TestEmptyTokenFileDoesNotFallBackOnTheEnvironment(t *testing.T) {
	t.Parallel()

	cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))
	for _, path := range []string{fixture.TempFile(t, ""), "/dev/stdin"} {
		cmd := newCommand(t, cluster.URL, "-token-file="+path, "x")
		cmd.Env = append(cmd.Env, "CONSUL_HTTP_TOKEN=other")
		wrapInShell(cmd, `false | "$0" "$@"`)
		checkOutcome(t, cmd, outcome{status: 1, stderr: "…the token file " + path + " is empty…\n"})
	}
	if requests := cluster.Requests(); len(requests) > 0 {
		t.Errorf("sent %d requests, want none", len(requests))
	}
}

func TestTokenOnStandardInputIsNotIgnoredInput(t *testing.T) {
	t.Parallel()

	cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))
	requireToken(cluster, "mine")
	path := fixture.TempFile(t, fixture.InUTF16("mine\n"))

	for _, script := range []string{`exec "$0" "$@" <` + path, `cat ` + path + ` | "$0" "$@"`} {
		cmd := newCommand(t, cluster.URL, "-token-file=/dev/stdin", "x")
		wrapInShell(cmd, script)
		checkOutcome(t, cmd, outcome{stdout: fixture.AnyText})
	}
}

func TestTokenFileWorksOverASocket(t *testing.T) {
	cluster := fixture.NewCluster(t, fixture.AnsweringNode("a", "", 0))
	requireToken(cluster, "mine")

	t.Chdir(t.TempDir()) // the absolute path may be too long for a socket
	listener, err := net.Listen("unix", "socket")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	go http.Serve(listener, cluster)

	cmd := newCommand(t, "unix://socket", "-token-file="+fixture.TempFile(t, "mine"), "-list")
	checkOutcome(t, cmd, outcome{stdout: "a\n"})
}
