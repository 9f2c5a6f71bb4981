package consul

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestClockStopsDuringSlowRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var clock Clock
		start := clock.Now()
		endRequest := clock.TrackRequest()
		defer endRequest(nil)

		time.Sleep(2 * SlowRequest)
		stoppedAt := clock.Now()
		if got := stoppedAt.Sub(start).Round(time.Microsecond); got != SlowRequest {
			t.Errorf("the clock stopped after %v, want %v", got, SlowRequest)
		}

		// It still gains a little, so that no two readings are equal.
		time.Sleep(time.Minute)
		if gained := clock.Now().Sub(stoppedAt); gained <= 0 || gained > time.Microsecond {
			t.Errorf("the stopped clock gained %v, want above 0 and at most 1µs", gained)
		}
	})
}

func TestClockDoesNotCatchUpAfterSlowRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var clock Clock
		start := clock.Now()

		endRequest := clock.TrackRequest()
		time.Sleep(time.Minute)
		endRequest(nil)
		time.Sleep(time.Hour)

		want := SlowRequest + time.Hour
		if got := clock.Now().Sub(start).Round(time.Microsecond); got != want {
			t.Errorf("the clock advanced by %v, want %v", got, want)
		}
	})
}

func TestOutageLimitStartsAgainAfterIdleTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = time.Minute
		var clock Clock

		// An outage ends without a successful request. Then the run waits at a gate.
		endFirst := clock.TrackRequest()
		time.Sleep(limit + 2*SlowRequest)
		endFirst(errTimeout)
		time.Sleep(time.Hour)

		endSecond := clock.TrackRequest()
		defer endSecond(nil)
		ctx, cancel := clock.WithOutageLimit(t.Context(), time.Second, limit)
		defer cancel()

		if !Sleep(ctx, limit) {
			t.Errorf("the context ended early, want it to last for a second outage of %v", limit)
		}
		if Sleep(ctx, 2*SlowRequest) {
			t.Errorf("the context is alive, want it to end after a second outage of %v", limit)
		}
	})
}
