// Package checks says what Consul's health checks mean for a node. It does no I/O: package catalog reads
// a [Snapshot], and package rollout decides by it. Start with [Snapshot.Of].
package checks

import (
	"cmp"
	"strings"
	"time"
)

// The statuses of checks, and the IDs of those that Consul registers itself.
const (
	passing  = "passing"
	warning  = "warning"
	critical = "critical"

	serfHealth               = "serfHealth"
	nodeMaintenance          = "_node_maintenance"
	serviceMaintenancePrefix = "_service_maintenance:"
)

// The timeouts that Consul's agents apply to a check that has none.
const (
	defaultTimeout       = 10 * time.Second
	defaultScriptTimeout = 30 * time.Second
)

// A Check is a health check of a node, or of an instance of a service, as Consul's API has it.
type Check struct {
	Node      string
	CheckID   string
	ServiceID string // empty for a check of the node
	Type      string
	Status    string
	Output    string
	Notes     string

	// The times are in one of these two places if Consul reports them. Version 1.8 does not for the
	// checks of agents. See [Check.Timing].
	Interval   string
	Timeout    string
	Definition struct{ Interval, Timeout string }
}

// A Timing says how often a check runs, and for how long at most.
type Timing struct {
	Interval time.Duration
	Timeout  time.Duration
}

// Lag returns how long the check may take to show a failure. One run may just miss it, and the next
// may hang.
func (t Timing) Lag() time.Duration {
	return 2*t.Interval + t.Timeout
}

// Timing returns the check's timing, or the zero value if its interval is not known.
func (c Check) Timing() Timing {
	interval := cmp.Or(parseDuration(c.Interval), parseDuration(c.Definition.Interval))
	if interval == 0 {
		return Timing{}
	}

	fallback := defaultTimeout
	if c.Type == "script" {
		fallback = defaultScriptTimeout
	}
	timeout := cmp.Or(parseDuration(c.Timeout), parseDuration(c.Definition.Timeout), fallback)
	return Timing{Interval: interval, Timeout: timeout}
}

// parseDuration returns 0 unless the text is a positive duration. It caps that, so that no sum overflows.
func parseDuration(text string) time.Duration {
	const tenYears = 10 * 365 * 24 * time.Hour

	d, _ := time.ParseDuration(text)
	return min(max(d, 0), tenYears)
}

// IsOfService reports whether the check belongs to an instance, and not to its node.
func (c Check) IsOfService() bool { return c.ServiceID != "" }

func (c Check) isOfAgent() bool  { return c.CheckID == serfHealth }
func (c Check) isFailing() bool  { return c.Status != passing }
func (c Check) isCritical() bool { return c.Status == critical }

// hasUsualStatus reports whether an agent could have set the status. The catalog accepts any text.
func (c Check) hasUsualStatus() bool {
	return c.Status == passing || c.Status == warning || c.Status == critical
}

// isMaintenance reports whether `consul maint` has registered the check.
func (c Check) isMaintenance() bool {
	hasItsID := c.CheckID == nodeMaintenance || strings.HasPrefix(c.CheckID, serviceMaintenancePrefix)
	return hasItsID && c.isFailing()
}

// severity says how well the check explains that a node is not healthy. It is 0 if it is passing.
func (c Check) severity() int {
	switch {
	case c.Status == passing:
		return 0
	case c.Status == warning:
		return 1
	case !c.isOfAgent():
		return 2
	default:
		return 3 // an agent that is down no longer updates its other checks
	}
}
