package nodes

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestSilentNodesGetTwoReoffersIfAnEventCanNameThem(t *testing.T) {
	short := nodeNames(9)
	r := newRun(t, Config{}, append([]string{"long"}, short...)...)
	r.reconcile()

	all := strings.Join(short, " ")
	for second, want := range []string{"", all, all, "", "", ""} {
		// Fences that are not carried out must not use up a re-offer.
		r.advance(r.at(float64(second)).now)

		offered, _ := r.reconcile()
		wantNames(t, fmt.Sprintf("offer after %d s", second), offered, want)
	}

	wantEqual(t, "nodes without a response", r.Count(NoResponse), len(short)+1)
}

func TestNoReofferIfTooManyNodesAreSilent(t *testing.T) {
	r := newRun(t, Config{}, nodeNames(maxOverdue+1)...)
	r.reconcile()

	work := r.advance(r.at(1).now)
	wantEqual(t, "dispatches with fences", len(work.Fence), 0)
}

func TestUnconfirmedEventIsRetried(t *testing.T) {
	names := []string{"silent", "acks", "long", ".."}
	r := newRun(t, Config{}, names...)
	r.Offer("first", r.advance(r.now).Offer)
	r.Fired(names, r.now, errNoLeader, r.start.Add(200*time.Millisecond))

	r.ack("acks")
	wantReasons(t, r.Node("acks"))

	offered, _ := r.at(0.1).reconcile()
	wantNames(t, "offer before the retry is due", offered, "")

	offered, _ = r.at(0.2).reconcile()
	wantNames(t, "retry", offered, "silent")
	wantEqual(t, "ack intervals that the retry has used", r.Node("silent").launch.offer.intervalsUsed, 0)

	// No retry is possible for these, so their offer stands for the whole ack timeout.
	for _, name := range []string{"long", ".."} {
		r.at(4.9).reconcile()
		wantReasons(t, r.wantPhase(name, Offered), EventUnconfirmed)
	}
}
