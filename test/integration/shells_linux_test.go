package integration

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// hostileArguments try to create the file $INJECTED, each in another way.
var hostileArguments = []string{
	`bob; touch $INJECTED $(touch $INJECTED) (touch $INJECTED)`,
	`ü\'; touch $INJECTED; #`,
	`'''"; touch $INJECTED; #`,
	"'''`touch $INJECTED`",
	"a\ntouch $INJECTED\n",
	`--command=touch $INJECTED`,
	`!! {a,b} ~ * \`,
}

func TestArgumentsAreDataWhateverTheAgentsShell(t *testing.T) {
	needsConsul(t)

	injected := filepath.Join(t.TempDir(), "injected")
	var nodes []devcluster.Node
	for name, path := range agentShells(t) {
		env := []string{"SHELL=" + path, "INJECTED=" + injected, "HOME=" + t.TempDir()}
		nodes = append(nodes, devcluster.Node{Name: name, Server: name == "bash", Env: env})
	}
	client := startCluster(t, devcluster.Config{Nodes: nodes}).Client("bash")

	checkAllPrint := func(t *testing.T, want, command string, extra ...consulexec.Option) {
		t.Helper()
		result, _ := runRecorded(t, client, command, extra...)

		checkNodeCount(t, result, len(nodes))
		for _, n := range result.Nodes {
			if n.Err != nil || string(n.Output) != want {
				t.Errorf("wrong result of %s\n got: %s\nwant: the output %q", n.Node, describeNode(n), want)
			}
		}
		if err := os.Remove(injected); err == nil {
			t.Errorf("a node has executed a part of %q", want)
		}
	}

	t.Run("no arguments", func(t *testing.T) {
		checkAllPrint(t, "hello\n", "echo hello")
	})

	t.Run("plain command", func(t *testing.T) {
		// One at a time, because a syntax error in one would keep a shell from executing the others.
		for _, arg := range hostileArguments {
			checkAllPrint(t, "hello, "+arg+"\n", `printf 'hello, %s\n' "$1"`, consulexec.WithArgs(arg))
			checkAllPrint(t, "hello, "+arg, "printf", consulexec.WithArgs("hello, %s", arg))
		}
	})

	withRunner := map[string]consulexec.Option{
		"command under the runner": consulexec.WithCommandTimeout(time.Hour),
		"script without #!":        consulexec.WithScript(),
	}
	for name, option := range withRunner {
		t.Run(name, func(t *testing.T) {
			want := strings.Join(hostileArguments, "|") + "|"
			checkAllPrint(t, want, `printf '%s|' "$@"`, consulexec.WithArgs(hostileArguments...), option)

			withFormat := append([]string{"%s|"}, hostileArguments...)
			checkAllPrint(t, want, "printf", consulexec.WithArgs(withFormat...), option)
		})
	}
}

// An agent on Windows behaves like this one.
func TestNodeWithoutAShellSaysSo(t *testing.T) {
	testenv.RequireLong(t)
	needsConsul(t)
	if os.Getuid() != 0 {
		testenv.Unavailable(t, "only root can hide /bin/sh")
	}

	node := host{name: "no-shell", setup: "mount --bind /dev/null /bin/sh"}.node("", "")
	node.Server = true
	if err := trySetup(t, node); err != nil {
		testenv.Unavailable(t, "hide /bin/sh: %v", err)
	}
	client := startCluster(t, devcluster.Config{Nodes: []devcluster.Node{node}}).Client(node.Name)

	checkSaysSo := func(name string, extra ...consulexec.Option) {
		all := append(options{consulexec.WithClient(client), longAckTimeout}, extra...)
		result, err := consulexec.Run(t.Context(), "#!/bin/sh\ntrue", all...)

		checkNodeCount(t, result, 1)
		isLost := result.Nodes[0].State == consulexec.StateLost
		if !isLost || !strings.Contains(err.Error(), "it may be a Windows node") {
			t.Errorf("%s: got the error %v, want a lost node that has no /bin/sh", name, err)
		}
	}
	withID := options{consulexec.WithID("a", time.Hour), consulexec.WithRecovery(15 * time.Second)}

	checkSaysSo("without an ID")
	checkSaysSo("with an ID", withID...)
	checkSaysSo("repeated", withID...)
}

// agentShells returns the paths of real shells, by names that suit a node.
func agentShells(t *testing.T) map[string]string {
	shells := make(map[string]string)
	for _, name := range []string{"bash", "fish", "ksh", "mksh", "tcsh", "zsh"} {
		path, err := exec.LookPath(name)
		if err != nil {
			testenv.Unavailable(t, "this test needs the shell %s: %v", name, err)
		}
		shells[name] = path
	}

	shells["renamed-fish"] = filepath.Join(t.TempDir(), "friendly")
	if err := os.Symlink(shells["fish"], shells["renamed-fish"]); err != nil {
		t.Fatal(err)
	}
	return shells
}
