package deploys

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// This file tests groups whose key, or whose previous run's record, is not as the calls have left it.

const groupsFolder = "_rexec/ids/groups/"

var groupKey = groupsFolder + hashOf(service)

func recordFolder(id string) string { return "_rexec/ids/" + hashOf(id) + "/" }

func hashOf(name string) string {
	hash := sha256.Sum256([]byte(name))
	return hex.EncodeToString(hash[:16])
}

// setField changes one field of the JSON object in a key.
func (f *fleet) setField(key, field string, value any) {
	f.t.Helper()
	pair, _, err := f.Client().KV().Get(key, nil)
	if err != nil || pair == nil {
		f.t.Fatalf("read %s: got %v and the error %v, want a value", key, pair, err)
	}

	var object map[string]any
	must(f.t, json.Unmarshal(pair.Value, &object))
	object[field] = value

	text, err := json.Marshal(object)
	must(f.t, err)
	f.Put(key, text)
}

func TestDamagedGroupSaysHowToRecover(t *testing.T) {
	t.Parallel()
	forge := func(field string, value any) func(*fleet) {
		return func(f *fleet) { f.setField(groupKey, field, value) }
	}
	head := recordFolder("deploy-v1") + "head"
	tests := map[string]func(*fleet){
		"empty":                  func(f *fleet) { f.Put(groupKey, nil) },
		"not JSON":               func(f *fleet) { f.Put(groupKey, []byte("{")) },
		"no runs":                forge("Runs", nil),
		"a huge ID":              forge("Runs", [][]byte{make([]byte, 501)}),
		"too many runs to read":  forge("Unended", slices.Repeat([][]byte{[]byte("x")}, 1000)),
		"a part of a hash":       forge("Changed", []map[string]any{{"Nodes": []byte("short")}}),
		"the record is damaged":  func(f *fleet) { f.Put(head, []byte("{")) },
		"the record has no head": func(f *fleet) { f.Delete(head) },
	}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(t *testing.T, f *fleet) {
			f.on("v1", fails)
			f.deploy("v1").mustFail(consulexec.ErrHalted)
			test(f)

			_, err := f.plan("v2")
			checkErrorIs(t, err, consulexec.ErrInvalidRecord)
			f.rollBack("v1").mustBeRefused(consulexec.ErrInvalidRecord)
			refused := f.deploy("v2").mustBeRefused(consulexec.ErrInvalidRecord)
			refused.checkErrorSays(fmt.Sprintf("delete the key %q", groupKey), "under a new ID")
			f.checkReleases("v1 v0")

			f.Delete(groupKey)
			f.deploy("v3").mustSucceed()
			f.checkReleases("v3 v3")
		})
	}
}

func TestKeyOfANewerReleaseIsNotCalledDamaged(t *testing.T) {
	t.Parallel()
	tests := map[string]string{"group": groupKey, "record": recordFolder("deploy-v1") + "head"}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(t *testing.T, f *fleet) {
			f.deploy("v1").mustSucceed()
			f.setField(test, "Version", 99)

			refused := f.deploy("v2").mustBeRefused(consulexec.ErrInvalidRecord)

			refused.checkErrorSays("use a newer release")
			if text := refused.wait().Err().Error(); strings.Contains(text, "delete") {
				t.Errorf("got the error %q, want no advice to delete anything", text)
			}
		})
	}
}

func TestGroupMayHaveUnknownFields(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.deploy("v1").mustSucceed()
		f.setField(groupKey, "Added", true)

		f.deploy("v2").mustSucceed()

		f.checkSupersededBy("deploy-v1", "deploy-v2")
	})
}

func TestStopWorksInADamagedGroup(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.on("v1", hangs)
		f.cancelDeployAt("n1", "v1")
		f.Put(groupKey, []byte("{"))

		f.stop("deploy-v1")

		f.checkRecorded("deploy-v1", "n1", consulexec.StateKilled)
	})
}

