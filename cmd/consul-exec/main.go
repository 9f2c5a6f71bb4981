// Consul-exec is a drop-in for `consul exec` that knows which nodes should
// answer. It waits for each of them, and reports those that failed or stayed
// silent.
//
//	consul-exec uptime
//	consul-exec -service=web 'systemctl reload nginx'
//	consul-exec -format=group - <script.sh
//
// consul-exec -h lists the flags. To try it without Consul, add -demo: then the
// command runs on this machine.
//
// # Exit status
//
//	0  the command exited with 0 on every node
//	1  the job failed: wrong flags, no Consul, no permission, no matching node, interrupted
//	2  the command failed on a node
//	3  it failed on none, but a node is down or did not answer, or something else went wrong
//
// With -format=raw, it is the status of the command, as with ssh. It is 255 if there is
// none, or if output is missing though the status is 0.
//
// With -list, the status is 3 if some of the nodes can't answer. With -stop, it is 3 if the
// command may go on somewhere, and 1 if no call had used the ID. That is spent then.
//
// # Text
//
// In a pipe, standard output is that of `consul exec`, with three differences. The exit
// of a node comes after its last output. No character is cut in two. If nodes did not
// complete, the last line names them. On a terminal, output comes in whole lines. If a
// line has carriage returns, only the part after the last one is shown. Other control
// characters are made visible. Standard error has what `consul exec` does not report. If
// that is a terminal, it also says after ten quiet seconds on which nodes the command runs.
//
// If a node's name could be taken for other text or other nodes, it is printed with
// escapes: "x, db-1" as x\x2c\x20db-1. -failed-file leaves it out, and says so.
//
// The first Ctrl-C, SIGTERM or SIGHUP ends the run, removes it from Consul, and
// says on which nodes the command may still run. A second Ctrl-C or SIGTERM
// exits at once. Consul then removes the run by itself within two minutes.
//
// # Each node, once
//
// With -id, the call is an order, such as deploy-57. However often and from wherever you repeat
// it, each selected node runs the command once. So repeat it after a crash, or when a node that
// was down is back. After the time of -id-ttl, the ID has expired: calls with it run nothing, and fail.
// Before the next order goes to the same nodes, end this one with -stop.
//
// The formats text and group then print only what no other call has reported, and nodes that are
// down or silent come last. If there is nothing new, they print nothing, except on a terminal.
// The exit status is always that of the whole order. So if several machines have this line in
// their crontab, the job runs once each night, and one of them sends the mail:
//
//	0 3 * * * consul-exec -id=backup-$(date +\%F) -node=^db /opt/backup
//
// In a crontab, % needs the backslash. This loop repeats an order while that can bring more:
//
//	while consul-exec -id=deploy-57 -format=json /opt/deploy >deploy.json
//		tail -n1 deploy.json | jq -e .retryable
//	do sleep 60; done
//
// # JSON
//
// With -format=json, each line of standard output is an object: first the events
// of the run as they happen, then a summary. Fields that have nothing to say are
// left out. Times are RFC 3339, in UTC. These are the fields of an event:
//
//	type           targets, submit, ack, output, heartbeat, exit or lost
//	time           when this program learned of it
//	node           the name of the node
//	nodes          of targets: the names of the nodes that should answer
//	output         standard output, in pieces of any length, or with -lines in whole lines
//	output_base64  replaces output if the piece is not UTF-8
//	stderr         of exit: standard error, up to 64 KiB; if there is more, the middle is left out
//	stderr_base64  replaces stderr if that is not UTF-8
//	state          exited, lost, or no_response if the node did not run the command
//	exit_code      the status of the command
//	replayed       true if another call with the ID has reported how the command ended there
//	error          what went wrong
//
// And these are the fields of the summary:
//
//	type           summary
//	time           when the run ended
//	status         the exit status of this program
//	replayed       true if other calls with the ID have reported all of this
//	retryable      true if the same call with the ID may bring more later
//	error          all that went wrong, with ten nodes at most
//	seconds        how long the run took
//	nodes          an array of objects, sorted by node:
//	  node           the name of the node
//	  state          exited, running, killed, lost, no_response or skipped
//	  exit_code      the status of the command, if it exited
//	  timed_out      true if -command-timeout ended the command
//	  output         its output, up to 1 MiB; less once all nodes together have 256 MiB
//	  output_base64  replaces output if that is not UTF-8
//	  stderr         as in the event exit
//	  stderr_base64  replaces stderr if that is not UTF-8
//	  output_bytes   the length of all output that came
//	  truncated      true if output does not have all that the command printed
//	  output_sha256  a hash of all that came, if output has only a part of it
//	  acknowledged   when it took the job
//	  exited         when it exited or was given up
//	  replayed       as in the events
//	  error          what went wrong
//
// So this prints the output of all nodes that have succeeded:
//
//	consul-exec -format=json 'cat /etc/app.json' | jq -r 'select(.type == "summary").nodes[] | select(.error == null).output'
//
// The formats json and raw keep standard error apart. For that, nodes need Linux.
//
// With -list there is only the event targets, and the event lost for each node that can't
// answer. With -stop there is only an object with the outcome: see
// [consulexec.Result.MarshalJSON].
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime/debug"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/app"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/connect"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// gcPercent replaces Go's default of 100, with which garbage would double the memory that
// the output of a large fleet needs.
const gcPercent = 40

func main() {
	cfg, err := cmdline.Parse(os.Args[1:], os.Stdin)
	switch {
	case errors.Is(err, flag.ErrHelp):
		fmt.Print(cmdline.Help)
	case err != nil:
		fmt.Fprintf(os.Stderr, "%v\n\nconsul-exec -h lists the flags\n", err)
		os.Exit(app.ErrorStatus(cfg))
	case cfg.Version:
		build, _ := debug.ReadBuildInfo()
		fmt.Println("consul-exec", build.Main.Version)
	default:
		os.Exit(run(cfg))
	}
}

// run carries out a command line that needs a cluster, and returns the exit status.
func run(cfg *cmdline.Config) int {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}

	// A signal or a failed write to standard output ends the run.
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	s := screen.New(cancel)
	defer s.DisableProgress()
	cancelOnSignal(cancel, s)

	program := &app.App{Config: cfg, Screen: s, Stdin: os.Stdin}
	if cfg.Demo {
		s.Log("demo: the command runs on this machine, once for each of three embedded nodes")
		cluster := newDemoCluster()
		defer cluster.Close()

		program.Client = cluster.Client()
		return program.Run(ctx)
	}

	client, err := connect.NewClient(cfg.Consul)
	if err != nil {
		s.Log(err.Error())
		return app.ErrorStatus(cfg)
	}
	program.Client = client
	return program.Run(ctx)
}
