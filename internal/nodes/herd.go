package nodes

import "time"

const (
	// herdSize is how many nodes must receive one event to form a herd. It is also how many of them
	// must reply within one ack interval to show that Consul is busy.
	herdSize = 100

	// All agents read the job before the first ack is written. readTimePerThousand is
	// about how long a busy server takes to serve a thousand of these reads.
	readTimePerThousand = 100 * time.Millisecond
)

// A herd is a large group of nodes that receive the same event. These nodes can reply only as fast
// as Consul accepts their writes. While many of them are replying, the others are probably waiting
// for Consul, so they do not count as silent.
type herd struct {
	// readTime is how long the nodes may take to read the job. The run allows this time twice:
	// after the event, and again after the first reply.
	readTime time.Duration

	windowStart time.Time // when the current count of replies began, or zero
	replies     int       // since windowStart
	busyEnd     time.Time // see busyUntil
}

// newHerd returns the herd of an event that went out to size nodes, or nil if they are
// too few to keep Consul busy.
func newHerd(size int, firedAt time.Time) *herd {
	if size < herdSize {
		return nil
	}

	readTime := time.Duration(size/1000) * readTimePerThousand
	return &herd{readTime: readTime, busyEnd: firedAt.Add(readTime)}
}

// busyUntil returns the time until which the herd counts as keeping Consul busy. For a nil herd it
// returns the zero time.
func (h *herd) busyUntil() time.Time {
	if h == nil {
		return time.Time{}
	}
	return h.busyEnd
}

// countReply counts a reply from a node of the herd h. The count starts over after each ack
// interval. If h is nil, countReply does nothing.
func (s *Set) countReply(h *herd, now time.Time) {
	if h == nil {
		return
	}

	// Detect the first reply before the code below sets windowStart.
	isFirstReply := h.windowStart.IsZero()
	if isFirstReply && h.readTime > 0 {
		h.busyEnd = later(h.busyEnd, now.Add(h.readTime))
	}

	if now.Sub(h.windowStart) > s.ackInterval() {
		h.windowStart = now
		h.replies = 0
	}

	h.replies++
	if h.replies >= herdSize {
		h.busyEnd = later(h.busyEnd, now)
	}
}

// herdDelay returns how much longer than usual the node may be silent because its herd keeps Consul
// busy. Each write of the node waits behind the writes of all the other nodes. That takes longer
// than it did for the acks, because the run is now reading from Consul too. So the delay is twice
// the time for which the herd was busy after its event.
func (n *Node) herdDelay() time.Duration {
	h, firedAt := n.launch.offer.herd, n.launch.offer.firedAt
	if n.query.herd != nil {
		h, firedAt = n.query.herd, n.query.firedAt
	}
	return 2 * max(0, h.busyUntil().Sub(firedAt))
}
