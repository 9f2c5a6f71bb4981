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
	// A foreign key is a key in the session's folder that does not belong to the run. These
	// constants limit the memory and the log lines that another program can cause by writing such
	// keys. No key of the protocol is as long as maxForeignKeyLen, even including its folder.
	maxForeignKeys   = 1000
	maxForeignKeyLen = 2 * keys.MaxLen

	// maxStreamBytes limits the memory used to track streams (see streamID), because any agent can
	// invent streams by writing keys. Each stream takes about streamOverhead bytes plus the length
	// of its key. The limit is enough for 50 dispatches to each of 5,000 nodes.
	maxStreamBytes = 64 << 20
	streamOverhead = 128

	// foreignKeyRecheck is how long a foreign key is ignored before it is read again. By then, an
	// agent may have overwritten the key with a genuine value.
	foreignKeyRecheck = 10 * time.Second
)

// A ledger tracks what has been read from each node. From that it decides which keys of a listing
// are new and which may be deleted. It reads no clock and makes no requests.
type ledger struct {
	session      string // the ID of the session under which agents write
	fenceSession string // the ID of the fence session, or empty
	hasRunner    bool
	needsAck     func(node string) bool // see New
	log          *slog.Logger

	streams map[streamID]*progress
	fences  map[string]bool      // the acks that are the run's own fences, by full key
	foreign map[string]time.Time // when each foreign key was last seen, by full key

	streamBytes int // the approximate memory used by the streams map
}

// A streamID identifies a stream: the keys that one node writes for one dispatch.
type streamID struct {
	node     string
	dispatch string
}

func (e *entry) stream() streamID {
	return streamID{node: e.key.Node, dispatch: e.key.Dispatch}
}

// A progress records how far a stream has been read. It is created when the stream's ack is delivered.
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

// dropImpliedAcks removes, in place, each ack that is followed by another key of its stream. An
// agent writes its ack first, so the later key implies the ack, and the ack need not be read.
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

// hasEnded reports whether a stream can have no further output. With the runner, more output is
// always possible. A duplicate event starts a second copy of the job, and the exit may belong to
// that copy while the first copy keeps running.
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

// deletable returns the entries that are no longer needed in Consul. Fences are never delivered, so
// they do not count as read and are not deleted.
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

// markRead marks entries as read, and returns the messages to deliver. The entries must have their
// values, and must be in write order. listingIndex is the index of the listing that contained them.
func (l *ledger) markRead(entries []*entry, listingIndex uint64, now time.Time) []Message {
	var messages []Message
	for _, e := range entries {
		// Values are read after the listing, so a value can be newer than the listing.
		// The listing may then lack keys that the node wrote before that value. For
		// example, a second copy of the job writes the exit, the keys are listed, and
		// then the first copy writes more output and overwrites the exit. Skip such a
		// value: the next listing contains both the output and the exit.
		if e.pair.ModifyIndex > listingIndex {
			continue
		}

		// Check for a fence first. A fence is not held by the agents' session, so the next check
		// would mistake it for a foreign key.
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

// isFence reports whether e is an ack that the run itself has locked. The value of e must
// have been read.
func (l *ledger) isFence(e *entry) bool {
	return e.key.Kind == keys.Ack && l.fenceSession != "" && e.pair.Session == l.fenceSession
}

// appendMessages records e in the progress of its stream, and appends any new messages to messages.
// e must be a key that an agent wrote.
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
		// With the runner, -1 may be the exit status of a second copy of the job, which the first
		// copy will overwrite later. So an exit of -1 is not final. The key is read again with
		// every listing, but is delivered again only if it has changed.
		if p.exitIndex != 0 && e.pair.ModifyIndex == p.exitIndex {
			return messages
		}
		mayBeOverwritten := l.hasRunner && string(e.pair.Value) == "-1"
		p.exited = !mayBeOverwritten
		p.exitIndex = e.pair.ModifyIndex
	}

	return append(messages, Message{Key: e.key, Value: e.pair.Value, Incomplete: p.hasGap})
}

// addForeign remembers a key that does not belong to the run, and logs it with the given message if
// it is new. Once maxForeignKeys keys are known, new ones are neither remembered nor logged.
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
