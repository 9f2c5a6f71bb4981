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

func TestOnlyOverdueNodesKeepASilentOneFromItsReoffer(t *testing.T) {
	others := nodeNames(maxOverdue + 1)
	for name, prepareOthers := range map[string]func(r *fakeRun){
		"the others' event is queued": func(*fakeRun) {},
		"it has just gone out":        func(r *fakeRun) { r.Fired(others, r.at(1).now, nil, time.Time{}) },
		"they have acked": func(r *fakeRun) {
			r.Fired(others, r.now, nil, time.Time{})
			for _, other := range others {
				r.ack(other)
			}
		},
	} {
		r := newRun(t, Config{}, append([]string{"silent"}, others...)...)
		r.Offer("first", r.Waiting())
		r.Fired([]string{"silent"}, r.now, nil, time.Time{})
		prepareOthers(r)

		offered, _ := r.at(1).reconcile()
		wantNames(t, name+": offered", offered, "silent")
	}
}

// The run asks the catalog about such a node, and may find that it is down.
func TestSilenceAfterAConfirmedRetryNeedsAnExplanation(t *testing.T) {
	r := newRun(t, Config{}, "a")
	r.Offer("first", []string{"a"})
	r.Fired([]string{"a"}, r.now, errNoLeader, r.now)

	r.reconcileUntil(5)

	wantNames(t, "unexplained", r.Unexplained(), "a")
}

func TestDuplicateAckDoesNotCancelAQuery(t *testing.T) {
	r := newAckedRun(t, Config{QueryFor: time.Minute}, "a")
	r.exit("a", exitAgentFailed)

	r.ack("a")

	_, queried := r.reconcile()
	wantNames(t, "queried", queried, "a")
}

func TestShortAckTimeoutIsNotDividedAmongReoffers(t *testing.T) {
	r := newRun(t, Config{}, "a")
	r.config.AckTimeout = time.Second
	r.reconcile()

	work := r.advance(r.at(0.9).now)
	wantEqual(t, "dispatches with fences", len(work.Fence), 0)
}

func TestSilentNodeIsNotSkippedAtTheFailureLimit(t *testing.T) {
	r := newRun(t, Config{MaxFailures: 1}, "fails", "silent")
	r.reconcile()
	r.ack("fails")
	r.exit("fails", 1)

	r.reconcileUntil(5)

	r.wantPhase("silent", NoResponse)
	wantEqual(t, "Halt", r.Limits().Halt, NotHalted)
}

func TestOfferForAllNodesIsQueuedOnce(t *testing.T) {
	r := newRun(t, Config{})
	r.Offer("first", nil)

	wantEqual(t, "Broadcast", r.advance(r.now).Broadcast, false)
}

func TestRunningNodeIsNeitherOfferedTheJobNorMarkedDown(t *testing.T) {
	r := newAckedRun(t, Config{}, "a")

	r.Offer("second", []string{"a"})
	r.MarkDown("a", Because(AgentDown))

	wantReasons(t, r.wantPhase("a", Running))
	r.wantReports(Acked)
}

func TestOfferStillReachesTheNodesAfterOneThatDoesNotNeedIt(t *testing.T) {
	names := []string{"running", "removed", "waiting"}
	r := newRun(t, Config{}, names...)
	r.Offer("first", []string{"running"})
	r.ack("running")

	r.Offer("second", names)
	r.Remove("removed")

	wantNames(t, "pending", r.Pending("second", names), "waiting")
}

func TestQueuedOffersCanBeSuspendedUntilAnEventGoesOut(t *testing.T) {
	names := []string{"a", "b"}
	r := newRun(t, Config{}, names...)
	r.Offer("first", names)

	resume := r.SuspendOffers()
	wantEqual(t, "HasOnlyQueuedOffers without offers", r.HasOnlyQueuedOffers(), false)
	resume()
	wantNames(t, "pending after the resumption", r.Pending("first", names), "a b")

	r.SuspendOffers()
	r.Offer("second", names)
	wantNames(t, "pending for a replaced offer", r.Pending("first", names), "")

	r.Fired([]string{"a"}, r.now, nil, time.Time{})
	wantEqual(t, "HasOnlyQueuedOffers after an event", r.HasOnlyQueuedOffers(), false)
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
