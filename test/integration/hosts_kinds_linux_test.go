package integration

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
)

// A host is a kind of machine, which this one imitates by the way it starts an agent.
type host struct {
	name string // also that of its node

	// setup is shell text that runs under "set -e" before each start of the agent, in the
	// agent's directory. If the test runs as root, it has a mount namespace of its own. It
	// may change two variables: $agent is the agent's program, and $become is a prefix for
	// the agent's command line. If it fails, this machine can't imitate the host.
	setup string

	// runAs is a prefix with which commands start a program as another user, such as
	// "sudo -n".
	runAs string

	// fault is shell text that each command runs before it prints anything.
	fault string

	// allowedErrors has the jobs that may fail on this host, each with a regular expression
	// for the node's error.
	allowedErrors map[jobKind]string
}

// outputIsMissing is the allowed error on a host that can't keep a command's output.
const outputIsMissing = "output is missing"

// hosts are the most important kinds. hosts_kinds_long_linux_test.go adds the others.
var hosts = []host{
	{name: "gnu"},
	{name: "busybox", setup: withBusybox},
	{name: "user", setup: asUser, runAs: "sudo -n"},
	{
		name:  "shm-emptied",
		setup: withOwnShm,
		// rm fails if the runner creates a file meanwhile.
		fault: `until rm -rf /dev/shm/.[!.]*; do :; done 2>/dev/null`,
	},
}

// Parts of host.setup, which can be concatenated.
const (
	// withBusybox puts the utilities of busybox first in PATH, and makes its shell /bin/sh.
	withBusybox = `
		mkdir -p bin
		busybox --install -s bin
		mount --bind /bin/busybox /bin/sh
		PATH=$PWD/bin:$PATH
	`

	withBashAsSh = `
		mount --bind /bin/bash /bin/sh
	`

	// withOwnShm gives the agent a /dev/shm that no other agent has.
	withOwnShm = `
		mkdir -p shm
		mount --bind shm /dev/shm
	`

	// asUser starts the agent as HashiCorp's packages do: as the user consul, without privileges
	// or a login shell. Earlier text may set $u, the user's ID, and $sudoers, the content of
	// /etc/sudoers. By default the user may use sudo for everything, so its ID must not be that of
	// an account of this machine, such as nobody, whose processes could change the agent's scripts.
	asUser = `
		u=${u:-64999}
		(echo "consul:*:$u:$u::/:/bin/false"; cat /etc/passwd) >passwd
		mount --bind passwd /etc/passwd
		(echo "consul:*:$u:"; cat /etc/group) >group
		mount --bind group /etc/group

		chown -R $u .
		chgrp ` + agentsGroup + ` ..
		chmod 710 ..
		chmod 711 .
		unset SHELL

		echo "${sudoers:-ALL ALL=(ALL) NOPASSWD: ALL}" >sudoers
		chown 0 sudoers
		chmod 440 sudoers
		mount --bind sudoers /etc/sudoers

		become="setpriv --reuid=$u --regid=` + agentsGroup + ` --clear-groups"
	` + withReachableAgent

	// withReachableAgent is for a user who may be unable to reach the agent's program where it is.
	withReachableAgent = `
		: >consul
		mount --bind "$agent" consul
		agent=$PWD/consul
	`
)

// launcherFormat is a shell program that runs a host's setup, the format's argument, and
// then replaces itself with the agent. The program's arguments are the agent's command line.
const launcherFormat = `
	set -e
	agent=$1
	become=
	shift
	%s
	exec $become "$agent" "$@"
`

// node returns a node whose agent runs on the host. Its commands find dir in $DIR, the
// host's name in $HOST, and sleepMarker in $SLEEP_MARKER.
func (h host) node(dir, sleepMarker string) devcluster.Node {
	launcher := []string{"sh", "-c", fmt.Sprintf(launcherFormat, h.setup), "sh"}

	// A host without a setup also works where root may not create a namespace, as in Docker.
	if h.setup != "" && os.Getuid() == 0 {
		launcher = append([]string{"unshare", "-m"}, launcher...)
	}

	return devcluster.Node{
		Name:  h.name,
		Start: launcher,
		Env: []string{
			"DIR=" + dir,
			"HOST=" + h.name,
			"SLEEP_MARKER=" + sleepMarker,
			"RUN_AS=" + h.runAs,
			"FAULT=" + h.fault,
		},
	}
}

// trySetup runs the setup of a host's node, with /bin/true in place of the agent. An error
// means that this machine can't imitate the host.
func trySetup(t *testing.T, node devcluster.Node) error {
	dir := filepath.Join(t.TempDir(), "node")
	tmp := filepath.Join(dir, "tmp")
	if err := os.MkdirAll(tmp, 0o700); err != nil {
		return err
	}

	args := slices.Concat(node.Start, []string{"/bin/true"})
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
	cmd.Dir = dir
	cmd.Env = slices.Concat(os.Environ(), node.Env, []string{"TMPDIR=" + tmp})
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, bytes.TrimSpace(output))
	}
	return nil
}

// agentsGroup is the group of the agents that asUser starts. It keeps the machine's real users out of the
// directories that an interrupted test leaves. Neither useradd nor systemd assigns IDs from its range.
const agentsGroup = "60999"

// sharedDir returns a temporary directory to which the users of all agents may write. It also opens
// the parent to them, which all temporary directories of the test share.
func sharedDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	parent := filepath.Dir(dir)

	// Only root may do this, and only root runs agents as another user.
	if err := exec.Command("chgrp", agentsGroup, parent).Run(); err != nil {
		return dir
	}
	if err := errors.Join(os.Chmod(parent, 0o750), os.Chmod(dir, 0o777)); err != nil {
		t.Fatal(err)
	}
	return dir
}
