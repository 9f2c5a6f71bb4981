package deploys

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// This file tests the floors of the services, in rollouts that watch all of them.

var (
	inPairs     = consulexec.WithBatches("2")
	liftsFloors = consulexec.WithMinAvailable("0")

	killsDB   = setsInstance("db-0", api.HealthCritical)
	repairsDB = setsInstance("db-0", api.HealthPassing)
)

// to returns a change that happens to the named node, whichever node causes it.
func (do change) to(node string) change {
	return func(f *fleet, _ string) { do(f, node) }
}

// mustBeHeld checks that a floor has halted the call, and that its error says all of these texts.
func (c *call) mustBeHeld(texts ...string) *call {
	c.t.Helper()
	c.mustFail(consulexec.ErrHalted, consulexec.ErrMinAvailable).checkErrorSays(texts...)
	return c
}

// checkPatchIsHeld checks that a floor halts a patch after these batches, as its dry run predicts.
func (f *fleet) checkPatchIsHeld(batches, reason string, more ...consulexec.Option) {
	f.t.Helper()
	_, err := f.newCaller().prepare("patch", "v1", with(patching, more...)...).Plan(f.t.Context())
	if !errors.Is(err, consulexec.ErrMinAvailable) || !strings.Contains(err.Error(), reason) {
		f.t.Errorf("the dry run has the error %v, want ErrMinAvailable and %q", err, reason)
	}
	f.patch("patch", more...).mustBeHeld(reason).checkBatches(batches)
}

func TestFloorHoldsTheNodesOfADamagedService(t *testing.T) {
	t.Parallel()
	const lastOfPair = "service db can't spare n1, because it serves on only 1 of 2 nodes "
	tests := map[string]struct {
		layout        string
		before        change
		options       options
		batches, says string
	}{
		"a pair": {layout: "db db! -", batches: "n2 | n3", says: lastOfPair + "(critical on n2)"},
		"a quorum": {
			layout: "zk zk zk! -", batches: "n3 | n4",
			says: "service zk can't spare n1, n2, because it serves on only 2 of 3 nodes (critical on n3)",
		},
		"a quorum of seven": {layout: "zk! zk! zk! zk zk zk zk", batches: "n1 | n2 n3", says: "4 of 7 nodes"},
		"names ignore case": {layout: "db DB! -", batches: "n2 | n3", says: lastOfPair},
		"a partner that is not selected": {
			layout: "db db! -", options: options{consulexec.WithoutNodes("n2")},
			batches: "n3", says: lastOfPair + "(critical on n2)",
		},
		"whose agent is down": {
			layout: "db db -", before: func(f *fleet, _ string) { f.KillAgent("n2") },
			options: options{withoutDown}, batches: "n3", says: lastOfPair + "(down on n2)",
		},
		"or that is in maintenance": {
			layout: "db db -", before: setsInstance("", api.HealthMaint).to("n2"),
			options: options{withoutDown}, batches: "n3", says: lastOfPair + "(critical on n2)",
		},
		"another service of a broken node": {
			layout: "db,mq! db!,mq", says: lastOfPair + "(critical on n2); service mq can't spare n2",
		},
	}
	for name, test := range tests {
		runOnLayout(t, name, test.layout, func(_ *testing.T, f *fleet) {
			if test.before != nil {
				test.before(f, "")
			}
			f.checkPatchIsHeld(test.batches, test.says, test.options...)
		})
	}
}

