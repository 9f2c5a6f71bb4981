package deploys

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// This file tests services that die after their node's first wait, in rollouts that watch all services.

const (
	sixOfDB = "db db db db db db"
	lostDB  = "unhealthy (check service:db-0 is critical: service db was passing before the command"

	// afterTheWait is when a node's own wait is over, and the next one is not.
	afterTheWait = minHealthyTime + 3*time.Second
)

// late returns a change that happens after the node's first wait.
func (do change) late() change {
	return func(f *fleet, node string) { f.after(afterTheWait, func() { do(f, node) }) }
}

// toAll returns a change that happens to all the named nodes, whichever node causes it.
func (do change) toAll(names string) change {
	return func(f *fleet, _ string) {
		for node := range strings.FieldsSeq(names) {
			do(f, node)
		}
	}
}

// becomes returns a change to these instances; see provide.
func becomes(instances string) change {
	return func(f *fleet, node string) { f.provideOn(node, instances) }
}

func (f *fleet) undoPatch(id string, more ...consulexec.Option) *call {
	return f.start(id, "v0", slices.Concat(patching, options{consulexec.WithRollbackOf("patch")}, more)...)
}

// checkFailed checks which nodes have failed, as in "n1 n2".
func (c *call) checkFailed(want string) {
	c.t.Helper()
	var failed []string
	for _, node := range c.wait().Nodes {
		if node.State == consulexec.StateFailed {
			failed = append(failed, node.Node)
		}
	}
	if got := strings.Join(failed, " "); got != want {
		c.t.Errorf("%s has failed on %q, want %q: %v", c.ID(), got, want, c.wait().Err())
	}
}

func TestServiceThatDiesLateHaltsTheRollout(t *testing.T) {
	t.Parallel()
	for name, dies := range map[string]change{
		"critical":                  killsDB,
		"deregistered":              leaves(),
		"beside a service it added": becomes("db!,added"),
	} {
		for _, id := range []string{"", "patch"} {
			runOnLayout(t, name+" "+id, sixOfDB, func(_ *testing.T, f *fleet) {
				f.on("v1", dies.late().script())

				patch := f.patch(id, oneByOne).mustFail(consulexec.ErrHalted)

				patch.checkErrorSays("n1: unhealthy", "service db was passing before the command")
				patch.checkFailed("n1 n2 n3")
				f.checkReleases("v1 v1 v1 v0 v0 v0")
			})
		}
	}
}

func TestServiceThatThePatchStartsExcusesNoDeath(t *testing.T) {
	t.Parallel()
	for name, layout := range map[string]string{
		"one node has it already": "db,added db db db db db",
		"it was critical":         strings.Repeat("db,added! ", 6),
	} {
		runOnLayout(t, name, layout, func(_ *testing.T, f *fleet) {
			f.on("v1", change(func(f *fleet, node string) {
				f.provideOn(node, "db,added")
				killsDB.late()(f, node)
			}).script())

			f.patch("patch", oneByOne).mustFail(consulexec.ErrHalted).checkFailed("n1 n2 n3")
		})
	}
}

func TestEachWaitLooksAtTheFirstThreeNodesOfItsServices(t *testing.T) {
	t.Parallel()
	const layout = "db db db db db - db db db"
	tests := map[string]struct {
		dead, during string
		more         options
		want         string // the releases
	}{
		"two of them":            {dead: "n1 n3 n4", during: "n5", want: "v1 v1 v1 v1 v1 v0 v0 v0 v0"},
		"only for its services":  {dead: "n1 n3", during: "n6", want: "v1 v1 v1 v1 v1 v1 v1 v0 v0"},
		"later nodes at the end": {dead: "n1 n4", during: "n5", want: "v1 v1 v1 v1 v1 v1 v1 v1 v1"},
		"by the time of their start": {
			dead: "n9 n8", during: "n5", more: options{named("n9 n8 n7 n1 n2 n3 n5 n4")},
			want: "v1 v1 v1 v0 v1 v0 v1 v1 v1",
		},
	}
	for name, test := range tests {
		runOnLayout(t, name, layout, func(_ *testing.T, f *fleet) {
			f.on("v1", killsDB.toAll(test.dead).script(), test.during)

			patch := f.patch("patch", with(test.more, oneByOne)...)

			patch.checkFailed(strings.Join(slices.Sorted(strings.FieldsSeq(test.dead)), " "))
			f.checkReleases(test.want)
		})
	}
}

