package scenarios

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// This file tests how selectors and exclusions bind the later calls of a run, and how its limits bind a
// rollback. safeguards_test.go has a case for each single option.

func TestRunIsWidenedOnlyOnPurpose(t *testing.T) {
	t.Parallel()
	selectors := map[string]struct{ narrow, wide consulexec.Option }{
		"WithNodes":           {consulexec.WithNodes("n01"), consulexec.WithNodes("n01", "n02")},
		"WithNodeRegexp":      {matching("n01"), onAllNodes},
		"WithFilter":          {consulexec.WithFilter(`Node == "n01"`), consulexec.WithFilter(`Node != "x"`)},
		"WithServiceIDRegexp": {instancesLike("staging"), instancesLike(".")},
		"WithTagRegexp":       {onBlue, consulexec.WithTagRegexp("blue|green")},
	}
	for name, selector := range selectors {
		t.Run(name, func(t *testing.T) {
			withCluster(t, webFleet(2), func(t *testing.T, c *cluster) {
				c.SetServices("n01", exectest.WithServiceInstance("staging", "web", "blue"))
				c.SetServices("n02", exectest.WithService("web", "green"))
				checkNoError(t, c.rollOutOn(onWeb, selector.narrow).Err())

				_, err := c.plan(onWeb)
				checkText(t, "what Plan misses", missingIn(err), name)
				result := c.rollOutOn(onWeb)
				checkOnlyMissing(t, result, name)
				advises := strings.Contains(result.Err().Error(), "name them in WithNodes")
				checkFlag(t, "whether it advises names", advises, name == "WithNodes")
				c.checkStartedOn("n01")

				checkNoError(t, c.rollOutOn(onWeb, selector.wide).Err())
				c.checkStartedOn("n01 n02")

				checkNoError(t, c.rollOutOn(onWeb, selector.narrow).Err())
			})
		})
	}
}

func TestSelectorsOfAllEarlierCallsCount(t *testing.T) {
	t.Parallel()
	stage := func(name string) options {
		return options{consulexec.WithFilter(fmt.Sprintf("Node == %q", name))}
	}

	runSequences(t, []sequence{
		{
			name:  "each stage changes a selector, and the error has the last one",
			nodes: uniformFleet(3, succeeds),
			calls: []sequenceCall{
				{options: stage("n01"), wantStarted: "n01"},
				{options: stage("n02"), wantStarted: "n01 n02"},
				{wantStarted: "n01 n02", wantErrIs: consulexec.ErrIDConflict, wantErr: "n02"},
			},
		},
		{
			name:  "a repair by name does not lift a selector",
			nodes: uniformFleet(3, succeeds),
			calls: []sequenceCall{
				{options: stage("n01"), wantStarted: "n01"},
				{options: append(stage("n02"), consulexec.WithNodes("n02")), wantStarted: "n01 n02"},
				{wantStarted: "n01 n02", wantErrIs: consulexec.ErrIDConflict, wantErr: "WithFilter"},
			},
		},
		{
			name:  "names that are only added to an earlier call bind nobody",
			nodes: withAgents(uniformFleet(3, succeeds), down, 2, 3),
			calls: []sequenceCall{
				{options: options{withoutDown}, wantStarted: "n01"},
				{
					before:      startingAgent("n02"),
					options:     options{consulexec.WithNodes("n02")},
					wantStarted: "n01 n02",
				},
				{before: startingAgent("n03"), options: options{batchesOfOne}, wantStarted: "n01 n02 n03"},
			},
		},
	})
}

func TestCallMustRepeatAnExclusion(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name        string
		second      options
		wantMissing []string
	}{
		{name: "no exclusion", wantMissing: []string{"n2", "n3"}},
		{name: "one of two", second: options{consulexec.WithoutNodes("n2")}, wantMissing: []string{"n3"}},
		{name: "all nodes", second: options{onAllNodes}, wantMissing: []string{"n2", "n3"}},
		{name: "a pattern", second: options{consulexec.WithNodeRegexp("n2")}, wantMissing: []string{"n2"}},
		{name: "mixed names", second: options{consulexec.WithNodes("n1", "n2")}, wantMissing: []string{"n2"}},
		{
			name:        "mixed names without the catalog",
			second:      options{consulexec.WithNodes("n1", "n2"), consulexec.WithoutDiscovery()},
			wantMissing: []string{"n2"},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withCluster(t, numberedNodes(3, succeeds), func(t *testing.T, c *cluster) {
				c.run(withID, consulexec.WithoutNodes("n2", "n3"))

				_, planErr := c.plan(test.second...)
				result, runErr := c.run(append(test.second, withID)...)

				want := []consulexec.OptionValue{{Name: "WithoutNodes", Values: test.wantMissing}}
				for _, err := range []error{planErr, runErr} {
					var refusal *consulexec.SafeguardError
					if !errors.As(err, &refusal) || !reflect.DeepEqual(refusal.Missing, want) {
						t.Errorf("got the error %v, want a SafeguardError with %v", err, want)
					}
				}
				checkFlag(t, "Retryable", result.Retryable, false)
				c.checkStartedOn("n1")
				c.checkStatus("succeeded; n1: exit 0")
			})
		})
	}
}

