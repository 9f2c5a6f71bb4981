package reader

import (
	"cmp"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/consulexec/consulexec/internal/keys"
)

const (
	// These bound the memory and the log lines that another program can cause by writing
	// into the session's folder. No key of the protocol is that long, even with its folder.
	maxForeignKeys   = 1000
	maxForeignKeyLen = 2 * keys.MaxLen

	// maxStreamBytes bounds the memory for streams, which any agent can invent. Each takes about
	// streamOverhead bytes besides its key. That is enough for 50 dispatches to each of 5,000 nodes.
	maxStreamBytes = 64 << 20
	streamOverhead = 128

	// foreignKeyRecheck is how long a foreign key is ignored before it is read again.
	// An agent may have overwritten it by then.
	foreignKeyRecheck = 10 * time.Second
)

// A ledger tracks what has been read from each node, and so decides which keys of a
// listing are new and which may be deleted. It has no clock and makes no requests.
type ledger struct {
	session      string // the ID of the session under which agents write
	fenceSession string // the ID of the fence session, or empty
	hasRunner    bool
	needsAck     func(node string) bool // see New
	log          *slog.Logger

	streams map[streamID]*progress
	fences  map[string]bool      // the acks that are the run's own fences, by full key
	foreign map[string]time.Time // when each foreign key was last seen, by full key

	streamBytes int // about how much memory streams takes
}

// A streamID identifies a stream: the keys that one node writes for one dispatch.
type streamID struct {
	node     string
	dispatch string
}

func (e *entry) stream() streamID {
	return streamID{node: e.key.Node, dispatch: e.key.Dispatch}
}

// progress is how far a stream has been read. It exists once the stream's ack has been
// delivered.
type progress struct {
	exited    bool   // whether the final exit has been read
	hasGap    bool   // whether a chunk was missing
	exitIndex uint64 // the ModifyIndex of the last exit that was read, or 0
	nextChunk int    // the number of the first chunk that has not been read
}

func newLedger(session string, hasRunner bool, needsAck func(string) bool, log *slog.Logger) *ledger {
	return &ledger{
		session:   session,
		hasRunner: hasRunner,
		needsAck:  needsAck,
		log:       log,
		streams:   make(map[streamID]*progress),
		fences:    make(map[string]bool),
		foreign:   make(map[string]time.Time),
	}
}

// unread returns the entries of a listing whose values have to be read, in the order in
// which each node wrote them. It logs keys that no agent should have written.
func (l *ledger) unread(entries []*entry, now time.Time) []*entry {
	var unread []*entry
	for _, e := range entries {
		if e.key.Kind == keys.Job {
			continue
		}
		if e.key.Kind == keys.Unknown {
			l.addForeign(e.name, "unknown key", now)
			continue
		}
		if l.isIgnored(e, now) {
			continue
		}
		if l.isOutputAfterExit(e) {
			l.addForeign(e.name, "output after the exit", now)
			continue
		}
		if !l.isRead(e) {
			unread = append(unread, e)
		}
	}

	slices.SortFunc(unread, compareWriteOrder)
	return dropImpliedAcks(unread)
}

// compareWriteOrder sorts entries by stream, and then in the order in which the node
// wrote them: ack, output by number, exit. Consul sorts "exit" before "out", and chunk
// 100000 before fffff.
func compareWriteOrder(a, b *entry) int {
	return cmp.Or(
		strings.Compare(a.key.Node, b.key.Node),
		strings.Compare(a.key.Dispatch, b.key.Dispatch),
		cmp.Compare(a.key.Kind, b.key.Kind),
		cmp.Compare(a.key.Chunk, b.key.Chunk),
	)
}

// dropImpliedAcks removes, in place, each ack that is followed by another key of its
// stream. That key implies the ack, which saves reading it.
func dropImpliedAcks(sorted []*entry) []*entry {
	kept := sorted[:0]
	for i, e := range sorted {
		hasSuccessor := i+1 < len(sorted) && sorted[i+1].stream() == e.stream()
		if e.key.Kind == keys.Ack && hasSuccessor {
			continue
		}
		kept = append(kept, e)
	}
	return kept
}

// isIgnored reports whether e is a fence, or was recently found to be a foreign key.
func (l *ledger) isIgnored(e *entry, now time.Time) bool {
	if l.fences[e.name] {
		return true
	}
	seenAt, isForeign := l.foreign[e.name]
	return isForeign && now.Sub(seenAt) < foreignKeyRecheck
}

