package recordstore

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/nodes"
)

func TestDeselectingATargetLeavesTheRestOfItsGroup(t *testing.T) {
	const first, second = "1111111111111111", "2222222222222222"
	status := targetStatus{Selections: []string{first, second}, State: Pending}
	list := newTargetList()
	list.parsePage("targets/0", marshal([]targetGroup{{targetStatus: status, Names: []string{"a", "b"}}}))

	list.byName["a"].deselectBy(first)

	if got := list.byName["b"].Selections; !slices.Equal(got, status.Selections) {
		t.Errorf("b has the selections %q, want %q", got, status.Selections)
	}
}

func TestNewPageDoesNotReplaceOneAfterAGap(t *testing.T) {
	list := newTargetList()
	list.parsePage("targets/1", marshal([]targetGroup{{Names: []string{"a"}}}))

	if got := list.unusedKey(); got == "targets/1" {
		t.Errorf("the new page has the key %s, want an unused one", got)
	}
}

func TestSelectingATargetLeavesTheRestOfItsGroup(t *testing.T) {
	shared := append(make([]string, 0, 2), "2")
	member := target{targetStatus: targetStatus{Selections: shared}}

	member.selectBy(acceptedCall{Selection: "1"}, 0)

	checkNames(t, "the selections of the target", member.Selections, "1", "2")
	checkNames(t, "the selections of the group", shared, "2")
}

func TestPagesHaveALimitOfNamesAndOfBytes(t *testing.T) {
	tests := []struct {
		name                            string
		numNames, nameLength, wantPages int
	}{
		{name: "a full page", numNames: 500, nameLength: 8, wantPages: 1},
		{name: "one name more", numNames: 501, nameLength: 8, wantPages: 2},
		{name: "a full page of long names", numNames: 32, nameLength: 512, wantPages: 1},
		{name: "one long name more", numNames: 33, nameLength: 512, wantPages: 2},
		{name: "pages whose keys sort out of order", numNames: 12 * 32, nameLength: 512, wantPages: 12},
	}
	for _, tt := range tests {
		runWithCluster(t, tt.name, func(t *testing.T, c *cluster) {
			var names []string
			for i := range tt.numNames {
				names = append(names, fmt.Sprintf("%0*d", tt.nameLength, i))
			}
			last := len(names) - 1

			// The last name is added to pages that were read.
			call := c.newCall().begin(names[:last]...)
			call.endSession()
			call.begin(names[last])

			checkEqual(t, "the number of pages", len(c.keys(targetsFolder)), tt.wantPages)
			checkNames(t, "Awaited", c.read().view.Awaited(), names...)
		})
	}
}

func TestPageKeepsEachStatusApart(t *testing.T) {
	changes := map[string]func(*targetStatus){
		"1":          func(*targetStatus) {},
		"2, as 1":    func(*targetStatus) {},
		"Selections": func(s *targetStatus) { s.Selections = []string{"1111111111111111"} },
		"MaxNodes":   func(s *targetStatus) { s.MaxNodes = 1 },
		"down":       func(s *targetStatus) { s.State = Down },
		"silent":     func(s *targetStatus) { s.State = Silent },
		"skipped":    func(s *targetStatus) { s.State = Skipped },
		"Reason":     func(s *targetStatus) { s.Reason.Detail = "why" },
		"WasListed":  func(s *targetStatus) { s.WasListed = true },
		"WasMissed":  func(s *targetStatus) { s.WasMissed = true },
	}
	written := newTargetList()
	for _, name := range slices.Sorted(maps.Keys(changes)) {
		status := targetStatus{Selections: []string{digestOf(nil)}, State: Pending}
		changes[name](&status)
		written.findOrAdd(name).targetStatus = status
	}
	value := written.pages[0].value()

	read := newTargetList()
	checkEqual(t, "the page is valid", read.parsePage("targets/0", value), true)

	for name, want := range written.byName {
		checkEqual(t, name, read.byName[name], want)
	}
	checkEqual(t, "the number of groups", strings.Count(string(value), `"Names"`), len(changes)-1)
}

func TestParsePageRefusesWhatNoWriterWrites(t *testing.T) {
	const valid = `[{"Selections":["0123456789abcdef"],"MaxNodes":1,"State":"down","Names":["a"]}]`
	tests := []struct{ name, old, forged string }{
		{name: "no group", old: valid, forged: `[]`},
		{name: "no name", old: `["a"]`, forged: `[]`},
		{name: "too many names", old: `["a"]`, forged: string(marshal(fleet(maxPageTargets + 1)))},
		{name: "no state", old: `down`, forged: ``},
		{name: "an unknown state", old: `down`, forged: `done`},
		{name: "a state without a selection", old: `"0123456789abcdef"`, forged: ``},
		{name: "a selection that is no digest", old: `abcdef`, forged: ``},
		{name: "a negative limit", old: `:1`, forged: `:-1`},
		{name: "a wrong type", old: `:1`, forged: `:"1"`},
	}
	isValid := func(value string) bool {
		list := newTargetList()
		return list.parsePage("targets/0", []byte(value))
	}

	checkEqual(t, "the original is valid", isValid(valid), true)
	for _, tt := range tests {
		checkEqual(t, tt.name+" is valid", isValid(strings.Replace(valid, tt.old, tt.forged, 1)), false)
	}
}

