package checks

import (
	"regexp"
	"slices"
	"testing"
	"time"
)

func text(s string) *string { return &s }

func TestLagOfACheck(t *testing.T) {
	ofCatalog := Check{Interval: text("0s")}
	ofCatalog.Definition.Interval = "3s"
	ofCatalog.Definition.Timeout = "1s"

	tests := []struct {
		check Check
		want  time.Duration
	}{
		{check: Check{Interval: text("5s"), Timeout: "1s"}, want: 11 * time.Second},
		{check: Check{Interval: text("5s"), Type: "http"}, want: 20 * time.Second},
		{check: Check{Interval: text("5s"), Timeout: "0s"}, want: 40 * time.Second},
		{check: Check{Interval: text("5s"), Timeout: "0s", Type: "script"}, want: 40 * time.Second},
		{check: ofCatalog, want: 7 * time.Second},
		{check: Check{Interval: text("0s"), Timeout: "3s", Type: "ttl"}},
		{check: Check{Interval: text("-1s")}},
		{check: Check{Interval: text("2000000h"), Timeout: "2000000h"}, want: 30 * 365 * 24 * time.Hour},
	}
	for _, test := range tests {
		if got := test.check.Timing().Lag(); got != test.want {
			t.Errorf("%+v lags by %v, want %v", test.check, got, test.want)
		}
	}
}

func TestHealthOfANode(t *testing.T) {
	agent := Check{CheckID: serfHealth, Status: passing}
	with := func(id, status string) []Check { return []Check{agent, {CheckID: id, Status: status}} }

	tests := []struct {
		name   string
		ofNode []Check // the default is the agent's
		a, b   string  // the statuses of two instances
		ids    string

		want        Level
		wantPassing int
		wantWorst   string
	}{
		{name: "all passing", a: passing, b: passing, want: Healthy, wantPassing: 2},
		{name: "one critical", a: passing, b: critical, want: Serving, wantPassing: 1, wantWorst: "b"},
		{name: "a warning serves", a: warning, b: critical, want: Serving, wantWorst: "b"},
		{name: "so may an unknown status", a: "unknown", b: critical, want: Serving, wantWorst: "a"},
		{name: "all critical", a: critical, b: critical, want: Critical, wantWorst: "a"},
		{name: "only some count", a: passing, b: critical, ids: "a", want: Healthy, wantPassing: 1},
		{name: "none counts", a: passing, b: critical, ids: "c", want: Missing},
		{name: "no agent", ofNode: []Check{}, a: passing, b: passing, want: Missing},
		{
			name: "the node is critical", ofNode: with("disk", critical), a: passing, b: passing,
			want: Critical, wantWorst: "disk",
		},
		{
			name: "the node has a warning", ofNode: with("disk", warning), a: passing, b: passing,
			want: Serving, wantWorst: "disk",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if test.ofNode == nil {
				test.ofNode = []Check{agent}
			}
			var s Snapshot
			for _, own := range []Check{{CheckID: "a", Status: test.a}, {CheckID: "b", Status: test.b}} {
				own.ServiceID = own.CheckID
				s.AddInstance("Web", own.ServiceID, append(slices.Clone(test.ofNode), own))
			}

			got := s.Of("wEB", regexp.MustCompile(test.ids))

			worst := got.Worst().CheckID
			if got.Level != test.want || got.Passing != test.wantPassing || worst != test.wantWorst {
				t.Errorf("got level %d, %d passing and the worst check %q, want %d, %d and %q",
					got.Level, got.Passing, worst, test.want, test.wantPassing, test.wantWorst)
			}
		})
	}
}

