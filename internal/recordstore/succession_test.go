package recordstore

import (
	"net/http"
	"testing"
	"time"

	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/deploygroup"
)

func (c *cluster) readSuccession(id, rollbackOf string) (*Succession, error) {
	own := Successor{ID: id, Group: "web", RollbackOf: rollbackOf}
	return ReadSuccession(c.t.Context(), c.newClient(), testPrefix, own)
}

func (c *cluster) succession(id, rollbackOf string) *Succession {
	c.t.Helper()
	s, err := c.readSuccession(id, rollbackOf)
	must(c.t, err)
	return s
}

func (call *testCall) supersede(s *Succession) (bool, error) {
	group := s.History.After(s.own.ID, deploygroup.Catalog{})
	return call.Supersede(call.c.t.Context(), call.session, s, group)
}

// deploy makes a run of the group, which leaves the command running on a node.
func (c *cluster) deploy(id string) {
	c.t.Helper()
	call := c.newCall(withID(id)).begin("a")
	isAccepted, err := call.supersede(c.succession(id, ""))
	must(c.t, err)
	checkEqual(c.t, id+" is accepted", isAccepted, true)
	call.save(running, "a")
	call.finish()
}

func TestSuccessorStopsTheNewestRunAndInheritsItsNodes(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.deploy(testID)
		checkEqual(t, "the newer run at first", c.succession("undo", testID).NewerThanRolledBack(), "")

		c.deploy("second")
		s := c.succession("undo", testID)
		checkEqual(t, "the newer run", s.NewerThanRolledBack(), "second")
		checkEqual(t, "the successor", s.RolledBack.successor(), "second")
		checkEqual(t, "a is suspect", s.History.Group.Changed.Of("a").IsSuspect, true)
		checkNames(t, "the unended runs", s.History.Unended, testID, "second")
		checkEqual(t, "the runs to stop", s.ToSupersede(), []*Predecessor{s.find("second")})
	})
}

// Otherwise such runs would in time displace one whose command is still running.
func TestGroupForgetsARunWhoseCommandsHaveEnded(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.deploy("hanging")
		c.deploy(testID)
		c.newCall().succeedOn("a")

		checkNames(t, "the unended runs", c.succession("next", "").History.Unended, "hanging")
	})
}

func TestSuccessorLeavesNoKeyInADeletedRecord(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.deploy(testID)
		c.delete("")

		c.deploy("second")

		checkNames(t, "the keys", c.keys(""))
	})
}

func TestGroupIsReadConsistently(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.deploy(testID)
		mayBeStale := func(r *http.Request) bool {
			return r.URL.Path == "/v1/kv/"+c.store.groupKey("web") && !r.URL.Query().Has("consistent")
		}
		c.always(mayBeStale, exectest.Deny)

		checkEqual(t, "the newest run", c.succession("second", "").History.Group.Newest(), testID)
	})
}

func TestReadOfTheGroupOutlastsAnOutageOnlyIfConsulWasReached(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.read()
		time.AfterFunc(20*time.Second, c.always(nil, exectest.RefuseConnection))

		_, err := c.readSuccession(testID, "")
		checkError(t, err, consul.ErrUnavailable)

		own := Successor{ID: testID, Group: "web"}
		_, err = ReadSuccession(t.Context(), call.store.client, testPrefix, own)
		checkError(t, err, nil)
	})
}

func TestGroupThatNoCallCouldReadIsNotStored(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.deploy(testID)
		call := c.newCall(withID("second")).begin("a")
		invalid := deploygroup.Group{Runs: []string{longText}}

		_, err := call.Supersede(t.Context(), call.session, c.succession("second", ""), invalid)

		checkError(t, err, ErrInvalid)
		checkEqual(t, "the newest run", c.succession("third", "").History.Group.Newest(), testID)
	})
}

func TestSuccessorReplacesAStopMarkWithAnImpossibleTime(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.deploy(testID)
		c.put(stopKey, `{"At":"2000-01-01T00:00:00+24:00"}`)

		c.deploy("second")

		checkEqual(t, "the successor", c.predecessor().successor(), "second")
	})
}

func TestSupersedeFailsIfAnythingHasChanged(t *testing.T) {
	tests := []struct {
		name   string
		change func(*testCall, *Succession)
		want   error
	}{
		{name: "resumed", change: func(call *testCall, _ *Succession) { call.c.newCall().lock() }},
		{name: "stopped", change: func(call *testCall, _ *Succession) { call.c.markStopped() }},
		{name: "group", change: func(call *testCall, s *Succession) { call.c.server.Delete(s.groupKey()) }},
		{
			name:   "own lock",
			change: func(call *testCall, _ *Succession) { call.endSession() },
			want:   consul.ErrSessionLost,
		},
		{
			name:   "own stop",
			change: func(call *testCall, _ *Succession) { call.c.server.Put(call.store.key(stopKey), nil) },
			want:   consul.ErrSessionLost,
		},
	}
	for _, test := range tests {
		runWithCluster(t, test.name, func(t *testing.T, c *cluster) {
			c.deploy(testID)
			call := c.newCall(withID("second")).begin("a")
			s := c.succession("second", "")
			test.change(call, s)

			isAccepted, err := call.supersede(s)
			checkError(t, err, test.want)
			checkEqual(t, "it is accepted", isAccepted, false)
			checkEqual(t, "the successor", c.predecessor().successor(), "")
		})
	}
}

func TestOnlyALaterDeployOvertakesARunOutsideOfTheGroup(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.deploy("earlier")
		c.newCall().succeedOn("a")
		checkEqual(t, "overtaken at first", c.succession(testID, "").IsOwnRunOvertaken(c.peek()), false)
		checkEqual(t, "the newer run at first", c.succession("undo", testID).NewerThanRolledBack(), "")

		c.deploy("later")
		checkEqual(t, "overtaken", c.succession(testID, "").IsOwnRunOvertaken(c.peek()), true)
		checkEqual(t, "the newer run", c.succession("undo", testID).NewerThanRolledBack(), "later")
	})
}

func TestRunThatHasStartedNoNodeIsNotOvertaken(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall().begin("a").endSession()

		c.deploy("later")

		checkEqual(t, "overtaken", c.succession(testID, "").IsOwnRunOvertaken(c.peek()), false)
	})
}

func TestDamagedGroupIsNotTakenForAnEmptyOne(t *testing.T) {
	for name, damage := range map[string]func(*cluster){
		"its key": func(c *cluster) { c.server.Put(c.succession("second", "").groupKey(), []byte("{")) },
		"its run": func(c *cluster) { c.delete(headKey) },
	} {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			c.deploy(testID)
			damage(c)
			_, err := c.readSuccession("second", "")
			checkError(t, err, ErrInvalid)
		})
	}
}