func TestEveryKindOfCallMustRepeatAnExclusion(t *testing.T) {
	t.Parallel()
	for name, opts := range kindsOfCalls() {
		t.Run(name, func(t *testing.T) {
			withCluster(t, uniformFleet(2, succeeds), func(t *testing.T, c *cluster) {
				c.rollOut(append(opts, consulexec.WithoutNodes("n02"))...)

				checkText(t, "what is missing", missingIn(c.rollOut(opts...).Err()), "WithoutNodes")

				c.checkStartedOn("n01")
			})
		})
	}
}

func TestExclusionOfANodeThatIsDownOutlastsOtherCalls(t *testing.T) {
	t.Parallel()
	withCluster(t, withAgents(uniformFleet(2, succeeds), down, 2), func(t *testing.T, c *cluster) {
		c.rollOutOn(matching("n01", "n02"))
		c.rollOut(consulexec.WithoutNodes("n02"))
		c.rollOut()            // selects it again
		c.rollOut(withoutDown) // and drops it
		c.StartAgent("n02")

		checkOnlyMissing(t, c.rollOut(), "WithoutNodes")

		c.checkStartedOn("n01")
	})
}

func TestExclusionOfARefusedCallBindsNobody(t *testing.T) {
	t.Parallel()
	withoutLast := consulexec.WithoutNodes("n03")
	tests := map[string]options{
		"it lacks an exclusion": {consulexec.WithoutNodes("n02")},
		"it has too few nodes":  {consulexec.WithoutNodes("n02", "n03"), consulexec.WithMinNodes(2)},
	}
	for name, refused := range tests {
		t.Run(name, func(t *testing.T) {
			withCluster(t, uniformFleet(3, succeeds), func(t *testing.T, c *cluster) {
				c.rollOutOn(matching("n01"), withoutLast)
				checkFlag(t, "Submitted", c.rollOut(refused...).Submitted, false)

				checkNoError(t, c.rollOut(withoutLast).Err())

				c.checkStartedOn("n01 n02")
			})
		})
	}
}

func TestExcludedNodeStartsOnlyByName(t *testing.T) {
	t.Parallel()
	withoutLast := consulexec.WithoutNodes("n03")
	excludes := deployCall{options: webInBatches("1", withoutLast), wantBatches: "n01 | n02"}
	omits := deployCall{options: webInBatches("1"), wantErrIs: conflictOfIDs, wantErr: `WithoutNodes("n03")`}

	runDeployments(t, []deployment{
		{
			name: "one by one, until no exclusion is left", size: 3,
			calls: []deployCall{
				{options: webInBatches("1", consulexec.WithoutNodes("n02", "n03")), wantBatches: "n01"},
				{options: webInBatches("1", consulexec.WithNodes("n02")), wantBatches: "n02"},
				omits,
				{options: webInBatches("1", consulexec.WithNodes("n03")), wantBatches: "n03"},
				{options: webInBatches("1"), wantStates: "n01: exit 0, n02: exit 0, n03: exit 0"},
			},
		},
		{
			name: "not by a call that was accepted before the exclusion", size: 3,
			calls: []deployCall{
				breakingCanary(webBreaks),
				{given: changes{"n01": webPasses}, options: excludes.options, wantBatches: "n02"},
				omits,
			},
		},
		{
			name: "not in the last turn, which nodes in maintenance get", size: 3,
			calls: []deployCall{
				{
					options:     excludes.options,
					release:     changes{"n01": webBreaks},
					wantBatches: "n01",
					wantErrIs:   haltedByFailures,
				},
				{
					given:     changes{"n01": webPasses, "n03": webDrains},
					options:   omits.options,
					wantErrIs: conflictOfIDs,
					wantErr:   omits.wantErr,
				},
			},
		},
		{
			name: "not after a call that has found it down", size: 3,
			calls: []deployCall{
				excludes,
				{given: changes{"n03": agentDies}, options: omits.options, wantErr: "is down: n03"},
				{given: changes{"n03": agentStarts}, options: omits.options, wantErrIs: conflictOfIDs},
			},
		},
		{
			name: "a call that does not select it needs no exclusion", size: 3,
			calls: []deployCall{excludes, {options: webInBatches("1", consulexec.WithNodeRegexp("n01"))}},
		},
		{
			name: "or under a new ID", size: 3,
			calls: []deployCall{excludes, {options: retrying(), wantBatches: "n01 | n02 | n03"}},
		},
	})
}