func TestFloorMakesBatchesSmaller(t *testing.T) {
	t.Parallel()
	tests := map[string]struct{ layout, sizes, want string }{
		"a fixed size": {layout: "zk zk zk", sizes: "2", want: "n1 | n2 | n3"},
		"half of five": {layout: "zk zk zk zk zk", sizes: "5", want: "n1 n2 | n3 n4 | n5"},
		"at most four": {
			layout: "a a a a a a a a a", sizes: "9", want: "n1 n2 n3 n4 n5 | n6 n7 n8 n9",
		},
		"a service of one node":    {layout: "a b", sizes: "2", want: "n1 n2"},
		"100% after a canary":      {layout: "zk zk zk", sizes: "1,100%", want: "n1 | n2 | n3"},
		"unless 100% stands alone": {layout: "zk zk zk", sizes: "100%", want: "n1 n2 n3"},
		"and the service is intact": {
			layout: "a a a a! b b", sizes: "100%", want: "n1 n4 n5 n6 | n2 | n3",
		},
	}
	for name, test := range tests {
		runOnLayout(t, name, test.layout, func(_ *testing.T, f *fleet) {
			f.checkPatchBatches(test.want, consulexec.WithBatches(strings.Split(test.sizes, ",")...))
		})
	}

	runOnLayout(t, "nodes that are not selected serve too", "a a a a", func(_ *testing.T, f *fleet) {
		f.checkPatchBatches("n1 n2", inPairs, named("n1 n2"))
	})
	runOnLayout(t, "without floors", "db db db db db - - -", func(_ *testing.T, f *fleet) {
		f.checkPatchBatches("n1 n2 n3 n6 n7 n8 | n4 n5", consulexec.WithBatches("6"), liftsFloors)
	})
}

func TestQuarterIgnoresTheChecksOfTheNodes(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "", "zk zk zk - - - - - -", func(_ *testing.T, f *fleet) {
		for _, node := range f.names[:3] {
			f.SetHealth(node, "", api.HealthCritical)
		}
		f.on("v1", setsInstance("", api.HealthPassing).script())

		f.checkPatchBatches("n1 n4 | n2 n5 | n3 n6 | n7 n8 | n9", inPairs)
	})
}

func TestHeldNodeStartsOnceItsPartnerServes(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "the command repairs it", "db db! -", func(_ *testing.T, f *fleet) {
		f.on("v1", repairsDB.script(), "n2")

		f.patch("patch", oneByOne).mustSucceed().checkBatches("n2 | n1 | n3")
	})
	runOnLayout(t, "during the wait", "db db! -", func(t *testing.T, f *fleet) {
		var reasons []string
		repairs := consulexec.OnEvent(func(event consulexec.Event) {
			if event.Type == consulexec.EventHealthWait && event.Err != nil {
				reasons = append(reasons, fmt.Sprint(event.Nodes, event.Err))
				repairsDB(f, "n2")
			}
		})

		f.patch("patch", repairs, consulexec.WithoutNodes("n2")).mustSucceed().checkBatches("n3 | n1")

		want := []string{"[n2] service db can't spare n1 while it is out on this node (critical)"}
		if !slices.Equal(reasons, want) {
			t.Errorf("the run has waited for %q, want %q", reasons, want)
		}
	})
	runOnLayout(t, "before a repeated call", "db db! -", func(t *testing.T, f *fleet) {
		if !f.patch("patch").mustBeHeld().wait().Retryable || !f.status("patch").AtFloor {
			t.Error("want the call to be retryable, and the status to be at the floor")
		}
		repairsDB(f, "n2")

		f.patch("patch").mustSucceed().checkBatches("n1")
	})
}

func TestWhatWasOutStaysOutIfItIsDeregistered(t *testing.T) {
	t.Parallel()
	const isDeregistered = "can't spare n3, because it serves on only 1 of 2 nodes (deregistered on "

	runOnLayout(t, "within a call", "- - db db!", func(_ *testing.T, f *fleet) {
		f.on("v1", leaves().to("n4").script(), "n1")
		skipsLast := consulexec.WithoutNodes("n4")

		f.patch("patch", oneByOne, skipsLast).mustBeHeld(isDeregistered + "n4)").checkBatches("n1 | n2")
		f.patch("patch", oneByOne, skipsLast).mustSucceed().checkBatches("n3")
	})
	runOnLayout(t, "after this ID left it unhealthy", "db - db", func(_ *testing.T, f *fleet) {
		f.on("v1", leaves().script(), "n1")
		f.patch("patch").mustFail(consulexec.ErrHalted)

		f.patch("patch", consulexec.WithoutNodes("n1")).mustBeHeld(isDeregistered + "n1)").checkBatches("n2")
	})
	runOnLayout(t, "in a rollback", "db db", func(_ *testing.T, f *fleet) {
		f.on("v1", leaves().script(), "n2")
		f.patch("patch").mustFail()
		f.on("v0", leaves(exectest.WithService("db")).script())

		f.undoPatch("undo", allAtOnce).mustSucceed().checkBatches("n2 | n1")
	})
	runOnLayout(t, "but not an instance that was serving", "- db db", func(_ *testing.T, f *fleet) {
		f.on("v1", leaves().to("n3").script(), "n1")

		f.patch("patch", oneByOne).mustSucceed()
	})

	// With so many nodes, only brief polls see the critical check.
	runOnFleet(t, "after brief polls", 100, func(_ *testing.T, f *fleet) {
		f.provide("- - db db")
		f.on("v1", change(func(f *fleet, _ string) {
			f.after(5*time.Second, func() { killsDB(f, "n4") })
			f.after(10*time.Second, func() { f.SetServices("n4") })
		}).script(), "n1")

		patch := f.patch("patch", named("n1 n3"), consulexec.WithMinHealthyTime(20*time.Second))

		patch.mustBeHeld(isDeregistered + "n4)")
	})
}

