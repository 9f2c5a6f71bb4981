// Package checks interprets Consul's health checks for a node. It does no I/O: package catalog reads
// a [Snapshot], and package rollout makes decisions based on it. Start with [Snapshot.Of].
//
// An "instance" is one registration of a service on a node. A check belongs either to an instance or
// to the node itself.
package checks

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// The statuses of a check, and the IDs of the checks that Consul itself registers.
const (
	passing  = "passing"
	warning  = "warning"
	critical = "critical"

	serfHealth               = "serfHealth"
	nodeMaintenance          = "_node_maintenance"
	serviceMaintenancePrefix = "_service_maintenance:"
)

// serversService is the service under which Consul lists its own servers.
const serversService = "consul"

// The timeouts that Consul's agents apply to a check that does not specify one.
const (
	defaultTimeout       = 10 * time.Second
	defaultScriptTimeout = 30 * time.Second
)

// A Check is a health check of a node or of a service instance, as Consul's API returns it.
type Check struct {
	Node        string
	CheckID     string
	ServiceID   string // empty for a check of the node
	ServiceName string
	Type        string // empty for a check in a top-level block of the agent's configuration
	Status      string
	Output      string
	Notes       string

	// Consul reports the interval and timeout either at the top level or in Definition, if at all.
	// Version 1.8 does not report them for checks that agents run, and Interval is then nil. See
	// [Check.Timing].
	Interval   *string
	Timeout    string
	Definition struct{ Interval, Timeout string }
}

// A Timing says how often a check runs, and how long each execution may take.
type Timing struct {
	Interval time.Duration
	Timeout  time.Duration
}

// Lag returns how long the check may take to show a failure. In the worst case, one execution just
// misses the failure, and the next one hangs until its timeout.
func (t Timing) Lag() time.Duration {
	return 2*t.Interval + t.Timeout
}

// Timing returns the check's timing, or the zero value if its interval is not known.
//
// The timing may be out of date: the catalog keeps a check's old interval until the check's status
// or output changes, so it does not show at once that a reload has raised the interval.
func (c Check) Timing() Timing {
	interval := parseDuration(c.Definition.Interval)
	if c.Interval != nil {
		interval = cmp.Or(parseDuration(*c.Interval), interval)
	}
	if interval == 0 {
		return Timing{}
	}

	fallback := defaultTimeout
	if c.Type == "script" || c.Type == "" { // a check of unknown type may be a script
		fallback = defaultScriptTimeout
	}
	timeout := cmp.Or(parseDuration(c.Timeout), parseDuration(c.Definition.Timeout), fallback)
	return Timing{Interval: interval, Timeout: timeout}
}

// Slower returns the check that may take longer to show a failure, or a if there is no difference.
func Slower(a, b Check) Check {
	if compareLags(b, a) > 0 {
		return b
	}
	return a
}

func compareLags(a, b Check) int {
	return cmp.Compare(a.Timing().Lag(), b.Timing().Lag())
}

// isUntimed reports whether this is a TTL or alias check, in a version of Consul that reports the
// intervals of other checks. If the type is unknown, only such a check has an interval of zero.
func (c Check) isUntimed() bool {
	if c.Interval == nil {
		return false
	}
	return c.hasNoInterval() || (c.Type == "" && *c.Interval == "0s" && c.Timing() == Timing{})
}

func (c Check) hasNoInterval() bool { return c.Type == "ttl" || c.Type == "alias" }

// MayNotHaveRun reports whether the check may be critical only because its first run is far off. A
// check begins as critical and without output, also when its agent restarts, and first runs at a
// random time within its interval. A script that fails silently looks the same.
func (c Check) MayNotHaveRun() bool {
	const soon = 30 * time.Second

	if !c.isCritical() || c.Output != "" || c.isMaintenance() {
		return false
	}
	if interval := c.Timing().Interval; interval > 0 {
		return interval > soon
	}
	return c.Type != "" && !c.hasNoInterval()
}

// Worst returns the check that best explains a failure. There must be at least one check.
func Worst(all []Check) Check {
	return slices.MaxFunc(all, func(a, b Check) int { return cmp.Compare(a.severity(), b.severity()) })
}

// parseDuration parses a positive duration, and returns 0 for any other text. It caps the result so
// that sums of durations cannot overflow.
func parseDuration(text string) time.Duration {
	const tenYears = 10 * 365 * 24 * time.Hour

	d, _ := time.ParseDuration(text)
	return min(max(d, 0), tenYears)
}

// IsOfService reports whether the check belongs to an instance rather than to the node.
func (c Check) IsOfService() bool { return c.ServiceID != "" }

func (c Check) isOfAgent() bool  { return c.CheckID == serfHealth }
func (c Check) isFailing() bool  { return c.Status != passing }
func (c Check) isCritical() bool { return c.Status == critical }

// watchesService reports whether the check could notice that an instance has failed. The check that
// `consul maint` adds to an instance cannot.
func (c Check) watchesService() bool {
	return c.IsOfService() && !strings.HasPrefix(c.CheckID, serviceMaintenancePrefix)
}

// hasUsualStatus reports whether an agent could have set the status. The catalog accepts any text.
func (c Check) hasUsualStatus() bool {
	return c.Status == passing || c.Status == warning || c.Status == critical
}

// isMaintenance reports whether the check was registered by `consul maint`.
func (c Check) isMaintenance() bool {
	hasItsID := c.CheckID == nodeMaintenance || strings.HasPrefix(c.CheckID, serviceMaintenancePrefix)
	return hasItsID && c.isFailing()
}

// severity ranks a check by how well it explains why a node is unhealthy. A passing check ranks 0.
func (c Check) severity() int {
	switch {
	case c.Status == passing:
		return 0
	case c.Status == warning:
		return 1
	case c.isOfAgent():
		return 4 // an agent that is down no longer updates its other checks
	case c.MayNotHaveRun():
		return 2
	default:
		return 3
	}
}
