package exectest

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A step is one action of a scripted command.
type step func(ctx context.Context, j *Job)

// script returns a Handler that takes the steps in order and exits with 0.
func script(steps ...step) Handler {
	return func(ctx context.Context, j *Job) int {
		for _, step := range steps {
			step(ctx, j)
		}
		return 0
	}
}

func write(text string) step {
	return func(_ context.Context, j *Job) { io.WriteString(j.Output, text) }
}

func pause(d time.Duration) step {
	return func(ctx context.Context, _ *Job) { sleep(ctx, d) }
}

func putKey(key string) step {
	return func(_ context.Context, j *Job) { j.Put(key, []byte("x")) }
}

func keepRunning(ctx context.Context, _ *Job)  { <-ctx.Done() }
func silenceAgent(_ context.Context, j *Job)   { j.Silence() }
func killAgent(_ context.Context, j *Job)      { j.KillAgent() }
func destroySession(_ context.Context, j *Job) { j.agent.srv.DestroySession(j.Session) }

// formatKeys returns the keys of web-1 as name="value". It replaces a long value with
// its length.
func formatKeys(keys jobKeys) string {
	const maxShown = 20

	var parts []string
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if key == "job" {
			continue
		}

		name := strings.TrimPrefix(key, "web-1/")
		if value := keys[key]; len(value) > maxShown {
			parts = append(parts, fmt.Sprintf("%s=%d", name, len(value)))
		} else {
			parts = append(parts, fmt.Sprintf("%s=%q", name, value))
		}
	}
	return strings.Join(parts, " ")
}

func TestAgentWritesKeysOfJob(t *testing.T) {
	const ms = time.Millisecond
	overfillsChunk := script(write(filler(4000)), write(strings.Repeat("y", 100)), keepRunning)
	writesTwice := script(write("a"), pause(400*ms), write("b"), keepRunning)

	tests := []struct {
		name      string
		handler   Handler
		heartbeat time.Duration // the default is noHeartbeats
		checkAt   time.Duration // after the event
		want      string        // see formatKeys
	}{
		{
			name:    "no output makes no chunk",
			handler: Answer("", 3),
			want:    `ack="" exit="3"`,
		},
		{
			name:    "output is flushed at the exit",
			handler: Answer("hello", 0),
			want:    `ack="" exit="0" out/00000="hello"`,
		},
		{
			name:    "long output is split into chunks",
			handler: Answer(filler(10000), 0),
			want:    `ack="" exit="0" out/00000=4096 out/00001=4096 out/00002=1808`,
		},
		{
			name:    "full chunks leave nothing for the exit",
			handler: Answer(filler(8192), 0),
			want:    `ack="" exit="0" out/00000=4096 out/00001=4096`,
		},
		{
			name:    "a full chunk leaves nothing to flush",
			handler: script(write(filler(4096)), pause(time.Second)),
			checkAt: 2 * time.Second,
			want:    `ack="" exit="0" out/00000=4096`,
		},
		{
			name:    "several writes fill a chunk",
			handler: overfillsChunk,
			checkAt: 499 * ms,
			want:    `ack="" out/00000=4096`,
		},
		{
			name:    "the rest of a write is flushed later",
			handler: overfillsChunk,
			checkAt: 501 * ms,
			want:    `ack="" out/00000=4096 out/00001="yyyy"`,
		},
		{
			name:    "a write postpones the flush",
			handler: writesTwice,
			checkAt: 899 * ms,
			want:    `ack=""`,
		},
		{
			name:    "the flush follows the last write",
			handler: writesTwice,
			checkAt: 901 * ms,
			want:    `ack="" out/00000="ab"`,
		},
		{
			name:      "a silent command has heartbeats",
			handler:   NeverExit,
			heartbeat: 2 * time.Second,
			checkAt:   5 * time.Second,
			want:      `ack="" out/00000="" out/00001=""`,
		},
		{
			name:      "a chunk postpones the heartbeat",
			handler:   script(pause(time.Second), write("a"), keepRunning),
			heartbeat: 2 * time.Second,
			checkAt:   3400 * ms,
			want:      `ack="" out/00000="a"`,
		},
		{
			name:      "heartbeats and output share their numbers",
			handler:   script(pause(1300*ms), write("a"), keepRunning),
			heartbeat: time.Second,
			checkAt:   3500 * ms,
			want:      `ack="" out/00000="" out/00001="a" out/00002=""`,
		},
		{
			name:    "a silenced agent writes nothing more",
			handler: script(write("a"), pause(time.Second), silenceAgent, write("b")),
			checkAt: time.Hour,
			want:    `ack="" out/00000="a"`,
		},
		{
			name:    "a killed agent writes nothing more",
			handler: script(write("a"), pause(time.Second), killAgent, write("b")),
			checkAt: time.Hour,
			want:    `ack="" out/00000="a"`,
		},
		{
			name:    "no key is left or written after the session",
			handler: script(write("a"), pause(time.Second), destroySession, write("b")),
			checkAt: time.Hour,
			want:    ``,
		},
		{
			name:    "a Handler can write any key",
			handler: script(putKey("web-1/out/zzz"), putKey("web-1/exit"), putKey("web-1/"), keepRunning),
			checkAt: time.Second,
			want:    `="x" ack="" exit="x" out/zzz="x"`,
		},
	}
	for _, test := range tests {
		runInBubble(t, test.name, func(t *testing.T) {
			srv := startServer(t, Node("consul"), Node("web-1", Run(test.handler)))
			job := submitJob(t, srv, "web", jobSpec{Wait: cmp.Or(test.heartbeat, noHeartbeats)})

			advanceClock(t, srv, test.checkAt)

			keys, _ := job.list(0)
			if got := formatKeys(keys); got != test.want {
				t.Errorf("keys after %v:\n got %s\nwant %s", test.checkAt, got, test.want)
			}
		})
	}
}

func TestAgentReports255IfChunkCannotBeWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		handler := script(pause(time.Second), write("a"), pause(time.Second), write("b"))
		srv := startServer(t, Node("web-1", Run(handler)))
		client := srv.Client()

		job := submitJob(t, srv, allNodes, shellJob("true"))
		otherSession := createSession(t, client)
		lockKey(t, client, otherSession, job.folder+"web-1/out/00000", nil)

		job.expectExit("web-1", "255")

		time.Sleep(5 * time.Second) // the command writes again meanwhile
		if chunks := srv.Keys(job.folder + "web-1/out/"); len(chunks) != 1 {
			t.Errorf("chunks: got %q, want only that of the other session", chunks)
		}
	})
}

func TestZeroWaitFloodsStoreWithHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := startServer(t, Node("web-1", Run(NeverExit)))
		job := submitJob(t, srv, allNodes, jobSpec{Wait: 0})

		time.Sleep(time.Second)
		synctest.Wait()

		if got := len(srv.Keys(job.folder + "web-1/out/")); got != 1000 {
			t.Errorf("heartbeats in one second: got %d, want 1000", got)
		}
	})
}