func TestForgedIDIsQuotedAndBlocksNoDeploy(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.deploy("v1").mustSucceed()
		f.setField(groupKey, "Runs", [][]byte{[]byte("\x1b[2J")})

		f.rollBack("v1").mustBeRefused(consulexec.ErrSuperseded).checkErrorSays(`"\x1b[2J"`)
		f.deploy("v2").mustSucceed()

		f.checkReleases("v2 v2")
	})
}

func TestForgedSuspectsEscapeNeitherTheSelectionNorTheFloor(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		f.deploy("v1", consulexec.WithNodes("n1")).mustSucceed()
		var hashes []byte
		for _, name := range f.names {
			hash := sha256.Sum256([]byte(name))
			hashes = append(hashes, hash[:8]...)
		}
		suspects := map[string]any{"Service": service, "IsSuspect": true, "Nodes": hashes}
		f.setField(groupKey, "Changed", []any{suspects})

		keepsThree := consulexec.WithMinAvailable("3")
		next := f.deploy("v2", allAtOnce, keepsThree, consulexec.WithNodeRegexp("n[123]"))

		next.mustSucceed().checkBatches("n2 | n3 | n1")
	})
}

func TestDeletingTheGroupRevivesNoOlderRun(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.deploy("v1").mustSucceed()
		c := f.newCaller()
		c.deploy("v2", testutil.AtFirstWait(c.cancel)).mustFail(context.Canceled)
		f.Delete(groupKey)

		f.deploy("v1").mustBeRefused(consulexec.ErrStopped, consulexec.ErrSuperseded)
		f.rollBack("v1").mustBeRefused(consulexec.ErrSuperseded)

		// This deploy does not know the one before, and cannot mark it.
		f.deploy("v3").mustSucceed()
		f.deploy("v2").mustBeRefused(consulexec.ErrSuperseded)
		f.rollBack("v2").mustBeRefused(consulexec.ErrSuperseded)
		f.checkReleases("v3 v3")
	})
}

func TestNewestDeployOutlivesTheDeletionOfItsGroup(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.cancelDeployAt("n1", "v1")

		f.Delete(groupKey)
		f.deploy("v1").mustSucceed()
		f.checkReleases("v1 v1")

		f.Delete(groupKey)
		f.rollBack("v1").mustSucceed()
		f.checkReleases("v0 v0")
	})
}

func TestRollbackCanBeResumedAfterTheDeletionOfItsGroup(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.deploy("v1").mustSucceed()
		f.rollBack("v1", consulexec.WithNodes("n1")).mustSucceed()
		f.Delete(groupKey)

		f.rollBack("v1", consulexec.WithNodes("n2")).mustSucceed()

		f.checkReleases("v0 v0")
	})
}

func TestAllNodesAreChangedAndNoneIsSuspectWithoutTheNewestRecord(t *testing.T) {
	t.Parallel()
	withFleet(t, 3, func(t *testing.T, f *fleet) {
		f.failOnSecondNode()
		_, err := f.Client().KV().DeleteTree(recordFolder("deploy-v1"), nil)
		must(t, err)

		f.on("v2", fails)
		f.deploy("v2").mustFail(consulexec.ErrHalted).checkBatches("n1")
		f.rollBack("v2").mustSucceed().checkBatches("n1 | n2 n3")

		f.checkReleases("v0 v0 v0")
	})
}

// idle lets time pass without a deploy. Then a call outside the group sweeps the records.
func (f *fleet) idle(duration time.Duration) {
	f.t.Helper()
	time.Sleep(duration)

	// Even a call that finds no node sweeps, and this one leaves the releases alone.
	f.start("sweep", "none", consulexec.WithNodeRegexp("^none$")).mustFail(consulexec.ErrNoTargets)
}

