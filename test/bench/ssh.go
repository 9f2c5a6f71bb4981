package main

// This file runs a workload over OpenSSH, for comparison.

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// sshScript runs the command $1 on the other arguments in parallel, as pssh would. Each connection
// is new. Its failure shows as missing output.
const sshScript = `
command=$1
shift
for node; do
	ssh -n -F ssh_config "$node" "$command" >"$node.stdout" &
done
wait
`

// sshConfig takes the paths of sshd and of the directory with the keys. Each connection starts its
// own sshd on a pipe, so no port is open.
const sshConfig = `
ProxyCommand "%[1]s" -i -f "%[2]s/sshd_config"
IdentityFile "%[2]s/key"
IdentitiesOnly yes
BatchMode yes
StrictHostKeyChecking no
UserKnownHostsFile /dev/null
LogLevel ERROR
`

// sshdConfig takes the path of the directory with the keys. Setting HOME keeps the user's startup
// files out of the measurement.
const sshdConfig = `
HostKey "%[1]s/key"
AuthorizedKeysFile "%[1]s/key.pub"
StrictModes no
SetEnv "HOME=%[1]s"
`

// sshCommand returns a client that runs command on nodes, which are all this machine. The client
// must run in dir, where it saves the output as -output-dir would.
func sshCommand(ctx context.Context, dir, command string, nodes []string) (*exec.Cmd, error) {
	sshd, err := exec.LookPath("sshd")
	if err != nil {
		return nil, err
	}

	keygen := exec.CommandContext(ctx, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "key")
	keygen.Dir = dir
	if output, err := keygen.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("create a key: %w: %s", err, output)
	}

	configs := map[string]string{
		"ssh_config":  fmt.Sprintf(sshConfig, sshd, dir),
		"sshd_config": fmt.Sprintf(sshdConfig, dir),
	}
	for name, config := range configs {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(config), 0o600); err != nil {
			return nil, err
		}
	}

	// The script ignores failures, so have sshd say now what it lacks.
	check := exec.CommandContext(ctx, sshd, "-t", "-f", filepath.Join(dir, "sshd_config"))
	if output, err := check.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("check sshd: %w: %s", err, output)
	}

	args := append([]string{"-c", sshScript, "sh", command}, nodes...)
	return exec.CommandContext(ctx, "sh", args...), nil
}
