package recordstore

import (
	"errors"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
)

// readList returns all that List yields.
func (c *cluster) readList() ([]*Status, error) {
	var statuses []*Status
	var errs []error
	for status, err := range List(c.t.Context(), c.newClient(), testPrefix) {
		if err != nil {
			errs = append(errs, err)
			continue
		}
		statuses = append(statuses, status)
	}
	return statuses, errors.Join(errs...)
}

func (c *cluster) list() []*Status {
	c.t.Helper()
	statuses, err := c.readList()
	must(c.t, err)
	return statuses
}

func idsOf(statuses []*Status) []string {
	var ids []string
	for _, status := range statuses {
		ids = append(ids, status.ID)
	}
	return ids
}

func TestListReadsFromTheNewestRecordAsFarAsNeeded(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		// Ten records are read at a time. The newest ten share an hour, and the others have one each.
		ids := fleet(80)
		for i, id := range slices.Backward(ids) {
			c.newCall(withID(id)).lock()
			time.Sleep(time.Second)
			if i >= 10 {
				time.Sleep(time.Hour)
			}
		}

		forAll := c.countRequests(func() { checkNames(t, "the IDs", idsOf(c.list()), ids...) })
		forFirst := c.countRequests(func() {
			for range List(t.Context(), c.newClient(), testPrefix) {
				break
			}
		})

		checkEqual(t, "the requests for all", forAll, 1+4+8) // the hours, their entries and the records
		checkEqual(t, "the requests for the first", forFirst, 3)
	})
}

func TestListIgnoresStaleAndForeignEntriesOfTheIndex(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall(withID("older")).succeedOn("a")
		c.newCall().succeedOn("a")
		deleted := layout{prefix: testPrefix, name: recordName("deleted")}
		for _, key := range []string{
			c.store.startedKey(time.Unix(8*3600, 0)), // as texts, these hours sort after the current one
			c.store.startedKey(time.Unix(9*3600, 0)),
			deleted.startedKey(time.Now()),
			c.store.startedIndex() + "foreign/key",
			c.store.startedIndex() + "9/1-foreign",
			c.store.root() + "foreign/head",
		} {
			c.server.Put(key, nil)
		}
		c.newCall(withID("newer")).succeedOn("a")

		checkNames(t, "the IDs", idsOf(c.list()), "newer", testID, "older")
	})
}

func TestListContinuesOnlyAfterADamagedRecord(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall(withID("older")).succeedOn("a")
		c.newCall().begin("a")
		c.put(summaryKey, "?")

		statuses, err := c.readList()
		checkError(t, err, ErrInvalid)
		checkNames(t, "the IDs after a damaged record", idsOf(statuses), "older")

		c.once(c.readsOf(nodesFolder), exectest.Deny)
		statuses, err = c.readList()
		checkError(t, err, consul.ErrPermissionDenied)
		checkNames(t, "the IDs after another error", idsOf(statuses))
	})
}

func TestListReadsNodesOnlyIfTheSummaryIsNotEnough(t *testing.T) {
	tests := []struct {
		name        string
		setUp       func(*cluster)
		wantAllKeys bool
	}{
		{
			name:        "a small success",
			setUp:       func(c *cluster) { c.newCall().succeedOn(fleet(100)...) },
			wantAllKeys: true,
		},
		{
			name:  "a large success",
			setUp: func(c *cluster) { c.newCall().succeedOn(fleet(101)...) },
		},
		{name: "locked", setUp: func(c *cluster) { c.newCall().begin("a").save(succeeded, "a") }},
		{name: "stopped at a gate", setUp: func(c *cluster) {
			c.newCall(withBatches).begin("a").showAtGate(Health)
			c.stop()
			c.takeOver()
		}},
		{name: "a checkpoint was cut short", wantAllKeys: true, setUp: func(c *cluster) {
			call := c.newCall().leaveAcks("a")
			c.once(startingWith(2, transactions), exectest.Deny)
			checkError(c.t, call.checkpoint(c.t.Context()), consul.ErrPermissionDenied)
		}},
		{name: "swept", setUp: func(c *cluster) {
			c.newCall().succeedOn("a")
			c.expire()
		}},
		{name: "no summary", wantAllKeys: true, setUp: func(c *cluster) {
			c.newCall().succeedOn("a")
			c.delete(summaryKey)
		}},
		{name: "the summary is ahead", wantAllKeys: true, setUp: func(c *cluster) {
			c.newCall().succeedOn("a")
			c.newCall().leaveAcks("b")
			c.takeOver()
			c.edit(summaryKey, `"Counts":{`, `"IsAhead":true,"Counts":{"failed":1,`)
		}},
	}
	for _, tt := range tests {
		runWithCluster(t, tt.name, func(t *testing.T, c *cluster) {
			tt.setUp(c)
			want := c.status()

			var got *Status
			numRequests := c.countRequests(func() { got = c.list()[0] })

			checkEqual(t, "has read all keys", numRequests > 3, tt.wantAllKeys)
			for _, status := range []*Status{got, want} {
				status.Nodes = nil
			}
			checkEqual(t, "the status", string(marshal(got)), string(marshal(want)))
		})
	}
}

func TestListReportsALockedRecordWithoutAHead(t *testing.T) {
	withCluster(t, func(_ *testing.T, c *cluster) {
		c.newCall().begin("a")

		c.delete(headKey)

		c.checkReadersFail(ErrInvalid)
	})
}

func TestListTellsAHiddenIndexFromAnEmptyOne(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		checkNames(t, "the IDs", idsOf(c.list()))

		c.once(func(r *http.Request) bool { return !isListing(r) }, exectest.Deny)
		_, err := c.readList()

		checkError(t, err, consul.ErrPermissionDenied)
	})
}

func TestListSurvivesOddAnswers(t *testing.T) {
	answers := map[string]exectest.Action{
		"results without keys": editAnswer("[", "[null,{},"),
		"a rollback":           exectest.Respond(http.StatusConflict, `{"Errors":[{"What":"busy"}]}`),
	}
	for name, answer := range answers {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			c.newCall().succeedOn("a")
			c.once(transactions, answer)

			checkNames(t, "the IDs", idsOf(c.list()), testID)
		})
	}
}

func TestListKeepsTheKeysOfRecordsApart(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall(withID("finished")).succeedOn("a")
		c.newCall(withID("waiting")).succeedOn("a").showAtGate(Health)
		c.newCall(withID("locked")).lock()

		waits := make(map[string]Condition)
		for _, status := range c.list() {
			waits[status.ID] = status.Wait.For
		}

		checkEqual(t, "the waits", waits,
			map[string]Condition{"finished": "", "waiting": Health, "locked": ""})
	})
}