func TestRollbackAfterQuietWeeksTakesOnlyTheChangedNodes(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		history func(*fleet)
		want    string // the batches of the rollback
	}{
		"a success": {
			history: func(f *fleet) { f.deploy("v1").mustSucceed() },
			want:    "n1",
		},
		"a rollback": {
			history: func(f *fleet) {
				f.failOnSecondNode()
				f.rollBack("v1").mustSucceed()
			},
			want: "n1",
		},
		"a cancelled deploy": {
			history: func(f *fleet) { f.cancelDeployAt("n2", "v1", oneByOne) },
			want:    "n2 | n1",
		},
		"a success without a changed node": {
			history: func(f *fleet) {
				f.on("v1", fails, "n3")
				f.deploy("v1", oneByOne).mustFail(consulexec.ErrHalted)
				f.KillAgent("n3")
				f.deploy("fix", withoutDown).mustSucceed()
				f.StartAgent("n3")
			},
			want: "n3",
		},
	}
	for name, test := range tests {
		for _, days := range []time.Duration{9, 60} {
			runOnFleet(t, fmt.Sprintf("%s, %d days", name, 2*days), 4, func(_ *testing.T, f *fleet) {
				test.history(f)
				f.idle(days * day)
				f.idle(days * day) // this sweep could delete what the first has left

				f.on("v2", fails)
				f.deploy("v2").mustFail(consulexec.ErrHalted)

				f.rollBack("v2").mustSucceed().checkBatches(test.want)
			})
		}
	}
}

func TestExpiredRecordIsSweptOnceItIsNotTheNewest(t *testing.T) {
	t.Parallel()
	tests := map[string]func(*fleet){
		"it has a successor":   func(f *fleet) { f.deploy("v2").mustSucceed() },
		"its group is damaged": func(f *fleet) { f.Put(groupKey, []byte("{")) },
		"its group is deleted": func(f *fleet) {
			_, err := f.Client().KV().Delete(groupKey, nil)
			must(f.t, err)
		},
	}
	for name, test := range tests {
		runOnFleet(t, name, 2, func(t *testing.T, f *fleet) {
			f.deploy("v1").mustSucceed()
			f.idle(9 * day)
			f.deploy("v1").mustBeRefused(consulexec.ErrIDExpired)
			if nodes := f.status("deploy-v1").Nodes; len(nodes) != 2 {
				t.Errorf("the newest record has the nodes %v, want both", nodes)
			}

			test(f)
			f.idle(2 * day)

			if nodes := f.status("deploy-v1").Nodes; len(nodes) != 0 {
				t.Errorf("the record has the nodes %v, want none", nodes)
			}
		})
	}
}

func TestNewestDeployCanBeRolledBackAfterItsExpiry(t *testing.T) {
	t.Parallel()
	tests := map[string]func(*fleet){
		"it is stopped": func(f *fleet) { f.stop("deploy-v1") },
		"the sweep cannot read the group": func(f *fleet) {
			f.Fault(exectest.Fault{
				Match: exectest.Path(http.MethodGet, "/v1/kv/"+groupKey),
				Times: 1,
				Do:    exectest.Respond(http.StatusInternalServerError, "No cluster leader"),
			})
		},
	}
	for name, test := range tests {
		runOnFleet(t, name, 3, func(_ *testing.T, f *fleet) {
			f.failOnSecondNode()
			test(f)
			f.idle(9 * day)

			f.rollBack("v1").mustSucceed()

			f.checkReleases("v0 v0 v0")
		})
	}
}

func TestDeployFollowsACancelledRunThatHasExpired(t *testing.T) {
	t.Parallel()
	withFleet(t, 2, func(_ *testing.T, f *fleet) {
		f.cancelDeployAt("n2", "v1")
		time.Sleep(40 * 24 * time.Hour)

		f.deploy("v2").mustSucceed()

		f.checkReleases("v2 v2")
		f.checkSupersededBy("deploy-v1", "deploy-v2")
	})
}
