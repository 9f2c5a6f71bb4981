package reader

import (
	"bytes"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/keys"
)

const (
	testSession = "the-session"
	testFolder  = "_rexec/" + testSession + "/"
	testIndex   = 9 // of every listing
)

// newTestLedger returns a ledger for a job without the runner, and the ledger's log.
func newTestLedger() (*ledger, *bytes.Buffer) {
	log := new(bytes.Buffer)
	return newLedger(testSession, false, nil, slog.New(slog.NewTextHandler(log, nil))), log
}

// newEntry returns an entry for a key that is relative to testFolder.
func newEntry(key string, pair *api.KVPair) *entry {
	return &entry{name: testFolder + key, key: keys.Parse(key, testSession), pair: pair}
}

// byAgent returns a value as an agent writes it.
func byAgent(value string) *api.KVPair {
	return &api.KVPair{Value: []byte(value), Session: testSession}
}

// agentEntries returns an entry that an agent has written for each key.
func agentEntries(names ...string) []*entry {
	var entries []*entry
	for _, name := range names {
		entries = append(entries, newEntry(name, byAgent("0")))
	}
	return entries
}

// isUnread reports whether the ledger wants the value of e, if a listing has only e.
func isUnread(l *ledger, e *entry, now time.Time) bool {
	return len(l.unread([]*entry{e}, now)) > 0
}

// checkEntries checks the keys of entries, relative to testFolder.
func checkEntries(t *testing.T, what string, entries []*entry, want ...string) {
	t.Helper()

	var got []string
	for _, e := range entries {
		got = append(got, strings.TrimPrefix(e.name, testFolder))
	}
	if !slices.Equal(got, want) {
		t.Errorf("%s: got %q, want %q", what, got, want)
	}
}

// checkLog checks that the log has one line for each message, in this order.
func checkLog(t *testing.T, log *bytes.Buffer, messages ...string) {
	t.Helper()

	lines := slices.Collect(strings.Lines(log.String()))
	if !slices.EqualFunc(lines, messages, strings.Contains) {
		t.Errorf("got the log %q, want lines with %q", lines, messages)
	}
}

// A ledgerStep is a listing with one key, and what the ledger should make of it.
type ledgerStep struct {
	name         string
	key          string
	pair         *api.KVPair
	wantSkipped  bool        // whether the value is not even read
	wantMessages []keys.Kind // if it is read
}

// runSteps gives the ledger one listing after another. They are so far apart that
// foreign keys are read again.
func runSteps(t *testing.T, l *ledger, steps []ledgerStep) {
	t.Helper()

	now := time.Now()
	for _, step := range steps {
		now = now.Add(foreignKeyRecheck)
		e := newEntry(step.key, step.pair)

		isSkipped := !isUnread(l, e, now)
		if isSkipped != step.wantSkipped {
			t.Errorf("%s: skipped = %v, want %v", step.name, isSkipped, step.wantSkipped)
		}
		if isSkipped {
			continue
		}

		var got []keys.Kind
		for _, message := range l.markRead([]*entry{e}, testIndex, now) {
			got = append(got, message.Key.Kind)
		}
		if !slices.Equal(got, step.wantMessages) {
			t.Errorf("%s: got the messages %v, want %v", step.name, got, step.wantMessages)
		}
	}
}

func TestLedgerDeliversEachKeyOfAgentOnce(t *testing.T) {
	ack := []keys.Kind{keys.Ack}
	output := []keys.Kind{keys.Output}
	exit := []keys.Kind{keys.Exit}
	l, log := newTestLedger()

	runSteps(t, l, []ledgerStep{
		{name: "ack under another session", key: "a/ack", pair: &api.KVPair{Session: "another"}},
		{name: "ack", key: "a/ack", pair: byAgent(""), wantMessages: ack},
		{name: "ack again", key: "a/ack", pair: byAgent(""), wantSkipped: true},

		{name: "chunk", key: "a/out/00000", pair: byAgent("x"), wantMessages: output},
		{name: "chunk again", key: "a/out/00000", pair: byAgent("x"), wantSkipped: true},
		{name: "chunk after a gap", key: "a/out/00002", pair: byAgent("x"), wantMessages: output},
		{name: "chunk that is too late", key: "a/out/00001", pair: byAgent("x"), wantSkipped: true},

		{name: "exit without a session", key: "a/exit", pair: new(api.KVPair)},
		{
			name: "exit that is newer than the listing",
			key:  "a/exit",
			pair: &api.KVPair{Session: testSession, ModifyIndex: testIndex + 1},
		},
		{name: "exit", key: "a/exit", pair: byAgent("0"), wantMessages: exit},
		{name: "exit again", key: "a/exit", pair: byAgent("0"), wantSkipped: true},
		{name: "chunk after the exit", key: "a/out/00003", pair: byAgent("x"), wantSkipped: true},

		{
			name:         "exit that implies the ack",
			key:          "b/exit",
			pair:         byAgent("0"),
			wantMessages: []keys.Kind{keys.Ack, keys.Exit},
		},
	})

	checkLog(t, log, "foreign key", "output is missing", "foreign key", "output after the exit")
}

