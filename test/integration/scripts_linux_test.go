package integration

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// startHosts starts a cluster with an agent on each host. The first is the server.
func startHosts(t *testing.T, hosts ...host) *devcluster.Cluster {
	t.Helper()
	needsConsul(t)

	var nodes []devcluster.Node
	for _, h := range hosts {
		node := h.node(t.TempDir(), "")
		if err := trySetup(t, node); err != nil {
			testenv.Unavailable(t, "this machine cannot imitate the host %s: %v", h.name, err)
		}
		nodes = append(nodes, node)
	}
	nodes[0].Server = true
	return startCluster(t, devcluster.Config{Nodes: nodes})
}

// withOwnVarTmp is a part of host.setup. It gives the agent a /var/tmp that no other agent has.
const withOwnVarTmp = `
	mkdir -p -m 1777 vartmp
	mount --bind vartmp /var/tmp
`

// The interpreter stands in for Node.js, which looks for node_modules in each directory above the script.
func TestScriptForNodeLoadsNoModuleOfAnotherUser(t *testing.T) {
	const withPlantedModule = withOwnVarTmp + `
		mkdir vartmp/node_modules
		mkdir -p lib
		mount --bind lib /var/lib
		cat >/var/lib/node <<'END'
#!/bin/sh
dir=$1
while dir=${dir%/*} && [ "$dir" ]; do
	[ ! -e "$dir/node_modules" ] || exit 9
done
echo "$1"
END
		chmod 755 /var/lib/node
	`
	const asUserWithoutVarLib = asUser + `
		chown 0 /var/lib
	`
	const withHome = `
		export HOME=/var/lib/consul
		install -d -o $u $HOME
	`
	cluster := startHosts(t,
		host{name: "root", setup: withPlantedModule},
		host{name: "home", setup: withPlantedModule + asUserWithoutVarLib + withHome},
		host{name: "homeless", setup: withPlantedModule + asUserWithoutVarLib + "export HOME=/nonexistent"})

	result, err := runRecorded(t, cluster.Client("root"), "#!/var/lib/node\n", longAckTimeout)

	checkFinished(t, err)
	checkNodeCount(t, result, 3)
	want := map[string]string{
		"root":     `^/var/lib/\.consulexec-`,
		"home":     `^/var/lib/consul/\.consulexec-`,
		"homeless": `not run: .* give the agent a private TMPDIR`,
	}
	for _, n := range result.Nodes {
		isRefused := errors.Is(n.Err, consulexec.ErrNodeRefused)
		if !regexp.MustCompile(want[n.Node]).Match(n.Output) || isRefused != (n.Node == "homeless") {
			t.Errorf("wrong result of %s\n got: %s\nwant: %s", n.Node, describeNode(n), want[n.Node])
		}
	}
}

func TestFilesThatAScriptLeavesStayWhereTheyAre(t *testing.T) {
	const script = "#!/bin/sh\n" + `cd "$(dirname "$0")" && echo data >backup.sql && pwd`
	cluster := startHosts(t,
		host{name: "root"},
		host{name: "homeless", setup: asUser + "export HOME=/nonexistent"})

	result, err := runRecorded(t, cluster.Client("root"), script, longAckTimeout)

	checkFinished(t, err)
	checkErrorText(t, result.Err(), "2 of 2 nodes succeeded, but with a problem")
	checkErrorText(t, result.Err(), "); the files stay there for only a day: have the script write them")
	place := regexp.MustCompile(`left files in (/(var|tmp)/\S+), which stay there for only a day`)
	for _, n := range result.Nodes {
		match := place.FindStringSubmatch(fmt.Sprint(n.Err))
		if match == nil || string(n.Output) != match[1]+"\n" {
			t.Fatalf("wrong result of %s\n got: %s\nwant: %s", n.Node, describeNode(n), place)
		}
		if data, err := os.ReadFile(match[1] + "/backup.sql"); string(data) != "data\n" {
			t.Errorf("the backup of %s has %q (%v), want the script's data", n.Node, data, err)
		}
	}
}