func TestExcludedNodeThatReturnsDuringACallDoesNotStart(t *testing.T) {
	t.Parallel()
	tests := map[string]struct{ leaves, returns change }{
		"its agent":                {leaves: agentDies, returns: agentStarts},
		"its entry in the catalog": {leaves: nodeLeaves, returns: agentStarts},
		"its service":              {leaves: webDeregisters, returns: webRegisters},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			withCluster(t, webFleet(3), func(_ *testing.T, c *cluster) {
				c.runWithTimeout(afterCanary, checkedWeb(withID, consulexec.WithoutNodes("n03"))...)
				test.leaves(c, "n03")
				time.AfterFunc(afterCanary, func() { test.returns(c, "n03") })

				c.run(checkedWeb(withID)...)

				c.checkStartedOn("n01 n02")
			})
		})
	}
}

func TestExclusionMayNameAVanishedNodeOfThePreviousRun(t *testing.T) {
	t.Parallel()
	withoutLast := consulexec.WithoutNodes("n03")
	vanishes := changes{"n03": nodeLeaves}

	runDeployments(t, []deployment{
		{
			name: "in one retry after another", size: 3,
			calls: []deployCall{
				breakingCanary(webBreaks),
				{given: vanishes, options: retrying(withoutLast), wantBatches: "n01 | n02"},
				{options: webInBatches("1", withUndoID, withoutLast), wantBatches: "n01 | n02"},
			},
		},
		{
			name: "in a rollback", size: 3,
			calls: []deployCall{
				{options: checkedWeb(), wantBatches: "n01 | n02 n03"},
				{given: vanishes, options: rollingBack(withoutLast), wantBatches: "n01 | n02"},
			},
		},
		{
			name: "but not one that it never knew", size: 3,
			calls: []deployCall{
				{given: vanishes, options: checkedWeb(), wantBatches: "n01 | n02"},
				{options: retrying(withoutLast), wantErr: "no node is known by this name"},
			},
		},
	})
}

func TestRollbackMustRepeatTheLimitsOfItsDeploy(t *testing.T) {
	t.Parallel()
	tests := append(limitCases(), []safeguardCase{
		{name: "a service without a wait only selects", first: options{onWeb}, second: checked(onA)},
		{name: "no gate", first: options{approvingGate}},
		{name: "no selectors", first: options{onA, onWeb, onFilter, onBlue, instancesLike("web")}},
		{name: "no exclusions", first: options{consulexec.WithoutNodes("b"), consulexec.WithoutServers()}},
	}...)

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withCluster(t, safeguardNodes(), func(t *testing.T, c *cluster) {
				c.run(append(options{withID}, test.first...)...)

				if test.wantMissing == "" {
					c.runUnchecked(append(options{withUndoID, rollbackOfRun}, test.second...)...)
					c.checkTimesRun(2, "a")
					checkText(t, "SupersededBy", c.mustStatus().SupersededBy, undoID)
					return
				}

				planErr, runErr := c.refusedRollback(test.second...)
				checkText(t, "what Plan misses", missingIn(planErr), test.wantMissing)
				checkText(t, "what is missing", missingIn(runErr), test.wantMissing)
				checkText(t, "SupersededBy", c.mustStatus().SupersededBy, "")
			})
		})
	}
}

func TestRollbackCannotChangeTheGroup(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(fails), func(t *testing.T, c *cluster) {
		c.rollOut(inOneGroup)

		planErr, runErr := c.refusedRollback(consulexec.WithDeployGroup("other"))

		checkErrorIs(t, planErr, consulexec.ErrIDConflict)
		checkErrorIs(t, runErr, consulexec.ErrIDConflict)
		checkErrorText(t, runErr, `is in the deploy group "shop"`)
	})
}
