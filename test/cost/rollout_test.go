// The race detector makes these rollouts eight times as slow, and they receive the same bytes.

//go:build !race

package cost

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// printCosts makes the test a measurement. That is no Benchmark, because testing/synctest needs a test.
var printCosts = flag.Bool("costs", false, "print the table for docs/internals/measurements.md")

var (
	inTwenties    = consulexec.WithBatches("20")
	inPercentages = consulexec.WithBatches("1", "10%", "50%")
	withID        = consulexec.WithID("deploy-57", 24*time.Hour)
	withGate      = consulexec.WithGate(approve)
	withHealth    = consulexec.WithMinHealthyTime(waitTime) // which implies a floor, and with an ID a group
)

func approve(context.Context, []string, *consulexec.Result) error {
	return nil
}

// A rollout is one call on all nodes of a service. They succeed and stay healthy.
type rollout struct {
	name    string
	options []consulexec.Option

	isSuccessor bool // the deploy group has an earlier run on all nodes, whose cost does not count

	maxMegabytes float64 // that the caller may receive for 1,000 nodes; 0 is no limit
	isLinear     bool    // the bytes must grow about as the number of nodes does
}

var rollouts = []rollout{
	{
		name:    "batches of 20",
		options: []consulexec.Option{inTwenties},
	},
	{
		name:         "batches of 20, ID",
		options:      []consulexec.Option{inTwenties, withID},
		maxMegabytes: 6,
		isLinear:     true,
	},
	{
		name:    "batches of 20, ID, gate",
		options: []consulexec.Option{inTwenties, withID, withGate},
	},
	{
		name:         "batches of 20, ID, health",
		options:      []consulexec.Option{inTwenties, withID, withHealth},
		maxMegabytes: 100,
	},
	{
		name:     "batches of `1,10%,50%`, ID, health",
		options:  []consulexec.Option{inPercentages, withID, withHealth},
		isLinear: true,
	},
	{
		name:         "the same after an earlier deploy",
		options:      []consulexec.Option{inPercentages, withID, withHealth},
		isSuccessor:  true,
		maxMegabytes: 16,
		isLinear:     true,
	},
}

func TestRolloutsReceiveFewBytes(t *testing.T) {
	testenv.RequireLong(t)

	for _, r := range rollouts {
		if r.maxMegabytes > 0 || r.isLinear {
			t.Run(r.name, r.checkLimits)
		}
	}

	if *printCosts {
		printRolloutTable(t)
	}
}

func (r rollout) checkLimits(t *testing.T) {
	large := r.measure(t, 1000)
	if r.maxMegabytes > 0 && large > r.maxMegabytes {
		t.Errorf("received %.1f MB for 1,000 nodes, want at most %v MB", large, r.maxMegabytes)
	}
	if !r.isLinear {
		return
	}

	small := r.measure(t, 250)
	if large > 5*small {
		t.Errorf("received %.1f MB for 250 nodes and %.1f MB for 1,000, want at most five times as much",
			small, large)
	}
}

// printRolloutTable measures all rollouts, and prints them as Markdown.
func printRolloutTable(t *testing.T) {
	fmt.Println("| rollout | 250 nodes | 1,000 nodes | 4,000 nodes |")
	fmt.Println("|---|---:|---:|---:|")
	for _, r := range rollouts {
		fmt.Printf("| %s |", r.name)
		for _, numNodes := range []int{250, 1000, 4000} {
			fmt.Printf(" %.1f MB |", r.measure(t, numNodes))
		}
		fmt.Println()
	}
}

// measure makes the call on a new cluster, and returns the megabytes that it has received.
func (r rollout) measure(t *testing.T, numNodes int) float64 {
	var received atomic.Int64
	testutil.Bubble(t, fleet(numNodes), func(t *testing.T, srv *exectest.Server) {
		addChecks(srv, numNodes)
		if r.isSuccessor {
			if _, err := consulexec.Run(t.Context(), "deploy", allAtOnce(srv, "deploy-56")...); err != nil {
				t.Fatal(err)
			}
		}

		client := countingClient(t, srv, &received)
		options := []consulexec.Option{consulexec.WithClient(client), consulexec.WithService(service)}
		options = append(options, r.options...)
		result, err := consulexec.Run(t.Context(), "deploy", options...)
		if err != nil || len(result.Nodes) != numNodes {
			t.Fatalf("got %d nodes and the error %v, want %d successes", len(result.Nodes), err, numNodes)
		}
	})
	return float64(received.Load()) / 1e6
}

// allAtOnce returns the options of the cheapest deploy in the service's group.
func allAtOnce(srv *exectest.Server, id string) []consulexec.Option {
	return []consulexec.Option{
		consulexec.WithClient(srv.Client()),
		consulexec.WithID(id, 24*time.Hour),
		consulexec.WithService(service),
		consulexec.WithBatches("100%"),
		consulexec.WithMaxFailures(1_000_000),
		consulexec.WithMinHealthyTime(time.Millisecond),
		consulexec.WithMinAvailable("0"),
	}
}

// A countingTransport counts the bytes in the bodies of responses, which exectest does not compress.
type countingTransport struct {
	next  http.RoundTripper
	total *atomic.Int64
}

func (c countingTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := c.next.RoundTrip(req)
	if err != nil {
		return nil, err
	}

	body, err := io.ReadAll(resp.Body)
	resp.Body.Close()
	if err != nil {
		return nil, err
	}
	c.total.Add(int64(len(body)))

	resp.Body = io.NopCloser(bytes.NewReader(body))
	return resp, nil
}

// A list of all checks has about 3 MB here, and the waits have about 300 polls.
func TestRolloutWithoutAServiceReadsOnlyTheServicesOfItsBatches(t *testing.T) {
	testenv.RequireLong(t)
	const numNodes, numServices, maxMegabytes = 1000, 10, 60

	var services []exectest.NodeOption
	for i := range numServices {
		services = append(services, exectest.WithService(fmt.Sprint("service-", i)))
	}

	testutil.Bubble(t, fleet(numNodes), func(t *testing.T, srv *exectest.Server) {
		for i := range numNodes {
			srv.SetServices(nodeName(i), services...)
		}
		var received atomic.Int64
		client := countingClient(t, srv, &received)

		_, err := consulexec.Run(t.Context(), "patch", consulexec.WithClient(client),
			inPercentages, withID, consulexec.WithMinHealthyTime(time.Minute+15*time.Second))

		megabytes := float64(received.Load()) / 1e6
		t.Logf("received %.1f MB", megabytes)
		if err != nil || megabytes > maxMegabytes {
			t.Errorf("received %.1f MB and the error %v, want at most %d MB", megabytes, err, maxMegabytes)
		}
	})
}

// countingClient returns a client that adds the size of each response to total.
func countingClient(t *testing.T, srv *exectest.Server, total *atomic.Int64) *api.Client {
	config := srv.Config()
	config.HttpClient.Transport = countingTransport{next: config.HttpClient.Transport, total: total}
	client, err := api.NewClient(config)
	if err != nil {
		t.Fatal(err)
	}
	return client
}