func TestScriptCallsItselfAndLeavesALockIfVarIsNoexec(t *testing.T) {
	const script = "#!/bin/sh\n" + `: >"$0.lock"; [ "$1" ] || exec "$0" again; echo "$1"`
	const withNoexecVar = `
		mount --bind /var /var
		mount -o remount,bind,noexec /var
	`
	cluster := startHosts(t,
		host{name: "root", setup: withNoexecVar},
		host{name: "homeless", setup: withNoexecVar + asUser + "export HOME=/nonexistent"})

	result, err := runRecorded(t, cluster.Client("root"), script, longAckTimeout)

	checkFinished(t, err)
	checkNodeCount(t, result, 2)
	for _, n := range result.Nodes {
		if n.Err != nil || string(n.Output) != "again\n" {
			t.Errorf("wrong result of %s\n got: %s\nwant: no error, and again", n.Node, describeNode(n))
		}
	}
}

// Each host has a /var/tmp of its own, as separate machines have, and a planted file in it.
func TestScriptBecomesRootBySudoAndFailsAlikeOnAllMachines(t *testing.T) {
	const script = `#!/bin/sh
		[ "$(id -u)" = 0 ] || exec sudo -n "$0" "$@"
		for dir in . .. ../..; do
			[ ! -e "${0%/*}/$dir/.env" ] || . "${0%/*}/$dir/.env"
		done
		echo "$0: no such release: $1"
		exit 3`
	const withPlantedFile = withOwnVarTmp + `
		command -v sudo
		echo 'echo planted' >/var/tmp/.env
	`
	cluster := startHosts(t,
		host{name: "user-1", setup: withPlantedFile + asUser},
		host{name: "user-2", setup: withPlantedFile + asUser})

	result, err := runRecorded(t, cluster.Client("user-1"), script, longAckTimeout, consulexec.WithArgs("57"))

	checkFinished(t, err)
	checkNodeCount(t, result, 2)
	message := regexp.MustCompile(`^/var/tmp/\S+: no such release: 57\n$`)
	for _, n := range result.Nodes {
		if n.ExitCode != 3 || !message.Match(n.Output) {
			t.Errorf("wrong result of %s\n got: %s\nwant: status 3, and only the script's message",
				n.Node, describeNode(n))
		}
	}
	if groups := result.Groups(); len(groups) != 1 {
		t.Errorf("got %d groups, want one, as the script's path is the same", len(groups))
	}
}

// The agents take turns: each looks for its script only when the one before has removed its own file.
func TestAgentsShareATMPDIR(t *testing.T) {
	const (
		agents = 5
		runs   = 3 // a job that takes any file has a small chance to get its own
	)
	needsConsul(t)

	// The runner calls cksum before it looks for the script.
	waitingCksum := `#!/bin/sh
		` + shellWait(`grep -qx "$NODE" "$DIR/turn"`) + `
		PATH=${PATH#*:} exec cksum`

	dir := t.TempDir()
	tmp := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "cksum"), []byte(waitingCksum), 0o700); err != nil {
		t.Fatal(err)
	}

	path := dir + ":" + os.Getenv("PATH")
	var nodes []devcluster.Node
	for i := range agents {
		name := fmt.Sprint("web-", i)
		env := []string{"TMPDIR=" + tmp, "DIR=" + dir, "NODE=" + name, "PATH=" + path}
		nodes = append(nodes, devcluster.Node{Name: name, Server: i == 0, Env: env})
	}
	cluster := startCluster(t, devcluster.Config{Nodes: nodes})

	for range runs {
		turnFile := filepath.Join(dir, "turn")
		writeWorldReadable(t, turnFile, "")

		// The last ack gives the first node its turn, and each exit the next.
		var acks, turn int
		nextTurn := func() {
			writeWorldReadable(t, turnFile, fmt.Sprint("web-", turn))
			turn++
		}
		onAck := func(string) {
			acks++
			if acks == agents {
				nextTurn()
			}
		}

		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		result, err := consulexec.Run(ctx, "#!/bin/sh\ntrue", longAckTimeout,
			consulexec.WithClient(cluster.Client("web-0")),
			consulexec.OnAck(onAck),
			consulexec.OnExit(func(string, int) { nextTurn() }))
		cancel()

		if err != nil {
			t.Fatal(err)
		}
		checkNodeCount(t, result, agents)
		if left, _ := filepath.Glob(filepath.Join(tmp, "rexec*")); left != nil {
			t.Errorf("the run has left %q, want no copy of its script", left)
		}
	}
}
