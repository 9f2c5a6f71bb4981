package consul

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestLimiterGrantsBurstAndThenKeepsRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		limiter := &Limiter{burst: 200 * time.Millisecond}

		// In milliseconds. A reservation is granted when its cost fits in the burst
		// together with what is still owed. A cost above the burst is reduced to it.
		costs := []int64{50, 50, 100, 50, 100, 1000, 50}
		want := []int64{0, 0, 0, 50, 150, 350, 400}

		for _, round := range []string{"at first", "after an idle hour"} {
			start := time.Now()
			var got []int64
			for _, cost := range costs {
				reservation := limiter.Reserve(time.Duration(cost) * time.Millisecond)
				if !reservation.Wait(t.Context()) {
					t.Fatalf("%s: Wait = false, want true", round)
				}
				got = append(got, time.Since(start).Milliseconds())
			}

			if !slices.Equal(got, want) {
				t.Errorf("%s: granted after %v ms, want %v", round, got, want)
			}
			time.Sleep(time.Hour)
		}
	})
}

func TestLimiterDoesNotLetOneRunStarveOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const cost = 50 * time.Millisecond
		limiter := &Limiter{burst: 4 * cost}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		// One run reserves without end.
		go func() {
			for ctx.Err() == nil {
				limiter.Reserve(cost).Wait(ctx)
			}
		}()
		time.Sleep(10 * time.Second)

		for numAhead := range 5 {
			start := time.Now()
			for range numAhead {
				go limiter.Reserve(cost).Wait(ctx)
			}
			synctest.Wait()

			limiter.Reserve(cost).Wait(ctx)

			limit := time.Duration(numAhead+2) * cost
			if took := time.Since(start); took > limit {
				t.Errorf("behind %d other runs: granted after %v, want at most %v", numAhead, took, limit)
			}
		}
	})
}

func TestLimiterAlternatesStartingAndRunningRuns(t *testing.T) {
	const cost = 50 * time.Millisecond

	tests := []struct {
		name              string
		backlogIsStarting bool
	}{
		{name: "a running run behind starting ones", backlogIsStarting: true},
		{name: "a starting run behind running ones", backlogIsStarting: false},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				limiter := &Limiter{burst: cost}
				reserveBacklog, reserveOther := limiter.Reserve, limiter.ReserveFirst
				if test.backlogIsStarting {
					reserveBacklog, reserveOther = reserveOther, reserveBacklog
				}

				var backlog []*Reservation
				for range 100 {
					backlog = append(backlog, reserveBacklog(cost))
				}

				start := time.Now()
				for range 10 {
					reserveOther(cost).Wait(t.Context())
				}
				if took := time.Since(start); took != 19*cost && took != 20*cost {
					t.Errorf("ten reservations took %v, want %v or %v", took, 19*cost, 20*cost)
				}

				for _, reservation := range backlog {
					reservation.Wait(t.Context())
				}
				if took := time.Since(start); took != 109*cost {
					t.Errorf("all reservations took %v, want %v", took, 109*cost)
				}
			})
		})
	}
}

func TestCancelledReservationsDelayNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const cost = 100 * time.Millisecond
		limiter := &Limiter{burst: cost}
		granted := limiter.Reserve(cost)
		queued := limiter.Reserve(cost)
		last := limiter.Reserve(cost)
		start := time.Now()

		queued.Cancel()
		granted.Cancel()

		ok := last.Wait(t.Context())
		if took := time.Since(start); !ok || took != 0 {
			t.Errorf("Wait = %v after %v, want true at once", ok, took)
		}
	})
}

func TestWaitCancelsReservationWhenContextEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const cost = 100 * time.Millisecond
		limiter := &Limiter{burst: cost}
		limiter.Reserve(cost) // uses up the burst
		start := time.Now()

		ctx, cancel := context.WithTimeout(t.Context(), cost/2)
		defer cancel()
		if limiter.Reserve(cost).Wait(ctx) {
			t.Error("Wait = true before the reservation was due, want false")
		}

		limiter.Reserve(cost).Wait(t.Context())
		if took := time.Since(start); took != cost {
			t.Errorf("the next reservation was granted after %v, want %v", took, cost)
		}

		if limiter.Reserve(cost).Wait(ctx) {
			t.Error("Wait = true with an ended context, want false")
		}
	})
}

func TestEndedContextWinsOverReadyWait(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	// A select chooses at random among the cases that are ready.
	for range 100 {
		limiter := &Limiter{burst: time.Second}
		if limiter.Reserve(time.Millisecond).Wait(ctx) {
			t.Fatal("Wait = true for a granted reservation, want false")
		}
		if Sleep(ctx, 0) {
			t.Fatal("Sleep = true for a time that has passed, want false")
		}
	}
}

func TestCancelOfNilReservationDoesNotPanic(*testing.T) {
	var reservation *Reservation
	reservation.Cancel()
}