func TestPollAfterAGateLooksAtTheFirstNodesOfItsServices(t *testing.T) {
	t.Parallel()
	tests := map[string]struct{ layout, want string }{
		"the approved batch does not start": {layout: sixOfDB, want: "v1 v1 v1 v0 v0 v0"},
		"unless it lacks the service":       {layout: "db db db - db db", want: "v1 v1 v1 v1 v0 v0"},
	}
	for name, test := range tests {
		runOnLayout(t, name, test.layout, func(_ *testing.T, f *fleet) {
			diesAtGate := atGate("n4", func() { killsDB.toAll("n1 n2")(f, "") })

			f.patch("patch", oneByOne, diesAtGate).mustFail(consulexec.ErrHalted).checkFailed("n1 n2")

			f.checkReleases(test.want)
		})
	}
}

func TestLastWaitLooksAtAllFinishedNodes(t *testing.T) {
	t.Parallel()
	const layout = "db db db db - zk zk"
	diesBeforeTheEnd := killsDB.toAll("n3 n4").script()

	runOnLayout(t, "all have started", layout, func(_ *testing.T, f *fleet) {
		f.on("v1", diesBeforeTheEnd, "n7")

		f.patch("patch", oneByOne).mustFail().checkFailed("n3 n4")
	})
	runOnLayout(t, "the rest are in maintenance", layout, func(_ *testing.T, f *fleet) {
		setsInstance("", api.HealthMaint).toAll("n6 n7")(f, "")
		f.on("v1", diesBeforeTheEnd, "n5")

		patch := f.patch("patch", oneByOne, withoutDown).mustFail()

		patch.checkFailed("n3 n4")
		patch.checkTakesLessThan(5*(minHealthyTime+2*time.Second) + healthyDeadline)
	})
	runOnLayout(t, "the rest are held", "db db db db - zk zk!", func(_ *testing.T, f *fleet) {
		f.on("v1", diesBeforeTheEnd, "n7")

		f.patch("patch", oneByOne).mustFail(consulexec.ErrHalted).checkFailed("n3 n4")
	})
	runOnLayout(t, "the rest go down after the wait", "db db db db - -", func(_ *testing.T, f *fleet) {
		f.on("v1", diesBeforeTheEnd, "n5")
		lastLeaves := consulexec.WithGate(func(_ context.Context, next []string, _ *consulexec.Result) error {
			if next[0] == "n6" {
				f.Leave("n6")
			}
			return nil
		})

		f.patch("patch", oneByOne, withoutDown, lastLeaves).mustFail().checkFailed("n3 n4")
	})
}

func TestSomeLateLossesHaltNothing(t *testing.T) {
	t.Parallel()
	drainsDB := setsInstance("db-0", api.HealthMaint)
	degradesDB := setsInstance("db-0", api.HealthWarning)
	tests := map[string]struct {
		layout string
		during change // the last batch
	}{
		"one death":            {layout: sixOfDB, during: killsDB.to("n1")},
		"less than a quarter":  {layout: sixOfDB + " db db db", during: killsDB.toAll("n4 n5")},
		"maintenance":          {layout: sixOfDB, during: drainsDB.toAll("n1 n2")},
		"a warning":            {layout: sixOfDB, during: degradesDB.toAll("n1 n2")},
		"one of two instances": {layout: "db,db db,db db,db", during: killsDB.toAll("n1 n2")},
		"roles move": {
			layout: "replica replica primary primary", during: becomes("primary").toAll("n1 n2"),
		},
		"a short outage": {layout: sixOfDB, during: func(f *fleet, _ string) {
			killsDB.toAll("n1 n2 n3")(f, "")
			f.after(healthyDeadline/2, func() { repairsDB.toAll("n1 n2 n3")(f, "") })
		}},
	}
	for name, test := range tests {
		runOnLayout(t, name, test.layout, func(_ *testing.T, f *fleet) {
			f.on("v1", test.during.script(), f.names[len(f.names)-1])

			f.patch("patch", oneByOne).mustSucceed()
		})
	}
}

func TestNodeThatLostAServiceLateLosesItsVerification(t *testing.T) {
	t.Parallel()
	run := func(name string, test func(*fleet)) {
		runOnLayout(t, name, sixOfDB, func(_ *testing.T, f *fleet) {
			f.on("v1", killsDB.toAll("n1 n2").script(), "n3")
			f.patch("patch", oneByOne).mustFail(consulexec.ErrHalted).checkFailed("n1 n2")
			test(f)
		})
	}

	run("in repeated calls", func(f *fleet) {
		repairsDB(f, "n1")
		f.patch("patch", oneByOne).mustFail(consulexec.ErrHalted).checkErrorSays("n2: " + lostDB)

		repairsDB(f, "n2")
		f.patch("patch", oneByOne).mustSucceed()
	})
	run("in a rollback", func(f *fleet) {
		f.on("v0", repairsDB.script(), "n1")

		f.undoPatch("undo", oneByOne).mustFail(consulexec.ErrHalted).checkFailed("n2")
	})
	run("unless it is excluded", func(f *fleet) {
		f.patch("patch", oneByOne, consulexec.WithoutNodes("n1", "n2")).mustSucceed()
	})
}

