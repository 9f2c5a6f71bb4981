package recordstore

import (
	"testing"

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