func TestFloorDoesNotCountOnInstancesThatHaveDeregistered(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "", "- db db! db db", func(_ *testing.T, f *fleet) {
		f.on("v1", change(func(f *fleet, _ string) { f.provide("- db db! - -") }).script(), "n1")

		f.patch("patch", oneByOne, named("n1 n2")).mustBeHeld("1 of 2 nodes")
	})
}

func TestFailedNodeIsOutUnlessItIsExcluded(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "", "db db -", func(_ *testing.T, f *fleet) {
		toleratesOne := consulexec.WithMaxFailures(2)
		f.on("v1", fails, "n1")

		held := f.patch("patch", toleratesOne).mustBeHeld("(failed on n1)", "add it to WithoutNodes")
		held.checkBatches("n1 | n3")

		f.patch("patch", toleratesOne, consulexec.WithoutNodes("n1")).mustSucceed().checkBatches("n2")
	})
}

func TestFailedNodeThatHasLeftIsOutInRepeatedCalls(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "", "db db db", func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n1")
		f.patch("patch").mustFail(consulexec.ErrHalted)
		f.Leave("n1")

		f.patch("patch", consulexec.WithMaxFailures(2)).mustBeHeld("(failed on n1)").checkBatches("")
	})
}

func TestFloorAndGate(t *testing.T) {
	t.Parallel()
	gateThat := func(do func(next []string)) consulexec.Option {
		return consulexec.WithGate(func(_ context.Context, next []string, _ *consulexec.Result) error {
			do(next)
			return nil
		})
	}

	runOnLayout(t, "what the gate drained is not out", "db db db", func(_ *testing.T, f *fleet) {
		drainsFirst := gateThat(func(next []string) { f.SetHealth(next[0], "db-0", api.HealthMaint) })
		f.on("v1", repairsDB.script())

		f.patch("patch", allAtOnce, drainsFirst).mustSucceed().checkBatches("n1 n2 n3")
	})
	runOnLayout(t, "the gate is not asked on an old answer", "db db", func(_ *testing.T, f *fleet) {
		drains := gateThat(func(next []string) { f.SetHealth(next[0], "db-0", api.HealthMaint) })
		blocks := consulexec.OnEvent(func(event consulexec.Event) {
			if event.Type == consulexec.EventTargets {
				killsDB(f, "n2")
				time.Sleep(time.Minute)
			}
		})
		f.on("v1", repairsDB.script())

		f.patch("patch", oneByOne, drains, blocks).mustSucceed().checkBatches("n2 | n1")
	})
	runOnLayout(t, "the floor withdraws an approved batch", "- db db", func(_ *testing.T, f *fleet) {
		partnerDies := gateThat(func(next []string) {
			if next[0] == "n2" {
				killsDB(f, "n3")
			}
		})

		f.patch("patch", oneByOne, partnerDies).mustBeHeld("can't spare n2").checkBatches("n1 | n3")
	})
}

func TestGateIsAskedAlthoughEachPollOfASlowConsulChangesTheBatch(t *testing.T) {
	t.Parallel()
	withFleet(t, 4, func(_ *testing.T, f *fleet) {
		var numPolls atomic.Int32
		flapsSlowly := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if strings.HasPrefix(r.URL.Path, "/v1/health/service/") {
				turn := numPolls.Add(1) % 2
				f.SetHealth(f.names[turn], service, api.HealthCritical) // so that the node goes first
				f.SetHealth(f.names[1-turn], service, api.HealthPassing)
			} else {
				time.Sleep(3 * time.Second)
			}
			next.ServeHTTP(w, r)
		}
		f.Fault(exectest.Fault{Do: flapsSlowly})
		declined := errors.New("declined")

		f.deploy("v1", gate(0, declined)).checkErrorSays("declined")
	})
}