func TestLedgerRereadsExitOfSecondCopyUnderRunner(t *testing.T) {
	exitAt := func(index uint64, status string) *api.KVPair {
		return &api.KVPair{Value: []byte(status), Session: testSession, ModifyIndex: index}
	}
	exit := []keys.Kind{keys.Exit}
	l, log := newTestLedger()
	l.hasRunner = true

	runSteps(t, l, []ledgerStep{
		{name: "ack", key: "a/ack", pair: byAgent(""), wantMessages: []keys.Kind{keys.Ack}},
		{name: "exit of the second copy", key: "a/exit", pair: exitAt(5, "-1"), wantMessages: exit},
		{name: "the same exit", key: "a/exit", pair: exitAt(5, "-1")},
		{name: "exit of the first copy", key: "a/exit", pair: exitAt(6, "0"), wantMessages: exit},
		{name: "the final exit again", key: "a/exit", pair: exitAt(6, "0"), wantSkipped: true},
		{name: "late chunk", key: "a/out/00000", pair: byAgent("x"), wantMessages: []keys.Kind{keys.Output}},
	})

	checkLog(t, log)
}

func TestLedgerDoesNotTakeFenceForForeignKey(t *testing.T) {
	l, log := newTestLedger()
	l.fenceSession = "the-fence-session"
	fence := &api.KVPair{Session: l.fenceSession}

	runSteps(t, l, []ledgerStep{
		{name: "fence", key: "a/ack", pair: fence},
		{name: "fence again", key: "a/ack", pair: fence, wantSkipped: true},
	})

	checkLog(t, log)
	checkEntries(t, "deletable keys", l.deletable([]*entry{newEntry("a/ack", nil)}))
}

func TestKeysThatArePassedOverDoNotHideTheRestOfAListing(t *testing.T) {
	l, _ := newTestLedger()
	now := time.Now()
	l.markRead(agentEntries("ended/exit"), testIndex, now)
	entries := []*entry{
		newEntry("ended/out/00000", byAgent("x")),
		newEntry("forged/ack", new(api.KVPair)),
		newEntry("newer/ack", &api.KVPair{Session: testSession, ModifyIndex: testIndex + 1}),
		newEntry("valid/ack", byAgent("")),
	}

	messages := l.markRead(l.unread(entries, now), testIndex, now)

	if len(messages) != 1 || messages[0].Key.Node != "valid" {
		t.Errorf("got the messages %v, want only the valid ack", messages)
	}
}

func TestUnreadKeysComeInWriteOrder(t *testing.T) {
	l, log := newTestLedger()
	now := time.Now()
	entries := agentEntries("a/ack", "a/exit", "a/out/100000", "a/out/fffff", "b/ack", "c/nonsense", "job")

	unread := l.unread(entries, now)
	checkEntries(t, "unread keys", unread, "a/out/fffff", "a/out/100000", "a/exit", "b/ack")
	checkLog(t, log, "unknown key")

	l.markRead(unread, testIndex, now)
	checkEntries(t, "unread keys after they were read", l.unread(entries, now))
}

func TestOnlyDeliveredKeysAreDeletable(t *testing.T) {
	l, _ := newTestLedger()
	l.markRead(agentEntries("a/ack", "a/out/00000"), testIndex, time.Now())
	entries := agentEntries("a/ack", "a/exit", "a/out/00000", "a/out/00001", "b/ack", "job")

	checkEntries(t, "deletable keys", l.deletable(entries), "a/ack", "a/out/00000")

	l.needsAck = func(node string) bool { return node == "a" }
	checkEntries(t, "deletable keys if the ack is needed", l.deletable(entries), "a/out/00000")

	l.needsAck = func(string) bool { return false }
	checkEntries(t, "deletable keys once it is not", l.deletable(entries), "a/ack", "a/out/00000")
}

func TestForeignKeyIsReadAgainOnlyAfterAWhile(t *testing.T) {
	l, _ := newTestLedger()
	now := time.Now()
	foreign := newEntry("a/exit", new(api.KVPair))
	l.markRead([]*entry{foreign}, testIndex, now)

	if isUnread(l, foreign, now) {
		t.Error("the key is read again at once, want it skipped")
	}
	if !isUnread(l, foreign, now.Add(foreignKeyRecheck)) {
		t.Errorf("the key is skipped after %v, want it read again", foreignKeyRecheck)
	}
}

