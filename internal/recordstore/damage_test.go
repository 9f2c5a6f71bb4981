package recordstore

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestUnusableHeadIsRefusedByAll(t *testing.T) {
	forgeries := map[string]func(*Head){
		"an older version":                  func(h *Head) { h.Version-- },
		"a newer version":                   func(h *Head) { h.Version++ },
		"no ID":                             func(h *Head) { h.ID = "" },
		"no name of the run":                func(h *Head) { h.RunName = "" },
		"a path before the name of the run": func(h *Head) { h.RunName = "../" + h.RunName },
		"shell code after the name":         func(h *Head) { h.RunName += "\nreboot" },
		"shell code within the name":        func(h *Head) { h.RunName = "`reboot`" + h.RunName[8:] },
	}
	for name, forge := range forgeries {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			c.newCall().succeedOn("a")

			c.editHead(forge)

			checkError(t, c.newCall().waitUnlocked(t.Context()), ErrInvalid)
			checkError(t, c.newCall().preview(t.Context()), ErrInvalid)
			checkError(t, c.newCall().RequestStop(t.Context()), ErrInvalid)
			c.checkReadersFail(ErrInvalid)
		})
	}
}

func TestRestOfARecordIsNotTakenForAnUnusedID(t *testing.T) {
	for _, rest := range []string{lockKey, summaryKey, stopKey, nodeKey("a")} {
		runWithCluster(t, rest, func(t *testing.T, c *cluster) {
			c.newCall().succeedOn("a")
			c.stop()
			value := c.get(rest)

			c.delete("")
			c.put(rest, value)

			c.checkReadersFail(ErrInvalid)
			checkError(t, c.newCall().waitUnlocked(t.Context()), ErrInvalid)
			checkError(t, c.newCall().RequestStop(t.Context()), ErrInvalid)
			checkEqual(t, "the stop mark exists", c.has(stopKey), true)
		})
	}
}

// Deleting a record may run the command again, so no error advises that.
func TestWordingOfAnUnusableHead(t *testing.T) {
	tests := []struct {
		name       string
		version    int
		isReadOnly bool
		wantEnd    string
	}{
		{name: "newer", version: version + 1, wantEnd: "use a newer release"},
		{name: "older", version: version - 1, wantEnd: fmt.Sprint("only ", version)},
		{name: "older, read", version: version - 1, isReadOnly: true, wantEnd: fmt.Sprint("only ", version)},
		{name: "damaged, read", version: version, isReadOnly: true, wantEnd: `"head" is not valid`},
		{name: "no version, read", isReadOnly: true, wantEnd: `"head" is not valid`},
	}
	for _, tt := range tests {
		runWithCluster(t, tt.name, func(t *testing.T, c *cluster) {
			c.put(headKey, fmt.Sprintf(`{"Version":%d,"ID":{}}`, tt.version))
			read := c.newCall().Read
			if tt.isReadOnly {
				read = c.peekAtNodes
			}

			err := read(t.Context())

			if !strings.HasSuffix(fmt.Sprint(err), tt.wantEnd) {
				t.Errorf("got the error %v, want it to end with %q", err, tt.wantEnd)
			}
		})
	}
}

func TestWordingNamesOnlyAnIDThatBelongsToTheRecord(t *testing.T) {
	record := newContents(layout{name: recordName(testID)})

	for id, want := range map[string]bool{testID: true, "forged": false} {
		text := record.describe(Head{ID: id, Created: time.Now()})
		checkEqual(t, text+" has the ID", strings.Contains(text, id), want)
	}
}

