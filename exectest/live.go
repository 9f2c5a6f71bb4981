package exectest

// This file follows the runner's shell/live.sh.

import "time"

const (
	// longPause is longer than flushDelay, so the agent sends what it has buffered.
	longPause = 600 * time.Millisecond

	// shortPause lets more output gather while the command fills whole chunks.
	shortPause = 100 * time.Millisecond

	// unpacedSize is the size of a write, in bytes, from which no pause follows.
	unpacedSize = 8 * chunkSize
)

// An outputPacer simulates the pauses that the runner makes between its writes to the
// agent, if the run has WithLiveOutput. Each job has its own.
type outputPacer struct {
	run          *runState
	previousSize int // of the last write, in bytes
}

// pauseAfter pauses after the output of a snapshot was written. The pause ends early if
// the run ends or the cluster is closed.
func (p *outputPacer) pauseAfter(written runSnapshot) {
	size := len(written.output)

	// After a handover, the real runner has made the pauses.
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
