package scenarios

import (
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
)

// This file tests what a caller learns about health before the first batch.

func TestPlanNamesTheUnhealthyNodesThatAreStillToStart(t *testing.T) {
	t.Parallel()
	withWeb(t, 6, func(t *testing.T, c *webCluster) {
		c.deploy(deployCall{options: checkedWeb(matching("n01")), wantBatches: "n01"})
		changes{"n01 n03 n05": webBreaks, "n02": nodeWarns, "n04": webDrains}.apply(c.cluster)
		opts := checkedWeb(consulexec.WithoutNodes("n05"))
		want := []consulexec.UnhealthyError{
			{Node: "n02", CheckID: "node", Status: api.HealthWarning},
			{Node: "n03", CheckID: "service:web", Status: api.HealthCritical},
		}

		plan, err := c.plan(append(opts, onFleet)...)
		must(t, err)
		checkJSONHas(t, plan, `"unhealthy":[{"node":"n02"`)
		plans := encodings(t, plan)

		var first consulexec.Event
		c.rollOut(append(opts, onEventOf(consulexec.EventTargets, func(e consulexec.Event) { first = e }))...)
		for how, event := range encodings(t, first) {
			plans["of EventTargets "+how] = event.Plan
		}

		for how, plan := range plans {
			if !slices.Equal(plan.Unhealthy, want) {
				t.Errorf("Plan.Unhealthy %s is %+v, want %+v", how, plan.Unhealthy, want)
			}
		}
	})
}

func TestNodesOfPlanUnhealthyCanBeExcluded(t *testing.T) {
	t.Parallel()
	withWeb(t, 4, func(t *testing.T, c *webCluster) {
		changes{"n01": webWarns, "n03": webBreaks}.apply(c.cluster)
		opts := checkedWeb()
		plan, err := c.plan(opts...)
		must(t, err)

		for _, unhealthy := range plan.Unhealthy {
			opts = append(opts, consulexec.WithoutNodes(unhealthy.Node))
		}
		c.deploy(deployCall{options: opts, wantBatches: "n02 | n04"})
	})
}

func TestFirstEventExpectsANodeInMaintenanceToBeDown(t *testing.T) {
	t.Parallel()
	withCluster(t, webFleet(3), func(t *testing.T, c *cluster) {
		nodeDrains(c, "n01")
		var plan *consulexec.Plan

		c.run(checkedWeb(onEventOf(consulexec.EventTargets, func(e consulexec.Event) { plan = e.Plan }))...)

		checkText(t, "the plan", describePlan(plan), "[[n02] [n03]] started [] down n01")
	})
}

func TestPlanOfAStoppedCallHasNoUnhealthyNodes(t *testing.T) {
	t.Parallel()
	withCluster(t, webFleet(2), func(t *testing.T, c *cluster) {
		c.runWithTimeout(time.Second, checkedWeb(withID)...)
		c.stop()
		webBreaks(c, "n02")
		var plan *consulexec.Plan
		onTargets := onEventOf(consulexec.EventTargets, func(e consulexec.Event) { plan = e.Plan })

		c.run(checkedWeb(withID, onTargets)...)

		if plan == nil || len(plan.Nodes)+len(plan.Unhealthy) > 0 {
			t.Errorf("got the plan %+v, want one without nodes to start, healthy or not", plan)
		}
	})
}

// A timedCheck is a passing check, as Consul 1.14 reports it.
type timedCheck struct {
	CheckID, ServiceID, Type, Interval, Timeout, Status string
}

func webCheck(id, kind, interval, timeout string) timedCheck {
	return timedCheck{
		CheckID: id, ServiceID: "web", Type: kind, Interval: interval, Timeout: timeout,
		Status: api.HealthPassing,
	}
}