// A call continues wherever that is safe, but a reader must not guess.
func TestDamagedKeyFailsReadersAndLosesNoNode(t *testing.T) {
	put := func(key, value string) func(*cluster) {
		return func(c *cluster) { c.put(key, value) }
	}
	editHead := func(change func(*Head)) func(*cluster) {
		return func(c *cluster) { c.editHead(change) }
	}
	tests := []struct {
		name        string
		damage      func(*cluster)
		wantRefusal error
	}{
		{name: "the head of another ID", damage: editHead(func(h *Head) { h.ID = "other" })},
		{name: "the head of another raw ID", damage: editHead(func(h *Head) { h.RawID = []byte{0xff} })},
		{name: "the year 9000", damage: editHead(func(h *Head) { h.Created = midYear(9000) })},
		{
			name:        "the year 1969",
			damage:      editHead(func(h *Head) { h.Created = midYear(1969) }),
			wantRefusal: ErrExpired,
		},
		{name: "a negative TTL", damage: editHead(func(h *Head) { h.TTL = -1 }), wantRefusal: ErrExpired},
		{name: "the lock", damage: put(lockKey, `{"Session":"ids"}`)},
		{name: "the name of a node", damage: put(nodesFolder+"not hex", "{}")},
	}
	for _, tt := range tests {
		runWithCluster(t, tt.name, func(t *testing.T, c *cluster) {
			c.newCall().succeedOn("a")

			tt.damage(c)

			c.checkReadersFail(ErrInvalid)
			call := c.newCall()
			checkError(t, call.waitUnlocked(t.Context()), tt.wantRefusal)
			checkNames(t, "Acked", call.AckedNames(), "a")

			c.markStopped()
			checkError(t, call.waitUnlocked(t.Context()), nil)
		})
	}
}

func TestUnreadableValueDoesNotCountAsAMissingKey(t *testing.T) {
	values := map[string]string{
		"empty":     "",
		"no JSON":   "?",
		"null":      "null",
		"oversized": strings.Repeat("?", maxListSize+1),
	}
	refusals := map[string]error{
		nodeKey("a"):        nil,
		summaryKey:          nil,
		stopKey:             nil,
		headKey:             ErrInvalid,
		targetsFolder + "0": ErrInvalid,
		callsFolder + "0":   ErrInvalid,
	}
	for key, wantRefusal := range refusals {
		for name, value := range values {
			runWithCluster(t, key+"/"+name, func(t *testing.T, c *cluster) {
				c.newCall().succeedOn("a")

				c.put(key, value)

				c.checkReadersFail(ErrInvalid)
				call := c.newCall()
				checkError(t, call.waitUnlocked(t.Context()), wantRefusal)
				if key == headKey {
					return
				}
				checkNames(t, "Acked", call.AckedNames(), "a")
				checkEqual(t, "is stopped", call.StoppedBy != nil, key == stopKey)

				c.stop()
				checkError(t, call.waitUnlocked(t.Context()), nil)
			})
		}
	}
}

func TestWordingCutsTheNameOfAForgedKey(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall().succeedOn("a")
		c.put(nodesFolder+longText, "{}")

		_, err := c.readStatus()

		checkError(t, err, ErrInvalid)
		checkAtMost(t, "the length of the error", len(fmt.Sprint(err)), len(longText))
	})
}

func midYear(year int) time.Time { return time.Date(year, time.July, 1, 0, 0, 0, 0, time.UTC) }

func TestReadersRefuseValuesThatNoCallCouldWrite(t *testing.T) {
	limits := map[string]int{
		headKey:       32 << 10,
		nodesFolder:   32 << 10,
		targetsFolder: 384 << 10,
		callsFolder:   384 << 10,
	}
	for prefix, limit := range limits {
		runWithCluster(t, prefix, func(t *testing.T, c *cluster) {
			c.newCall().succeedOn("a")
			key := c.keys(prefix)[0]
			padded := fmt.Sprintf("%*s", limit, c.get(key))

			c.put(key, padded)
			_, err := c.readStatus()
			checkError(t, err, nil)

			c.put(key, padded+" ")
			_, err = c.readStatus()
			checkError(t, err, ErrInvalid)
		})
	}
}

func TestKeysOfLaterReleasesAreIgnored(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall().succeedOn("a")
		want := c.status()

		for _, key := range []string{"stopped", "header", nodeKey("a") + "/x", "targets/0/x", "calls/0/x"} {
			c.put(key, strings.Repeat("?", maxValueSize+1))
		}

		checkEqual(t, "the status", c.status(), want)
		checkError(t, c.newCall().waitUnlocked(t.Context()), nil)
	})
}