func TestParsePageTidiesAForgedPage(t *testing.T) {
	const first, second = "1111111111111111", "2222222222222222"
	forged := targetStatus{Selections: []string{second, first}, State: Down, Reason: longReason}
	list := newTargetList()

	list.parsePage("targets/0", marshal([]targetGroup{{targetStatus: forged, Names: []string{"a"}}}))
	list.parsePage("targets/1", marshal([]targetGroup{{Names: []string{"a"}}}))

	want := targetStatus{Selections: []string{first, second}, State: Down, Reason: cutReason}
	checkEqual(t, "the status", list.byName["a"].targetStatus, want)
}

var (
	longReason = nodes.Reason{Code: nodes.Code(longText), Detail: longText}
	cutReason  = nodes.Reason{Code: longReason.Code[:100], Detail: longText[:100]}
)

func TestReasonIsCutBeforeItIsWritten(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().lock()

		call.writer.SetTargets([]Target{{Name: "a", State: Down, Reason: longReason}})
		call.flush()

		if page := c.get(targetsFolder + "0"); !strings.Contains(page, string(marshal(cutReason))) {
			t.Errorf("got the page %s, want it to have %+v", page, cutReason)
		}
	})
}

func TestNodeIsAwaitedWhileAnySelectionHasIt(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		web := c.newCall(withService("web")).begin("done", "both", "excluded", "only-web")
		web.save(succeeded, "done")
		web.finish()
		db := c.newCall(withService("db")).begin("both", "excluded", "only-db", "retired")

		db.writer.SetUnselected([]string{"both", "retired"})
		db.writer.SetExcluded([]string{"excluded"})
		db.finish()

		checkNames(t, "Awaited by web", c.read(withService("web")).view.Awaited(), "both", "only-web")
		checkNames(t, "Awaited by db", c.read(withService("db")).view.Awaited(), "only-db")
		checkCounts(t, c.status().Counts, Counts{nodes.StateSucceeded: 1, nodes.StatePending: 3})
	})
}

func TestHighestMaxNodesDecidesWhetherANodeIsAwaited(t *testing.T) {
	tests := []struct {
		first, second int // 0 is no limit
		wantWaiting   int
	}{
		{first: 1, second: 1, wantWaiting: 0},
		{first: 1, second: 2, wantWaiting: 1},
		{first: 2, second: 1, wantWaiting: 1},
		{first: 1, second: 0, wantWaiting: 1},
		{first: 0, second: 1, wantWaiting: 1},
	}
	for _, tt := range tests {
		runWithCluster(t, fmt.Sprint(tt.first, " then ", tt.second), func(t *testing.T, c *cluster) {
			c.newCall().succeedOn("a")

			c.newCall(withMaxNodes(tt.first)).begin("b").finish()
			c.newCall(withMaxNodes(tt.second)).begin("b").finish()

			checkEqual(t, "the waiting nodes", c.status().Counts[nodes.StatePending], tt.wantWaiting)
		})
	}
}

func TestOnlySelectionsByNameAreLimited(t *testing.T) {
	const numCalls = maxSelections + 5

	for option, want := range map[string]int{"WithNodes": maxSelections, "WithFilter": numCalls} {
		var node target
		for _, value := range fleet(numCalls) {
			call := newAcceptedCall(Call{Options: []Option{{Name: option, Values: []string{value}}}})
			node.selectBy(call, 0)
			node.selectBy(call, 0)
		}

		checkEqual(t, "the selections with "+option, len(node.Selections), want)
	}
}

func TestRecordRemembersExactNames(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().begin("left", "retired")
		call.writer.SetTargets([]Target{{Name: "left", State: Down}, {Name: "typo", State: Down}})
		call.writer.SetExcluded([]string{"retired", "excluded"})
		call.save(running, "Started")

		found := c.read()

		wasListed := map[string]bool{
			"left": true, "retired": true, "typo": false, "excluded": false, "Started": false,
		}
		for name, want := range wasListed {
			checkEqual(t, "WasListed "+name, found.WasListed(name), want)
			checkEqual(t, "Knows "+name, found.Knows(name), true)
			checkEqual(t, "Knows "+name+" in capitals", found.Knows(strings.ToUpper(name)), false)
		}
	})
}