// addChecks gives each instance of web more checks, because those of exectest have no interval.
func (c *cluster) addChecks(checks []timedCheck) {
	c.fail(healthPolls, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		answer := httptest.NewRecorder()
		next.ServeHTTP(answer, r)
		var entries []struct {
			Node, Service any
			Checks        []any
		}
		checkNoError(c.t, json.Unmarshal(answer.Body.Bytes(), &entries))

		for i := range entries {
			for _, check := range checks {
				entries[i].Checks = append(entries[i].Checks, check)
			}
		}
		maps.Copy(w.Header(), answer.Header())
		json.NewEncoder(w).Encode(entries)
	})
}

func TestWarningsComeInThePlanAndBeforeTheFirstGate(t *testing.T) {
	t.Parallel()
	const wait = 32 * time.Second
	slow := webCheck("slow", "http", "20s", "1s")
	ofNode := webCheck("disk", "http", "1h", "1s")
	ofNode.ServiceID = ""

	tests := []struct {
		name   string
		checks []timedCheck
		want   []string // a part of each warning
	}{
		{name: "no interval", checks: []timedCheck{webCheck("ping", "ttl", "", "")}},
		{name: "a timeout, just enough", checks: []timedCheck{webCheck("ping", "http", "15s", "2s")}},
		{
			name: "a timeout, too slow", checks: []timedCheck{webCheck("ping", "http", "15.1s", "2s")},
			want: []string{"check ping"},
		},
		{name: "no timeout, just enough", checks: []timedCheck{webCheck("ping", "http", "11s", "")}},
		{
			name: "no timeout, too slow", checks: []timedCheck{webCheck("ping", "http", "11.1s", "")},
			want: []string{"check ping"},
		},
		{name: "a script, just enough", checks: []timedCheck{webCheck("ping", "script", "1s", "")}},
		{
			name: "a script, too slow", checks: []timedCheck{webCheck("ping", "script", "1.1s", "")},
			want: []string{"check ping"},
		},
		{
			name: "the same times twice", checks: []timedCheck{slow, webCheck("slow-2", "tcp", "20s", "1s")},
			want: []string{"check slow"},
		},
		{
			name: "another timeout", checks: []timedCheck{slow, webCheck("ping", "http", "20s", "2s")},
			want: []string{"check ping"},
		},
		{
			name: "a slower check of the node", checks: []timedCheck{slow, ofNode},
			want: []string{"check slow"},
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			withCluster(t, webFleet(2), func(t *testing.T, c *cluster) {
				c.addChecks(test.checks)
				opts := checkedWeb(consulexec.WithMinHealthyTime(wait))
				plan, err := c.plan(opts...)
				must(t, err)
				for how, decoded := range encodings(t, plan) {
					checkWarningTexts(t, "of the plan "+how, decoded.Warnings, test.want)
				}

				var warnings []string
				collect := onEventOf(consulexec.EventWarning, func(event consulexec.Event) {
					warnings = append(warnings, event.Err.Error())
				})
				gate := gateThat(func([]string) { checkWarningTexts(t, "at the gate", warnings, test.want) })
				_, err = c.run(append(opts, collect, gate)...)
				checkNoError(t, err)
				checkWarningTexts(t, "of the run", warnings, plan.Warnings)
			})
		})
	}
}

func checkWarningTexts(t *testing.T, which string, got, want []string) {
	t.Helper()
	isMissing := func(part string) bool { return !strings.Contains(strings.Join(got, "\n"), part) }
	if len(got) != len(want) || slices.ContainsFunc(want, isMissing) {
		t.Errorf("the warnings %s are %q, want one for each of %q", which, got, want)
	}
}

func TestPlanSaysWhatWouldStartBeforeTheFloorHalts(t *testing.T) {
	t.Parallel()
	withWeb(t, 3, func(t *testing.T, c *webCluster) {
		changes{"n02": webBreaks, "n03": webDrains}.apply(c.cluster)

		_, err := c.plan(webInBatches("1", floorOf("2"))...)

		checkErrorText(t, err, "would be halted after n02: 2 of 3 nodes of web healthy")
	})
}
