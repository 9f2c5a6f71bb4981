package consulexec_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// reconcile runs a command once on every node of a service, including nodes that join later.
//
// Do not add WithBatches or WithMaxFailures. Both set a limit on failures, and once the run reached
// that limit, no new node would receive the command.
//
// Each call reads the ID's record, which lists every node that the run has ever selected. If that
// could grow to tens of thousands of nodes, switch to a new ID each month, with a shorter TTL. Every
// node runs the command again under each new ID, so the command must then be safe to repeat.
func reconcile(ctx context.Context, client *api.Client, alert func(consulexec.NodeResult)) error {
	const tenYears = 10 * 365 * 24 * time.Hour
	alerted := make(map[string]consulexec.State)

	for {
		result, err := consulexec.Run(ctx, "/opt/web/enroll",
			consulexec.WithClient(client),
			consulexec.WithID("enroll-v1", tenYears),
			consulexec.WithService("web"),
			consulexec.WithoutDown(),                     // a later call reaches nodes that come back
			consulexec.WithoutReplay(),                   // do not ask finished nodes for their output
			consulexec.WithCommandTimeout(5*time.Minute), // new nodes must wait until this call ends
			consulexec.WithMaxOutput(64<<10),             // nodes keep the output for the whole TTL
		)

		switch {
		case errors.Is(err, consulexec.ErrStopped),
			errors.Is(err, consulexec.ErrIDConflict),
			errors.Is(err, consulexec.ErrIDExpired):
			return err
		case !result.Done:
			log.Print(err) // for example, an outage, a missing permission or an unknown service
		default:
			for _, node := range result.Nodes {
				if node.Err != nil && alerted[node.Node] != node.State {
					alerted[node.Node] = node.State
					alert(node)
				}
			}
		}

		select {
		case <-time.After(time.Minute):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// To run a command once on every node, including nodes that join later, keep repeating the call.
func ExampleWithID_reconcile() {
	web := exectest.WithService("web")
	cluster := exectest.NewServer(
		exectest.Node("web-1", web, exectest.Run(exectest.Answer("enrolled\n", 0))),
		exectest.Node("web-2", web, exectest.Run(exectest.Answer("no licence\n", 1))),
	)
	defer cluster.Close()

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	err := reconcile(ctx, cluster.Client(), func(node consulexec.NodeResult) {
		fmt.Println("alert:", node.Node, node.State)
		cancel() // a real service would keep running
	})
	fmt.Println(err)

	// Output:
	// alert: web-2 failed
	// context canceled
}
