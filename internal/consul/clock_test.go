package consul

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestClock has an outage, then a gate of an hour, and then another outage.
func TestClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c Clock
		end := c.TrackRequest()
		time.Sleep(2 * SlowRequest)
		before := c.Now()
		time.Sleep(time.Minute)
		if d := c.Now().Sub(before); d <= 0 || d > time.Microsecond {
			t.Errorf("the clock has gained %v in an outage", d)
		}
		end(errTimeout)
		time.Sleep(time.Hour)
		defer c.TrackRequest()(nil)
		ctx, cancel := c.WithOutageLimit(t.Context(), time.Second, time.Minute)
		defer cancel()
		if !Sleep(ctx, time.Minute) || Sleep(ctx, 2*SlowRequest) {
			t.Error("the second outage is not endured for a minute")
		}
	})
}
