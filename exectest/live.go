package exectest

// This file simulates the runner's live output. It is modelled on internal/runner/shell/live.sh.

import "time"

const (
	// longPause is longer than flushDelay, so that the agent sends its buffered output during the
	// pause.
	longPause = 600 * time.Millisecond

	// shortPause lets more output accumulate while the command prints enough to fill whole chunks.
	shortPause = 100 * time.Millisecond

	// unpacedSize is the size, in bytes, of the smallest write that is not followed by a pause.
	unpacedSize = 8 * chunkSize
)

// An outputPacer simulates the pauses that the runner makes between its writes to the agent when
// the run uses WithLiveOutput. While the command runs, an agent sends a partial chunk only once
// flushDelay has passed since the last write. Without the pauses, the agent would therefore hold
// back a steady trickle of output. Each job has its own outputPacer.
type outputPacer struct {
	run          *runState
	previousSize int // the size of the previous write, in bytes
}

// pauseAfter pauses, if necessary, after the caller has sent written.output to the agent.
// The pause ends early if the run ends or the cluster is closed.
func (p *outputPacer) pauseAfter(written runSnapshot) {
	size := len(written.output)

	// After a handover (see runState.handOver), the output comes from the real runner, which has
	// already made the pauses.
	if !p.run.spec.LiveOutput || written.handedOver || size == 0 {
		return
	}

	previousSize := p.previousSize
	p.previousSize = size

	switch {
	case size < chunkSize && previousSize < chunkSize:
		p.pause(longPause)
	case size < unpacedSize:
		p.pause(shortPause)
	}
}

func (p *outputPacer) pause(d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()

	for {
		now := p.run.snapshot(0)
		if now.trailer != nil {
			return
		}

		select {
		case <-now.changed:
			// The run may have ended.
		case <-timer.C:
			return
		case <-p.run.srv.ctx.Done():
			return
		}
	}
}