func TestForeignKeyCannotFloodTheLog(t *testing.T) {
	l, log := newTestLedger()
	entries := agentEntries(strings.Repeat("x", 10*maxForeignKeyLen))
	now := time.Now()

	l.unread(entries, now)
	l.unread(entries, now)

	checkLog(t, log, "unknown key")
	if log.Len() > 2*maxForeignKeyLen {
		t.Errorf("the log has %d bytes, want the key shortened", log.Len())
	}
}

func TestForeignKeysAreBounded(t *testing.T) {
	l, _ := newTestLedger()

	for i := range 2 * maxForeignKeys {
		l.addForeign(fmt.Sprint("x", i), "unknown key", time.Now())
	}

	if len(l.foreign) != maxForeignKeys {
		t.Errorf("%d foreign keys are remembered, want %d", len(l.foreign), maxForeignKeys)
	}
}

// Whatever keys appear in the folder, and in whatever order, each stream is delivered as an agent writes it:
// one ack, then rising chunks with every gap marked, and one exit. Nothing comes from another session.
func FuzzLedgerDeliversEachStreamInOrder(f *testing.F) {
	// Each line has the keys that are written before a listing. "!" marks those of another session.
	seeds := []string{
		"job a/ack\na/out/00000=up a/exit=0\na/out/00001=late",
		"a/exit=0 a/out/fffff a/out/100000 b/out/00000",
		"a/out/00001\na/out/00000\na/out/00002\na/ack",
		"a/exit=-1\n\na/out/00000\na/exit=3\na/exit=4",
		"!a/ack !b/exit=0 c/ack\n!c/out/00000\nb/exit=0",
		"2/" + testSession + "/a/ack a/ack a/../b/ack a/out/1",
	}
	for _, seed := range seeds {
		f.Add(seed, true)
		f.Add(seed, false)
	}

	f.Fuzz(func(t *testing.T, script string, hasRunner bool) {
		l := newLedger(testSession, hasRunner, nil, slog.New(slog.DiscardHandler))
		folder := make(map[string]*api.KVPair)
		streams := make(deliveredStreams)
		now := time.Now()

		var index uint64
		for line := range strings.Lines(script) {
			index++
			now = now.Add(foreignKeyRecheck / 2)
			for _, word := range strings.Fields(line) {
				word, isForeign := strings.CutPrefix(word, "!")
				key, value, _ := strings.Cut(word, "=")
				folder[key] = &api.KVPair{Value: []byte(value), Session: testSession, ModifyIndex: index}
				if isForeign {
					folder[key] = &api.KVPair{Value: []byte(foreignValue), ModifyIndex: index}
				}
			}

			var listing []*entry
			for _, key := range slices.Sorted(maps.Keys(folder)) {
				listing = append(listing, newEntry(key, folder[key]))
			}
			for _, message := range l.markRead(l.unread(listing, now), index, now) {
				streams.check(t, message, hasRunner)
			}
		}
	})
}

// foreignValue is the value of keys under another session. No word of a script can have its space.
const foreignValue = "not by an agent"

// deliveredStreams has what a ledger has delivered of each stream.
type deliveredStreams map[streamID]*deliveredStream

type deliveredStream struct {
	nextChunk int
	hasGap    bool
	hasExited bool
}

// check adds a message, and checks that it may follow the earlier ones.
func (d deliveredStreams) check(t *testing.T, message Message, hasRunner bool) {
	t.Helper()

	key := message.Key
	id := streamID{node: key.Node, dispatch: key.Dispatch}
	isFirst := d[id] == nil
	if isFirst {
		d[id] = new(deliveredStream)
	}
	stream := d[id]

	// Under the runner, the exit may be that of a second copy of the job, while the first still prints.
	mayFollowExit := hasRunner && key.Kind == keys.Output

	switch {
	case key.Node == "" || string(message.Value) == foreignValue:
		t.Fatalf("got %+v, which no agent has written", message)
	case isFirst != (key.Kind == keys.Ack):
		t.Fatalf("got %+v, want an ack at the beginning of a stream and only there", message)
	case stream.hasExited && !mayFollowExit:
		t.Fatalf("got %+v after the exit", message)
	case key.Kind == keys.Output && key.Chunk < stream.nextChunk:
		t.Fatalf("got %+v, want chunk %d or a later one", message, stream.nextChunk)
	}

	if key.Kind == keys.Output {
		stream.hasGap = stream.hasGap || key.Chunk > stream.nextChunk
		stream.nextChunk = key.Chunk + 1
	}
	if key.Kind == keys.Exit {
		stream.hasExited = !hasRunner || string(message.Value) != "-1"
	}
	if message.Incomplete != stream.hasGap {
		t.Fatalf("got %+v, want Incomplete to be %v", message, stream.hasGap)
	}
}
