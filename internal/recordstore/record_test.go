package recordstore

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestUsedIDRefusesAnotherCommand(t *testing.T) {
	uses := map[string]func(*testCall){
		"a node is recorded":    func(first *testCall) { first.succeedOn("a") },
		"only an ack is left":   func(first *testCall) { first.leaveAcks("a") },
		"a call holds the lock": func(first *testCall) { first.lock() },
		"a call is at its gate": func(first *testCall) {
			first.begin("a").showAtGate(Approval)
			first.endSession()
		},
		"stopped": func(first *testCall) {
			first.lock()
			first.c.stop()
		},
		"swept": func(first *testCall) {
			first.succeedOn("a")
			first.c.expire()
		},
	}
	for name, use := range uses {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			use(c.newCall())
			other := c.newCall(withOtherCommand)

			checkError(t, other.preview(t.Context()), ErrConflict)
			checkError(t, other.waitUnlocked(t.Context()), ErrConflict)
			checkNames(t, "Acked", other.AckedNames())
		})
	}
}

func TestCallNoticesThatItsIDWasReusedForAnotherCommand(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().leaveAcks("a")
		c.delete("")
		c.newCall(withOtherCommand).succeedOn("b")

		checkError(t, call.waitUnlocked(t.Context()), ErrConflict)

		// Otherwise the call could kill the other command.
		checkEqual(t, "Head", call.view.Head, Head{})
		checkNames(t, "Acked", call.AckedNames())
	})
}

func TestForgedChecksumMatchesNoCommand(t *testing.T) {
	forgeries := map[string]func(*Head){
		"another salt":     func(h *Head) { h.Salt[0]++ },
		"another checksum": func(h *Head) { h.Checksum[len(h.Checksum)-1]++ },
		"no checksum":      func(h *Head) { h.Checksum = nil },
		"neither checksum nor salt": func(h *Head) {
			h.Checksum = nil
			h.Salt = nil
		},
	}
	for name, forge := range forgeries {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			c.newCall().succeedOn("a")
			hasReadBefore := c.read()

			c.editHead(forge)

			checkError(t, hasReadBefore.Read(t.Context()), ErrConflict)
			checkError(t, c.newCall().Read(t.Context()), ErrConflict)
		})
	}
}

func TestChecksumIsComputedOnceForAHead(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall().succeedOn("a")
		call := c.read()

		withOtherCommand(&call.view.call) // only another computation would notice

		checkError(t, call.Read(t.Context()), nil)
	})
}

func TestChecksumIsSaltedAndSlow(t *testing.T) {
	call := Call{Payload: []byte("secret")}
	first := newHead(call)
	second := newHead(call)

	if bytes.Equal(first.Checksum, second.Checksum) {
		t.Errorf("two records of a command have the checksum %x", first.Checksum)
	}
	checkEqual(t, "the bytes of the salt", len(first.Salt), 16)
	checkEqual(t, "Iterations", defaultIterations, 100_000)
}

func TestChecksumCoversEveryByteOfTheCommand(t *testing.T) {
	script := strings.Repeat("x", 512<<10)
	salt := make([]byte, saltSize)

	seen := make(map[string]bool)
	for _, end := range []string{"", " ", "\n", "a", "A", "\xfe", "\xff"} {
		sum := string(ChecksumOf([]byte(script+end), salt))
		if seen[sum] {
			t.Errorf("the script that ends with %q has the checksum of another", end)
		}
		seen[sum] = true
	}
}

func TestSimilarIDsHaveRecordsOfTheirOwn(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		long := longText[:200]
		ids := []string{"a", "A", "a ", "a/", "../a", "\xfe", "\xff", "\ufffd", long + "1", long + "2"}
		for _, id := range ids {
			call := c.read(withID(id))
			checkNames(t, "Acked", call.AckedNames())
			call.succeedOn("a")

			checkEqual(t, "the newest ID", c.list()[0].ID, id)
		}
	})
}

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

func TestForgedTextsOfTheHeadAreBounded(t *testing.T) {
	head, _ := parseHead(marshal(Head{ID: longText, User: longText, Reason: longText}))

	cut := longText[:maxTextLength]
	checkNames(t, "ID, User and Reason", []string{head.ID, head.User, head.Reason}, cut, cut, cut)

	for id, want := range map[string]bool{cut: true, longText: false} {
		head := Head{RawID: []byte(id), Created: midYear(1970)}
		isValid := head.belongsIn(recordName(id))
		checkEqual(t, fmt.Sprintf("a RawID of %d bytes is valid", len(id)), isValid, want)
	}
}
