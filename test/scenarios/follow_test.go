package scenarios

import (
	"bytes"
	"context"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// follow returns the elements of Follow as text, without repetitions, and its last error.
func (c *cluster) follow(ctx context.Context) (string, error) {
	c.t.Helper()

	var texts []string
	var last *consulexec.RunStatus
	var lastErr error
	for status, err := range consulexec.Follow(ctx, runID, c.asReader()...) {
		if (err == nil) == (lastErr == nil) && reflect.DeepEqual(status, last) {
			c.t.Errorf("Follow has yielded %+v and %v twice, want only changes", status, err)
		}
		last = status
		lastErr = err

		switch {
		case status == nil:
			texts = append(texts, "error")
		case err != nil:
			texts = append(texts, "outage in "+progressOf(status))
		default:
			texts = append(texts, progressOf(status))
		}
	}

	c.checkReaderWroteNothing()
	return strings.Join(slices.Compact(texts), ", "), lastErr
}

func TestFollowEndsWhenNoCallIsAtWork(t *testing.T) {
	t.Parallel()

	// Calls begin between two reads of Follow.
	const offset = time.Second / 2
	start := func(c *cluster) {
		c.inBackground(batchesOfOne)
		time.Sleep(offset)
	}
	startSoon := func(c *cluster) { time.AfterFunc(3*time.Second+offset, func() { start(c) }) }
	pause := func(c *cluster) { c.runWithTimeout(time.Second, withID, onFleet, batchesOfOne) }
	outage := func(d time.Duration) func(*cluster) {
		return aSecondLater(failingFor(d, fromToken(readerToken), refuse))
	}

	tests := []struct {
		name     string
		setUp    []func(*cluster)
		want     string
		wantErr  error
		wantTime time.Duration // or up to a tenth more
	}{
		{name: "unknown", want: "error", wantErr: consulexec.ErrUnknownID, wantTime: 5 * time.Second},
		{
			name: "about to start", setUp: []func(*cluster){startSoon},
			want: "running 1/2, running 2/2, succeeded 2/2", wantTime: 2 * time.Minute,
		},
		{
			name: "over", setUp: []func(*cluster){func(c *cluster) { c.rollOut() }},
			want: "succeeded 0/0",
		},
		{
			name: "interrupted", setUp: []func(*cluster){pause},
			want: "interrupted 1/2", wantTime: 5 * time.Second,
		},
		{
			name: "about to resume", setUp: []func(*cluster){pause, startSoon},
			want: "interrupted 1/2, running 1/2, running 2/2, succeeded 2/2", wantTime: 115 * time.Second,
		},
		{
			name:  "stopped with a lost node",
			setUp: []func(*cluster){pause, func(c *cluster) { c.stop(consulexec.WithoutNodes("n01")) }},
			want:  "stopped 1/2",
		},
		{
			name: "short outage", setUp: []func(*cluster){start, outage(30 * time.Second)},
			want:     "running 1/2, outage in running 1/2, running 1/2, running 2/2, succeeded 2/2",
			wantTime: 115 * time.Second,
		},
		{
			name: "long outage", setUp: []func(*cluster){start, outage(time.Hour)},
			want:    "running 1/2, outage in running 1/2, error",
			wantErr: consulexec.ErrUnavailable, wantTime: 5 * time.Minute,
		},
		{
			name: "denied", setUp: []func(*cluster){failing(allRequests, deny)},
			want: "error", wantErr: consulexec.ErrPermissionDenied,
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			withCluster(t, uniformFleet(2, sleeps(time.Minute)), func(t *testing.T, c *cluster) {
				for _, setUp := range tt.setUp {
					setUp(c)
				}
				began := time.Now()

				got, err := c.follow(t.Context())

				checkText(t, "the sequence", got, tt.want)
				checkErrorIs(t, err, tt.wantErr)
				if took := time.Since(began); took < tt.wantTime || took > tt.wantTime*11/10 {
					t.Errorf("Follow has taken %v, want about %v", took, tt.wantTime)
				}
				time.Sleep(time.Minute) // a call may still be cleaning up
			})
		})
	}
}

func TestFollowEndsWithItsContextOrItsLoop(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(sleeps(time.Minute)), func(t *testing.T, c *cluster) {
		defer c.inBackground()()
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()

		got, err := c.follow(ctx)
		checkText(t, "the sequence", got, "running 0/0, error")
		checkErrorIs(t, err, context.DeadlineExceeded)

		for range consulexec.Follow(t.Context(), runID, c.asReader()...) {
			break
		}
		checkFlag(t, "whether the command is still running", c.isRunning("n01"), true)
	})
}

func TestFollowSeesTheKillsOfAStopThatIsSlowToTakeOver(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(runsForever), func(t *testing.T, c *cluster) {
		c.runWithTimeout(time.Second, withID, onFleet)
		isLocking := func(r *http.Request) bool {
			return transactions(r) && bytes.Contains(peekBody(r), []byte(`"Verb":"lock"`))
		}
		c.Fault(exectest.Fault{Match: isLocking, Times: 1, Delay: 2 * time.Second})
		var stop sync.WaitGroup
		defer stop.Wait()

		var last *consulexec.RunStatus
		for status, err := range consulexec.Follow(t.Context(), runID, c.asReader()...) {
			checkNoError(t, err)
			if last == nil {
				stop.Go(func() { c.stop() })
			}
			last = status
		}

		checkText(t, "the nodes", verdicts(t, last.Nodes), "n01: killed")
	})
}

func TestFollowOutlastsALostSessionAfterTheTTL(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(sleeps(62*time.Minute)), func(t *testing.T, c *cluster) {
		defer c.inBackground(consulexec.WithHeartbeat(time.Minute))()
		time.Sleep(61 * time.Minute)
		time.AfterFunc(5*time.Second/2, c.destroySessions) // the call notices at its next renewal

		got, err := c.follow(t.Context())

		checkNoError(t, err)
		checkText(t, "the sequence", got, "running 0/0, expired 0/0, running 0/0, succeeded 0/0")
	})
}