func TestOverlappingCallDoesNotClearALateFailure(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "", "db db db db db -", func(_ *testing.T, f *fleet) {
		otherFails := consulexec.WithGate(func(_ context.Context, next []string, _ *consulexec.Result) error {
			if next[0] == "n6" && f.releaseOf("n6") == "v0" {
				killsDB.toAll("n4 n5")(f, "")
				f.patch("patch", oneByOne, gate(0, nil)).checkFailed("n4 n5")
				repairsDB(f, "n5")
			}
			return nil
		})

		f.patch("patch", oneByOne, otherFails).mustFail().checkFailed("n4")
	})
}

func TestRunThatHasSucceededIgnoresLaterDeaths(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "", "db db db -", func(_ *testing.T, f *fleet) {
		f.patch("patch", named("n1 n2 n3")).mustSucceed()
		killsDB.toAll("n1 n2")(f, "")

		f.patch("patch", named("n1 n2 n3")).mustSucceed()
		f.patch("patch", named("n1 n2 n3 n4")).mustFail().checkFailed("n1 n2")
	})
}

func TestRollbackMustRepairWhatDiedAfterItsRun(t *testing.T) {
	t.Parallel()
	run := func(name string, test func(*fleet)) {
		runOnLayout(t, name, "db db db", func(_ *testing.T, f *fleet) {
			f.patch("patch").mustSucceed()
			killsDB.toAll("n1 n2 n3")(f, "")
			test(f)
		})
	}

	run("it does", func(f *fleet) {
		f.on("v0", repairsDB.script())

		f.undoPatch("undo").mustSucceed()
	})
	run("the survivor goes last, as the dry run predicts", func(f *fleet) {
		repairsDB(f, "n1")
		f.on("v0", repairsDB.script())
		undo := with(patching, oneByOne, consulexec.WithRollbackOf("patch"))

		_, err := f.newCaller().prepare("undo", "v0", undo...).Plan(f.t.Context())
		must(f.t, err)
		f.start("undo", "v0", undo...).mustSucceed().checkBatches("n2 | n3 | n1")
	})
	run("and stays untouched if the others are not repaired", func(f *fleet) {
		repairsDB.toAll("n1 n2")(f, "")

		f.undoPatch("undo", oneByOne).mustBeHeld("can't spare n1, n2").checkBatches("n3")
	})
	run("it does not", func(f *fleet) {
		f.undoPatch("undo").mustFail().checkFailed("n1 n2 n3")

		repairsDB.toAll("n1 n2")(f, "")
		f.undoPatch("undo").mustFail().checkErrorSays("n3: " + lostDB)

		repairsDB(f, "n3")
		f.undoPatch("undo").mustSucceed()
	})
}

func TestRollbackMayRemoveAnInstanceThatItsRunAdded(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "", "db,db db,db db,db", func(_ *testing.T, f *fleet) {
		f.on("v1", becomes("db,db,db").script())
		f.patch("patch").mustSucceed()
		f.on("v0", becomes("db,db").script())
		f.on("v0", leaves(exectest.WithService("db")).script(), "n3")

		rollback := f.undoPatch("undo").mustFail()

		rollback.checkFailed("n3")
		rollback.checkErrorSays("only 1 of the 2 instances")
	})
}

func TestWaitNamesOnlyTheNodesWhoseServicesItWatches(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "", "db db db", func(t *testing.T, f *fleet) {
		var waits []string
		note := consulexec.OnEvent(func(event consulexec.Event) {
			if event.Type == consulexec.EventHealthWait {
				waits = append(waits, strings.Join(event.Nodes, " "))
			}
		})

		f.patch("patch", oneByOne, note, named("n1 n2")).mustSucceed()
		f.patch("patch", oneByOne, note, named("n1 n2 n3")).mustSucceed()

		if want := []string{"n1", "n2", "", "n3"}; !slices.Equal(waits, want) {
			t.Errorf("the waits have named %q, want %q", waits, want)
		}
	})
}

// With so many nodes, most polls are brief.
func TestLateDeathsInALargeFleet(t *testing.T) {
	t.Parallel()
	runOnFleet(t, "", 120, func(_ *testing.T, f *fleet) {
		f.on("v1", setsInstance(service, api.HealthCritical).late().script())

		patch := f.patch("patch", consulexec.WithBatches("1", "10%")).mustFail(consulexec.ErrHalted)

		if len(patch.batches) > 3 {
			f.t.Errorf("got the batches %q, want at most three", patch.batches)
		}
	})
}
