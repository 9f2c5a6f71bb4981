package reader

import (
	"bytes"
	"fmt"
	"log/slog"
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

func TestForeignKeysAreBounded(t *testing.T) {
	l, _ := newTestLedger()

	for i := range 2 * maxForeignKeys {
		l.addForeign(fmt.Sprint("x", i), "unknown key", time.Now())
	}

	if len(l.foreign) != maxForeignKeys {
		t.Errorf("%d foreign keys are remembered, want %d", len(l.foreign), maxForeignKeys)
	}
}
