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
	testBase    = "_rexec/" + testSession + "/"
)

// testEntry returns the entry for a key under testBase.
func testEntry(path string) *entry {
	return &entry{key: keys.Parse(path, testSession), name: testBase + path}
}

func ownPair(v string) *api.KVPair { return &api.KVPair{Value: []byte(v), Session: testSession} }

// newTestLedger returns a ledger and the texts that it logs.
func newTestLedger() (l *ledger, logged *bytes.Buffer) {
	logged = new(bytes.Buffer)
	return newLedger(testSession, false, false, slog.New(slog.NewTextHandler(logged, nil))), logged
}

// TestLedgerRecord reads keys one after the other and looks at the records.
func TestLedgerRecord(t *testing.T) {
	l, logged := newTestLedger()
	now := time.Now()
	for _, step := range []struct {
		key    string
		pair   *api.KVPair
		want   string // kinds of the records
		unread bool   // before
	}{
		{"a/ack", &api.KVPair{Session: "another"}, "", true},
		{"a/ack", ownPair(""), "ack", true},
		{"a/ack", ownPair(""), "", false},
		{"a/out/00000", ownPair("x"), "out", true},
		{"a/out/00000", ownPair("x"), "", false},
		{"a/out/00002", ownPair("x"), "out", true}, // 1 is missing
		{"a/out/00001", ownPair("x"), "", false},   // and too late now
		{"a/exit", new(api.KVPair), "", true},
		{"a/exit", &api.KVPair{Session: testSession, ModifyIndex: 10}, "", true}, // newer than the listing
		{"a/exit", ownPair("0"), "exit", true},
		{"a/exit", ownPair("0"), "", false},
		{"a/out/00003", ownPair("x"), "", false},
		{"b/exit", ownPair("0"), "ack exit", true}, // the ack was left out
	} {
		now = now.Add(foreignKeyRecheck) // a stranger's key is read again
		e := testEntry(step.key)
		e.pair = step.pair
		if unread := len(l.unread([]*entry{e}, now)) > 0; unread != step.unread {
			t.Errorf("%s: unread %v, want %v", step.key, unread, step.unread)
		}
		if !step.unread {
			continue
		}
		var kinds []string
		for _, rec := range l.record([]*entry{e}, 9, now) {
			kinds = append(kinds, rec.Key.Kind.String())
		}
		if got := strings.Join(kinds, " "); got != step.want {
			t.Errorf("%s: records %s, want %s", step.key, got, step.want)
		}
	}
	want := []string{"foreign key", "output is missing", "foreign key", "output after the exit", ""}
	if got := strings.Split(logged.String(), "\n"); !slices.EqualFunc(got, want, strings.Contains) {
		t.Errorf("logged %q, want %q", got, want)
	}
}

// TestLedgerUnread looks at what is new in a listing. It comes in the order in which nodes wrote it.
func TestLedgerUnread(t *testing.T) {
	l, logged := newTestLedger()
	now := time.Now()
	var entries []*entry
	for _, path := range []string{"a/ack", "a/exit", "a/out/100000", "a/out/fffff", "b/ack", "c/nonsense", "job"} {
		e := testEntry(path)
		e.pair = ownPair("0")
		entries = append(entries, e)
	}
	fresh := l.unread(entries, now)
	var paths []string
	for _, e := range fresh {
		paths = append(paths, strings.TrimPrefix(e.name, testBase))
	}
	if want := []string{"a/out/fffff", "a/out/100000", "a/exit", "b/ack"}; !slices.Equal(paths, want) {
		t.Errorf("unread %v, want %v", paths, want)
	}
	if got := logged.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, "unknown key") {
		t.Errorf("logged %s, want one unknown key", got)
	}
	l.record(fresh, 9, now)
	if fresh := l.unread(entries, now); len(fresh) != 0 {
		t.Errorf("after they were recorded, %d are unread", len(fresh))
	}
}

// TestStrangers checks that a stranger's key is found once, and is not read in each
// listing.
func TestStrangers(t *testing.T) {
	l, _ := newTestLedger()
	now := time.Now()
	exit := testEntry("a/exit")
	exit.pair = new(api.KVPair)
	l.record([]*entry{exit}, 9, now)
	if len(l.unread([]*entry{exit}, now)) > 0 {
		t.Error("the key is read again at once")
	}
	if len(l.unread([]*entry{exit}, now.Add(foreignKeyRecheck))) == 0 {
		t.Error("the key is never read again, although its node may have overwritten it")
	}
	for i := range 2 * maxForeignKeys {
		l.addForeign(fmt.Sprint("x", i), "unknown key", now)
	}
	if len(l.foreign) != maxForeignKeys {
		t.Errorf("%d strangers are remembered, want %d", len(l.foreign), maxForeignKeys)
	}
}