func TestMaintenanceOfTheInstancesThatCount(t *testing.T) {
	agent := Check{CheckID: serfHealth, Status: passing}
	drained := Check{CheckID: "_service_maintenance:b", ServiceID: "b", Status: critical}

	var s Snapshot
	s.AddInstance("n", "a", []Check{agent})
	s.AddInstance("n", "b", []Check{agent, drained})

	for ids, want := range map[string]bool{".": true, "a": false} {
		if got := s.Of("n", regexp.MustCompile(ids)).IsInMaintenance(); got != want {
			t.Errorf("IsInMaintenance for the instances %q is %v, want %v", ids, got, want)
		}
	}
}

func TestSnapshotUpdatedBy(t *testing.T) {
	agent := Check{CheckID: serfHealth, Status: passing}
	var full Snapshot
	full.AddInstance("Web", "a", []Check{agent, {CheckID: "a", ServiceID: "a", Status: critical}})
	full.AddInstance("Web", "b", []Check{agent})

	tests := []struct {
		name    string
		failing Check // it is critical

		want        Level
		wantPassing int
		wantWorst   string
	}{
		{name: "another node", failing: Check{Node: "db"}, want: Healthy, wantPassing: 2},
		{name: "another service", failing: Check{Node: "web", ServiceID: "c"}, want: Healthy, wantPassing: 2},
		{
			name: "a new check of an instance", failing: Check{Node: "WEB", CheckID: "new", ServiceID: "B"},
			want: Serving, wantPassing: 1, wantWorst: "new",
		},
		{
			name: "the agent", failing: Check{Node: "Web", CheckID: serfHealth},
			want: Critical, wantWorst: serfHealth,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			test.failing.Status = critical

			updated := full.UpdatedBy([]Check{test.failing})

			got := updated.Of("web", nil)
			worst := got.Worst().CheckID
			if got.Level != test.want || got.Passing != test.wantPassing || worst != test.wantWorst {
				t.Errorf("got %+v, want the level %v, %d passing instances and the worst check %q",
					got, test.want, test.wantPassing, test.wantWorst)
			}
			if updated.Len() != 1 {
				t.Errorf("the snapshot has the nodes %q, want only Web", updated.Names())
			}
			if worst := full.Of("web", nil).Worst(); worst.CheckID != "a" {
				t.Errorf("the old snapshot has changed: its worst check is %+v", worst)
			}
		})
	}
}

func TestCheckThatMayNotHaveRun(t *testing.T) {
	tests := map[string]struct {
		check Check
		want  bool
	}{
		"hourly":              {check: Check{Interval: text("1h"), Notes: "certificate"}, want: true},
		"on Consul 1.8":       {check: Check{Type: "http"}, want: true},
		"with output":         {check: Check{Interval: text("1h"), Output: "expired"}},
		"a frequent script":   {check: Check{Interval: text("10s"), Type: "script"}},
		"TTL":                 {check: Check{Interval: text(""), Type: "ttl"}},
		"maintenance":         {check: Check{CheckID: nodeMaintenance, Type: "maintenance"}},
		"nothing is reported": {},
	}
	for name, test := range tests {
		test.check.Status = critical
		if got := test.check.MayNotHaveRun(); got != test.want {
			t.Errorf("%s: got %v, want %v", name, got, test.want)
		}
	}
}

func TestPaceIsUntimedOnlyIfAllQuickChecksAre(t *testing.T) {
	ttl := Check{ServiceID: "a", Type: "ttl", Interval: text("")}
	quick := Check{ServiceID: "a", Type: "http", Interval: text("1s")}
	hourly := Check{ServiceID: "a", Type: "http", Interval: text("1h")}

	tests := []struct {
		checks []Check
		want   bool
	}{
		{checks: []Check{ttl, ttl}, want: true},
		{checks: []Check{hourly, ttl}, want: true},
		{checks: []Check{ttl, quick}},
		{checks: []Check{quick, ttl}},
		{checks: []Check{hourly}},
	}
	for i, test := range tests {
		if got := PaceOf(test.checks, time.Second).IsUntimed; got != test.want {
			t.Errorf("row %d: got %v, want %v", i, got, test.want)
		}
	}
}