func TestConsulsServersHaveAFloor(t *testing.T) {
	t.Parallel()
	server := exectest.ConsulServer()
	blocksList := exectest.Fault{Match: exectest.Path(http.MethodGet, "/v1/internal/"), Do: exectest.Deny}

	sources := map[string][]exectest.Fault{"listed": nil, "by their coordinates": {blocksList}}
	for name, faults := range sources {
		run := func(what string, servers nodeOptions, test func(*fleet)) {
			t.Run(name+", "+what, func(t *testing.T) {
				withCustomFleet(t, 4, servers, func(_ *testing.T, f *fleet) {
					f.provide("- - - -")
					for _, fault := range faults {
						f.Fault(fault)
					}
					test(f)
				})
			})
		}

		three := nodeOptions{"n1": server, "n2": server, "n3": server}
		run("intact", three, func(f *fleet) {
			f.checkPatchBatches("n1 n4 | n2 | n3", consulexec.WithBatches("4"))
		})
		run("one is down", three, func(f *fleet) {
			f.KillAgent("n3")
			f.checkPatchIsHeld("n4", "service consul can't spare n1, n2", withoutDown)
		})
		run("two count as three", nodeOptions{"n1": server, "n2": server}, func(f *fleet) {
			f.checkPatchIsHeld("n3 n4", "2 of 3 nodes (a server counts as missing", allAtOnce)
		})

		four := nodeOptions{"n1": server, "n2": server, "n3": server, "n4": server}
		run("four count as five", four, func(f *fleet) {
			f.checkPatchBatches("n1 | n2 | n3 | n4", inPairs)
		})
		run("even for 100%", four, func(f *fleet) {
			f.checkPatchBatches("n1 | n2 | n3 | n4", allAtOnce)
		})
		run("one of four is down", four, func(f *fleet) {
			f.KillAgent("n4")
			f.checkPatchIsHeld("", "3 of 5 nodes (down on n4, a server counts as missing", withoutDown)
		})
	}
}

func TestFloorsCanBeLiftedForSomeNodes(t *testing.T) {
	t.Parallel()
	const layout = "primary,replica! primary!,replica - zk zk zk"
	rolesAlone := options{consulexec.WithNodes("n2", "n1"), liftsFloors}

	runOnLayout(t, "after a halt", layout, func(t *testing.T, f *fleet) {
		f.patch("patch").mustBeHeld(`take just the held nodes with WithNodes("n1", "n2")`)

		f.patch("patch", rolesAlone...).mustSucceed().checkBatches("n2 | n1")
		if toRepeat := fmt.Sprint(f.status("patch").Options); strings.Contains(toRepeat, "WithMinAvailable") {
			t.Errorf("the status has the options %s, want those of the whole run", toRepeat)
		}
		f.patch("patch", liftsFloors).checkMissing("WithNodes")
		f.patch("patch").mustSucceed().checkBatches("")
		f.patch("patch", inPairs).mustSucceed()
	})
	runOnLayout(t, "before the whole selection", layout, func(_ *testing.T, f *fleet) {
		f.patch("patch", rolesAlone...).mustSucceed().checkBatches("n2 | n1")

		f.patch("patch", liftsFloors).checkMissing("WithNodes")
		f.start("patch", "v1", waitsForHealth...).checkMissing("WithNodeRegexp")
		f.patch("patch", consulexec.WithBatches("3")).mustSucceed().checkBatches("n3 n4 | n5 | n6")
	})
	runOnLayout(t, "a rollback has floors again", layout, func(_ *testing.T, f *fleet) {
		f.patch("patch", rolesAlone...).mustSucceed()

		f.undoPatch("undo").mustBeHeld("can't spare n1")
		f.undoPatch("undo-roles", liftsFloors).mustSucceed()
	})
	runOnLayout(t, "other names still bind", layout, func(_ *testing.T, f *fleet) {
		f.patch("patch", consulexec.WithNodes("n3")).mustSucceed()
		f.patch("patch", rolesAlone...).mustSucceed()

		f.patch("patch").checkMissing("WithNodes")
	})
}

