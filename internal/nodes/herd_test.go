package nodes

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

// Nodes acknowledge the job as fast as Consul accepts their writes. Others stay silent.
func TestNodesAreNotSilentWhileTheirHerdReplies(t *testing.T) {
	tests := []struct {
		name         string
		nodes        int
		silent       int
		perSecond    int     // the rate of acks
		firstAckAt   float64 // in seconds; until then the nodes read the job
		wantReoffers int
		wantGiveUpAt float64 // in seconds, for the last silent node
	}{
		{name: "all ack", nodes: 20_000, perSecond: 1600},
		{name: "all ack, and Consul is slow", nodes: 20_000, perSecond: 400},
		{name: "all ack after reading the job", nodes: 20_000, perSecond: 2000, firstAckAt: 6},
		{
			name: "some are silent", nodes: 20_000, silent: 31, perSecond: 2000,
			wantReoffers: 2 * 31, wantGiveUpAt: 15,
		},
		{
			name: "as many are silent as get a re-offer", nodes: 20_000, silent: 150, perSecond: 2000,
			wantReoffers: 2 * 150, wantGiveUpAt: 15,
		},
		{name: "too many are silent", nodes: 20_000, silent: 10_000, perSecond: 2000, wantGiveUpAt: 10},
		{name: "all are silent", nodes: 20_000, silent: 20_000, wantGiveUpAt: 7},
		{name: "too few for a herd", nodes: 3, silent: 1, perSecond: 8, wantReoffers: 2, wantGiveUpAt: 5},
		{name: "few of a herd ack", nodes: 300, silent: 250, perSecond: 20, wantGiveUpAt: 5},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			const listingsPerSecond = 4

			names := nodeNames(test.nodes)
			r := newRun(t, Config{}, names...)
			r.reconcile()

			yetToAck := names[test.silent:]
			reoffers := 0
			gaveUpAt := 0.0
			for i := 1; i < 60*listingsPerSecond && !r.Done(r.now); i++ {
				second := float64(i) / listingsPerSecond
				r.at(second)

				if second >= test.firstAckAt {
					count := min(len(yetToAck), test.perSecond/listingsPerSecond)
					for _, name := range yetToAck[:count] {
						r.ack(name)
						r.exit(name, 0)
					}
					yetToAck = yetToAck[count:]
				}

				offered, _ := r.reconcile()
				reoffers += len(offered)
				for report := range r.Reports {
					if report.Node.Phase == NoResponse {
						gaveUpAt = second
					}
				}
			}

			wantEqual(t, "re-offers", reoffers, test.wantReoffers)
			wantEqual(t, "nodes without a response", r.Count(NoResponse), test.silent)
			wantEqual(t, "second at which the last was given up", gaveUpAt, test.wantGiveUpAt)
		})
	}
}

// The herd takes 5 s to acknowledge the job, so each node may be silent for 10 s longer.
func TestHerdExtendsTheLostTimeout(t *testing.T) {
	names := nodeNames(1000)
	r := newRun(t, Config{}, names...)
	r.reconcile()
	for i, name := range names {
		r.at(float64(1 + i/200)).ack(name)
	}

	for _, want := range []struct {
		second float64
		lost   int
	}{
		{second: 25, lost: 0},
		{second: 26, lost: 200},
		{second: 30, lost: 1000},
	} {
		r.at(want.second).reconcile()
		wantEqual(t, fmt.Sprintf("lost nodes after %v s", want.second), r.Count(Lost), want.lost)
	}
}

// Consul accepts 125 writes a second, so the acks take 8 s, and each node has 16 s longer to confirm.
func TestKillWaitsForItsHerd(t *testing.T) {
	names := nodeNames(1000)
	r := newAckedRun(t, Config{QueryFor: time.Minute}, names...)
	r.StartKilling(r.now)
	r.reconcile()

	for acking := range slices.Chunk(names, 125) {
		r.now = r.now.Add(time.Second)
		for _, name := range acking {
			r.ack(name)
		}
		_, killed := r.reconcile()
		wantEqual(t, "nodes that get another kill", len(killed), 0)
	}

	r.at(41).reconcile()
	wantReasons(t, r.Node("n-0"))

	// Their confirmations keep Consul busy too.
	for _, name := range names[1:] {
		r.answer(name, "", runner.Trailer{Killed: true})
	}
	r.at(45).reconcile()
	wantReasons(t, r.Node("n-0"))
}

func TestFirstReplyOfAHerdRestartsItsReadTime(t *testing.T) {
	r := newRun(t, Config{})
	h := newHerd(20_000, r.now)
	wantEqual(t, "busy after the event", h.busyUntil().Sub(r.start), 2*time.Second)

	r.countReply(h, r.at(3).now)
	wantEqual(t, "busy after the first reply", h.busyUntil().Sub(r.start), 5*time.Second)

	r.countReply(h, r.at(4).now)
	wantEqual(t, "busy after the second reply", h.busyUntil().Sub(r.start), 5*time.Second)
}
