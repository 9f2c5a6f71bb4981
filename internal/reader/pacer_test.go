package reader

import (
	"slices"
	"testing"
	"time"
)

// listRepeatedly lists numKeys keys as often as a new pacer allows within the given
// time, and returns the pause after each listing.
func listRepeatedly(numKeys int, within time.Duration) []time.Duration {
	p := pacer{minPause: plainMinPause}
	now := time.Unix(0, 0)
	end := now.Add(within)

	var pauses []time.Duration
	for now.Before(end) {
		pause := p.pause(now, numKeys)
		pauses = append(pauses, pause)
		now = now.Add(pause)
	}
	return pauses
}

func TestPacerSlowsDownWithNumberOfKeys(t *testing.T) {
	tests := []struct {
		name         string
		numKeys      int
		minBurst     int // listings before the first pause above the minimum
		minListings  int // in 100 s
		maxListings  int
		longestPause time.Duration
	}{
		{
			name:         "a few keys",
			numKeys:      10,
			minBurst:     18,
			minListings:  1_900,
			maxListings:  2_100,
			longestPause: 60 * time.Millisecond,
		},
		{
			name:         "thousands of keys",
			numKeys:      3_000,
			minBurst:     10,
			minListings:  1_230,
			maxListings:  1_280,
			longestPause: 100 * time.Millisecond,
		},
		{
			name:         "tens of thousands of keys",
			numKeys:      35_000,
			minBurst:     2,
			minListings:  245,
			maxListings:  255,
			longestPause: 500 * time.Millisecond,
		},
		{
			name:         "so many keys that the pause is capped",
			numKeys:      200_000,
			minBurst:     0,
			minListings:  195,
			maxListings:  205,
			longestPause: 600 * time.Millisecond,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			pauses := listRepeatedly(test.numKeys, 100*time.Second)

			burst := slices.IndexFunc(pauses, func(d time.Duration) bool { return d > plainMinPause })
			if burst < test.minBurst {
				t.Errorf("got a burst of %d listings, want at least %d", burst, test.minBurst)
			}
			if n := len(pauses); n < test.minListings || n > test.maxListings {
				t.Errorf("got %d listings, want %d to %d", n, test.minListings, test.maxListings)
			}
			if longest := slices.Max(pauses); longest > test.longestPause {
				t.Errorf("the longest pause is %v, want at most %v", longest, test.longestPause)
			}
		})
	}
}

func TestIdlePacerRegainsOneBurst(t *testing.T) {
	const numKeys = 10
	p := pacer{minPause: plainMinPause}
	now := time.Now()
	for range 200 {
		now = now.Add(p.pause(now, numKeys))
	}

	now = now.Add(time.Hour)
	burst := 0
	for p.pause(now, numKeys) == plainMinPause {
		burst++
	}

	if burst < 18 || burst > 22 {
		t.Errorf("got a burst of %d listings after an idle hour, want about 20", burst)
	}
}