func TestCallThatOmitsTheNamesOfLiftedFloorsNeedsASelector(t *testing.T) {
	t.Parallel()
	const (
		layout       = "db db! - -"
		giveSelector = `give the original selection, or WithNodeRegexp(".") for every node`
	)
	withoutServers := consulexec.WithoutServers() // which is no selector here
	call := func(f *fleet, more ...consulexec.Option) *call {
		opts := slices.Concat(waitsForHealth, options{oneByOne, withoutServers}, more)
		return f.start("patch", "v1", opts...)
	}
	takesHeld := options{named("n1"), liftsFloors}

	runOnLayout(t, "after a halt at the first node", layout, func(_ *testing.T, f *fleet) {
		call(f, named("n1 n3")).mustBeHeld().checkBatches("")
		call(f, takesHeld...).mustSucceed()

		for _, more := range []options{nil, {consulexec.WithoutNodes("n2")}} {
			refused := call(f, more...)
			refused.checkMissing("WithNodes")
			refused.checkErrorSays(giveSelector)
		}
		f.checkReleases("v1 v0 v0 v0")

		call(f, named("n1 n3")).mustSucceed().checkBatches("n3")
	})
	runOnLayout(t, "for every node", layout, func(_ *testing.T, f *fleet) {
		call(f, takesHeld...).mustSucceed()

		call(f, consulexec.WithNodeRegexp(".")).mustSucceed().checkBatches("n2 | n3 | n4")
	})
	runOnLayout(t, "unless it repeats an earlier call", layout, func(_ *testing.T, f *fleet) {
		call(f).mustBeHeld().checkBatches("n2 | n3 | n4")
		call(f, takesHeld...).mustSucceed()

		call(f).mustSucceed()
	})
	runOnLayout(t, "no selector replaces names that had floors", layout, func(_ *testing.T, f *fleet) {
		call(f, named("n3 n1")).mustBeHeld().checkBatches("n3")
		call(f, takesHeld...).mustSucceed()

		call(f).mustBeRefused(consulexec.ErrIDConflict).checkErrorSays(`WithNodes("n3", "n1")`, "repeat that")
	})
	runOnLayout(t, "the floors must not stay lifted", layout, func(_ *testing.T, f *fleet) {
		call(f, append(takesHeld, consulexec.WithCommandTimeout(time.Hour))...).mustSucceed()

		call(f, liftsFloors).mustBeRefused(consulexec.ErrIDConflict).checkErrorSays("leaves out: remove " +
			"WithMinAvailable too, or it would lift the floors of all other nodes; repeat WithCommandTimeout")
	})
}

func TestFlappingPartnersDoNotCauseEndlessPolls(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "", "- db db db - db db", func(_ *testing.T, f *fleet) {
		// Each request finds db critical on one of the nodes that are not selected, by turns.
		numRequests := 0
		flaps := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			f.mu.Lock()
			numRequests++
			turn := numRequests / 2 % 2
			f.mu.Unlock()

			killsDB(f, fmt.Sprint("n", 6+turn))
			repairsDB(f, fmt.Sprint("n", 7-turn))
			next.ServeHTTP(w, r)
		}
		f.Fault(exectest.Fault{Match: exectest.Path(http.MethodGet, "/v1/health/state/"), Do: flaps})
		f.Fault(exectest.Fault{Match: exectest.Path(http.MethodGet, "/v1/internal/"), Do: flaps})

		patch := f.patch("patch", oneByOne, consulexec.WithoutNodes("n6", "n7"), gate(0, nil)).mustSucceed()

		patch.checkTakesLessThan(5 * 3 * minHealthyTime)
	})
}

// Had the node left the catalog, its dead instance would still count as out.
func TestDeadInstanceOfAFailedNodeMayBeDeregistered(t *testing.T) {
	t.Parallel()
	runOnLayout(t, "", "db! db", func(_ *testing.T, f *fleet) {
		f.on("v1", fails, "n1")
		f.patch("patch").mustFail(consulexec.ErrHalted)
		f.SetServices("n1")

		f.patch("patch", consulexec.WithMaxFailures(2)).mustFail().checkBatches("n2")
	})
}
