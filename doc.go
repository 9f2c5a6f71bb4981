// Package consulexec runs a command on the nodes of a Consul cluster. It reports
// what happens to the command on each node, as it happens. The nodes need only their
// Consul agent.
//
//	_, err := consulexec.Run(ctx, "uptime",
//		consulexec.WithService("web"),
//		consulexec.OnLine(func(node, line string) { fmt.Println(node, line) }),
//	)
//	if err != nil {
//		return err // consulexec: 1 of 40 nodes failed: web-3: exit status 1
//	}
//
// # What a cluster must allow
//
// By default, Consul's agents ignore commands. Set disable_remote_exec = false in
// the configuration of each agent that may run them. If the cluster uses ACLs,
// tokens need these permissions:
//
//   - The run's token needs session:write on the node of the agent that it talks
//     to, key:write on the prefix "_rexec/", event:write on "_rexec" and node:read
//     on all nodes. [WithService], [WithServiceIDRegexp], [WithDatacenter] and
//     [WithoutServers] also need service:read.
//   - The token of each agent needs key:write on the prefix "_rexec/".
//
// The run's token can then run any command as the agents' user.
//
// # Options by subject
//
//   - Which nodes: [WithNodes], [WithService], [WithFilter],
//     [WithNodeRegexp], [WithServiceIDRegexp], [WithTagRegexp], [WithMaxNodes],
//     [WithMinNodes], [WithoutServers], [WithoutDown], [WithDatacenter],
//     [WithoutDiscovery].
//     [Exec.Targets] lists the nodes and runs nothing.
//   - The command: [WithArgs], [WithEnv], [WithStdin], [WithShell],
//     [WithCommandTimeout], [WithKillOnCancel], [WithMaxOutput], [WithStderr],
//     [WithoutOutput], [WithReason].
//   - Step by step: [WithBatches], [WithGate], [WithConcurrency],
//     [WithMaxFailures].
//   - Accidents: [WithRecovery], [WithID], [WithAckTimeout], [WithHeartbeat]. [Stop]
//     ends an order with an ID.
//   - Consul: [WithClient], [WithToken], [WithPrefix], [WithLogger].
//   - What happens: [OnSubmit], [OnAck], [OnOutput], [OnLine], [OnExit], [OnLost],
//     [OnDone], [OnError]. They are called one at a time, and have to return. They may
//     keep and change what they get. [Exec.Events] is a loop instead.
//
// # Errors
//
// A run ends when each node has exited, is lost, is down or did not respond in time. If the
// error is nil, the command exited with status 0 on every node. Otherwise the error
// says what ended the run and which nodes failed. [Result.Nodes] has the outcome of
// each.
//
// If [errors.Is] finds one of these errors, this call has started the command on no
// node and never will, so you can safely repeat it, with a new [Exec]:
//
//   - [ErrNoTargets]: no node matches and is alive.
//   - [ErrUnavailable]: Consul could not be reached or did not answer.
//   - [ErrPermissionDenied]: the token lacks a permission.
//   - [ErrIDConflict]: the ID of [WithID] belongs to another command.
//
// After any other error, nodes may have run the command if [Result.Submitted] is
// true. If the context ends, the run ends with the context's error. Commands that
// have started go on, unless you use [WithKillOnCancel].
//
// # The runner
//
// An agent can only start a command and report on it. For everything else, the run
// sends a small shell program along: the runner. It is needed for
//
//   - a script, which is a command that begins with "#!";
//   - [WithEnv], [WithStdin], [WithMaxOutput], [WithStderr], [WithCommandTimeout],
//     [WithKillOnCancel], [WithReason], [WithRecovery] and [WithID];
//   - a command that is over 128 KB including its arguments, or is not valid UTF-8.
//
// The runner needs Linux, and dash, bash or busybox as /bin/sh. It changes a few
// things:
//
//   - The command runs at most once on each node, even if the agent gets the job
//     twice.
//   - If signal n ends the command, its status is 128+n.
//   - Status 126 can mean that the runner could not start the command. The output
//     then says why.
//   - Files named .consulexec-… stay in /dev/shm and in the agent's TMPDIR for
//     about a minute, or longer with WithRecovery and WithID.
package consulexec
