// Package cost measures and limits what large rollouts cost, on exectest. See "Large rollouts" in
// docs/internals/measurements.md.
package cost

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

func TestMain(m *testing.M) {
	os.Exit(testutil.Main(m))
}

const (
	service     = "web"
	commandTime = 2 * time.Second
	waitTime    = 10 * time.Second
)

// fleet returns so many nodes with the service.
func fleet(numNodes int) []exectest.Option {
	var nodes []exectest.Option
	for i := range numNodes {
		nodes = append(nodes, exectest.Node(nodeName(i), exectest.Run(deploy), exectest.WithService(service)))
	}
	return nodes
}

// addChecks gives the service a passing check on each node of a fleet.
func addChecks(srv *exectest.Server, numNodes int) {
	for i := range numNodes {
		srv.SetHealth(nodeName(i), service, api.HealthPassing)
	}
}

func nodeName(i int) string {
	return fmt.Sprintf("web-%05d", i+1)
}

func deploy(_ context.Context, j *exectest.Job) int {
	time.Sleep(commandTime)
	fmt.Fprintln(j.Output, "deployed")
	return 0
}
