package integration

import (
	"regexp"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// Each host has a /dev/shm of its own, as separate machines have, and a planted file in it.
func TestScriptBecomesRootBySudoAndFailsAlikeOnAllMachines(t *testing.T) {
	const script = `#!/bin/sh
		[ "$(id -u)" = 0 ] || exec sudo -n "$0" "$@"
		for dir in . .. ../..; do
			[ ! -e "${0%/*}/$dir/.env" ] || . "${0%/*}/$dir/.env"
		done
		echo "$0: no such release: $1"
		exit 3`
	const withPlantedFile = `
		command -v sudo
		mount -t tmpfs tmpfs /dev/shm
		echo 'echo planted' >/dev/shm/.env
	`
	needsConsul(t)

	var nodes []devcluster.Node
	for _, h := range []host{
		{name: "root", setup: withPlantedFile},
		{name: "user", setup: withPlantedFile + asUser},
	} {
		node := h.node(t.TempDir(), "")
		if err := trySetup(t, node); err != nil {
			testenv.Unavailable(t, "this machine cannot imitate the host %s: %v", h.name, err)
		}
		nodes = append(nodes, node)
	}
	nodes[0].Server = true
	cluster := startCluster(t, devcluster.Config{Nodes: nodes})

	result, err := runRecorded(t, cluster.Client("root"), script, longAckTimeout, consulexec.WithArgs("57"))

	checkFinished(t, err)
	checkNodeCount(t, result, len(nodes))
	message := regexp.MustCompile(`^/dev/shm/\S+: no such release: 57\n$`)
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
