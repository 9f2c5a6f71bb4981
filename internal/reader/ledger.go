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
	// maxStrangers bounds how many keys of strangers the ledger remembers.
	maxStrangers = 1000

	// strangerPause is how long a stranger's key is left alone before it is
	// read again: an agent may have overwritten it.
	strangerPause = 10 * time.Second
)

// ledger records what was read of each node. It decides which keys of a listing
// are new. It has no clock.
type ledger struct {
	session   string
	hasRunner bool
	keepsAcks bool
	log       *slog.Logger
	fences    string // the session of the fences, if there is one
	sources   map[source]*progress
	fenced    map[string]bool      // keys that are fences
	foreign   map[string]time.Time // keys of other programs, and when they were read
}

// A source is what one node writes for one dispatch.
type source struct{ node, dispatch string }

func (e *entry) source() source { return source{e.Key.Node, e.Key.Dispatch} }

// progress is how far a source has been read.
type progress struct {
	acked   bool
	exited  bool
	copied  uint64 // the index of an exit of -1, which the job's first copy may overwrite
	missing bool   // a chunk was not there
	next    int    // the number of the first chunk not yet read
}

func newLedger(session string, hasRunner, keepsAcks bool, log *slog.Logger) *ledger {
	return &ledger{
		session:   session,
		hasRunner: hasRunner,
		keepsAcks: keepsAcks,
		log:       log,
		sources:   make(map[source]*progress),
		fenced:    make(map[string]bool),
		foreign:   make(map[string]time.Time),
	}
}

// isOver reports whether a node has nothing more to say for a dispatch. Under the runner
// the exit may be that of a second copy of the job, while the first one goes on.
func (l *ledger) isOver(p *progress) bool { return p.exited && !l.hasRunner }

// unread returns the entries of a listing that have not been read yet, in the
// order in which each node wrote them.
func (l *ledger) unread(entries []*entry, now time.Time) (fresh []*entry) {
	for _, e := range entries {
		switch {
		case e.Key.Kind == keys.Job:
		case e.Key.Kind == keys.Unknown:
			l.addStranger(e.name, "unknown key", now)
		case l.isUnread(e, now):
			fresh = append(fresh, e)
		}
	}
	slices.SortFunc(fresh, inOrder)
	needed := fresh[:0]
	for i, e := range fresh { // any further key of a node stands for its ack
		if e.Key.Kind != keys.Ack || i+1 == len(fresh) || fresh[i+1].source() != e.source() {
			needed = append(needed, e)
		}
	}
	return needed
}

func (l *ledger) isUnread(e *entry, now time.Time) bool {
	if read, ok := l.foreign[e.name]; ok && now.Sub(read) < strangerPause || l.fenced[e.name] {
		return false
	}
	p := l.sources[e.source()]
	if p != nil && l.isOver(p) && e.Key.Kind == keys.Output && e.Key.Chunk >= p.next {
		l.addStranger(e.name, "output after the exit", now)
	}
	return !l.isRead(e)
}

// isRead reports whether an entry was read as a node's own, or says nothing new.
func (l *ledger) isRead(e *entry) bool {
	p := l.sources[e.source()]
	switch {
	case p == nil:
		return false
	case e.Key.Kind == keys.Ack:
		return p.acked
	case e.Key.Kind == keys.Exit:
		return p.exited
	}
	return l.isOver(p) || e.Key.Chunk < p.next
}

// read returns the entries that were read, and may be deleted.
func (l *ledger) read(entries []*entry) (read []*entry) {
	for _, e := range entries {
		if l.isRead(e) && !(l.keepsAcks && e.Key.Kind == keys.Ack) {
			read = append(read, e)
		}
	}
	return read
}

// inOrder sorts entries by node and dispatch, and then in the order in which
// the node wrote them: ack, output by number, exit. (Consul sorts "exit" before "out",
// and chunk 100000 before fffff.)
func inOrder(a, b *entry) int {
	return cmp.Or(
		strings.Compare(a.Key.Node, b.Key.Node),
		strings.Compare(a.Key.Dispatch, b.Key.Dispatch),
		cmp.Compare(a.Key.Kind, b.Key.Kind),
		cmp.Compare(a.Key.Chunk, b.Key.Chunk),
	)
}

// record marks entries as read and returns a Record of each. Agents write under the
// run's session. A key of another session is a fence, or a stranger's.
//
// A value can be newer than the listing of its key, whose index is given. Then the
// listing may lack what the node wrote before it: output, if a second copy of the job had
// written the exit first. The next listing has both.
func (l *ledger) record(entries []*entry, index uint64, now time.Time) []Record {
	var records []Record
	for _, e := range entries {
		if e.pair.ModifyIndex > index {
			continue
		}
		if e.Key.Kind == keys.Ack && l.fences != "" && e.pair.Session == l.fences {
			l.fenced[e.name] = true
			continue
		}
		if e.pair.Session != l.session {
			l.addStranger(e.name, "foreign key", now)
			continue
		}
		p := l.sources[e.source()]
		if p == nil {
			p = new(progress)
			l.sources[e.source()] = p
		}
		if !p.acked {
			p.acked = true
			records = append(records, Record{Key: keys.Key{Node: e.Key.Node, Dispatch: e.Key.Dispatch, Kind: keys.Ack}})
		}
		switch e.Key.Kind {
		case keys.Ack:
			continue
		case keys.Exit:
			if p.copied != 0 && e.pair.ModifyIndex == p.copied {
				continue
			}
			p.exited, p.copied = !l.hasRunner || string(e.pair.Value) != "-1", e.pair.ModifyIndex
		case keys.Output:
			if e.Key.Chunk > p.next {
				p.missing = true
				l.log.Warn("output is missing", "node", e.Key.Node, "from", p.next, "before", e.Key.Chunk)
			}
			p.next = e.Key.Chunk + 1
		}
		records = append(records, Record{Key: e.Key, Value: e.pair.Value, Incomplete: p.missing})
	}
	return records
}

// addStranger remembers a key that does not belong to the run, and logs it the first
// time.
func (l *ledger) addStranger(key, why string, now time.Time) {
	_, known := l.foreign[key]
	if !known && len(l.foreign) == maxStrangers {
		return
	}
	l.foreign[key] = now
	if !known {
		l.log.Warn(why, "key", key)
	}
}