// isOutputAfterExit reports whether e is new output of a stream that has ended.
func (l *ledger) isOutputAfterExit(e *entry) bool {
	if e.key.Kind != keys.Output {
		return false
	}
	p := l.streams[e.stream()]
	return p != nil && l.hasEnded(p) && e.key.Chunk >= p.nextChunk
}

// hasEnded reports whether a stream can have no further output. Under the runner it
// always can: the exit may be that of a second copy of the job, while the first one
// keeps running.
func (l *ledger) hasEnded(p *progress) bool {
	return p.exited && !l.hasRunner
}

// isRead reports whether e has been delivered, or comes too late to be delivered.
func (l *ledger) isRead(e *entry) bool {
	p := l.streams[e.stream()]
	if p == nil {
		return false
	}

	switch e.key.Kind {
	case keys.Ack:
		return true
	case keys.Exit:
		return p.exited
	default:
		return l.hasEnded(p) || e.key.Chunk < p.nextChunk
	}
}

// deletable returns the entries that are no longer needed in Consul. Fences stay, because they are never
// delivered.
func (l *ledger) deletable(entries []*entry) []*entry {
	var deletable []*entry
	for _, e := range entries {
		mustStay := e.key.Kind == keys.Ack && l.needsAck != nil && l.needsAck(e.key.Node)
		if l.isRead(e) && !mustStay {
			deletable = append(deletable, e)
		}
	}
	return deletable
}

// markRead marks entries as read, and returns the messages to deliver. The entries have
// their values, and come in order from a listing with the given index.
func (l *ledger) markRead(entries []*entry, listingIndex uint64, now time.Time) []Message {
	var messages []Message
	for _, e := range entries {
		// A value can be newer than the listing of its key. The listing may then lack
		// what the node wrote before the value: output, if a second copy of the job
		// had written the exit first. The next listing has both.
		if e.pair.ModifyIndex > listingIndex {
			continue
		}

		// A fence is not under the agents' session either, so this check comes first.
		if l.isFence(e) {
			l.fences[e.name] = true
			continue
		}
		if e.pair.Session != l.session {
			l.addForeign(e.name, "foreign key", now)
			continue
		}

		messages = l.appendMessages(messages, e)
	}
	return messages
}

// isFence reports whether e, which has its value, is an ack that the run has locked.
func (l *ledger) isFence(e *entry) bool {
	return e.key.Kind == keys.Ack && l.fenceSession != "" && e.pair.Session == l.fenceSession
}

// appendMessages advances the stream of e, which an agent has written, and appends what
// is new to messages.
func (l *ledger) appendMessages(messages []Message, e *entry) []Message {
	p := l.streams[e.stream()]
	if p == nil {
		// The first key of a stream is its ack, or implies it.
		p = new(progress)
		l.streams[e.stream()] = p
		l.streamBytes += streamOverhead + len(e.name)
		ack := keys.Key{Dispatch: e.key.Dispatch, Node: e.key.Node, Kind: keys.Ack}
		messages = append(messages, Message{Key: ack})
	}

	switch e.key.Kind {
	case keys.Ack:
		return messages

	case keys.Output:
		if e.key.Chunk > p.nextChunk {
			p.hasGap = true
			l.log.Warn("output is missing",
				"node", e.key.Node, "from", p.nextChunk, "before", e.key.Chunk)
		}
		p.nextChunk = e.key.Chunk + 1

	case keys.Exit:
		// Under the runner, -1 may be the exit of a second copy of the job, which the
		// first copy will overwrite. So the key is read again with every listing, but
		// delivered only when it has changed.
		if p.exitIndex != 0 && e.pair.ModifyIndex == p.exitIndex {
			return messages
		}
		mayBeOverwritten := l.hasRunner && string(e.pair.Value) == "-1"
		p.exited = !mayBeOverwritten
		p.exitIndex = e.pair.ModifyIndex
	}

	return append(messages, Message{Key: e.key, Value: e.pair.Value, Incomplete: p.hasGap})
}

// addForeign remembers a key that does not belong to the run. The first time, it logs
// the key with the given message.
func (l *ledger) addForeign(key, message string, now time.Time) {
	if len(key) > maxForeignKeyLen {
		key = key[:maxForeignKeyLen] + "…"
	}

	_, isKnown := l.foreign[key]
	if !isKnown && len(l.foreign) == maxForeignKeys {
		return
	}

	l.foreign[key] = now
	if !isKnown {
		l.log.Warn(message, "key", key)
	}
}
