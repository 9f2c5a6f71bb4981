package explain

import (
	"fmt"
	"slices"
	"strings"

	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/optionname"
	"github.com/consulexec/consulexec/internal/rollout"
	"github.com/consulexec/consulexec/internal/settings"
)

// describePool is like describeShortage, for a halt at the last node of a pool. It advises neither a lower
// floor, which would not help, nor to remove a machine, whose partner would then have no floor.
func (r Run) describePool() string {
	cfg, pool := r.Settings, r.Shortage.Pool

	text := describeHalt(r.Shortage)
	text += fmt.Sprintf(": service %s can't spare %s", cfg.Service, pool.Held)
	text += fmt.Sprintf(", because no other node with the tag %q counts as healthy: %s",
		optionname.Shorten(pool.Tag), strings.Join(poolRemedies(cfg, pool), ", or "))

	// Without an ID, a repeated call would also start the finished nodes, and all without a floor.
	hasStarted := func(n *nodes.Node) bool { return !n.IsPassedOver() }
	repeatsOthers := cfg.ID == "" && slices.ContainsFunc(r.Nodes.Members(), hasStarted)
	if pool.IsOnlyObstacle && !repeatsOthers {
		noFloor := cfg.Style.Option("WithMinAvailable", "0")
		text += "; if nothing needs that tag, give " + noFloor + " for this call only"
		if cfg.MinAvailable != nil {
			text += ", in place of the run's value"
		}
	}
	return text
}

// poolRemedies returns the steps that could end the halt without an outage.
func poolRemedies(cfg *settings.Settings, pool *rollout.PoolShortage) []string {
	toRepair, toRetry := pool.Unhealthy, pool.Failed
	if cfg.ID == "" { // the next call knows of no failure
		toRepair, toRetry = slices.Concat(pool.Failed, pool.Unhealthy), nil
	}

	var steps []string
	if toRepair != nil {
		steps = append(steps, "repair "+JoinNames(toRepair))
	}
	if pool.WrittenOff != nil {
		steps = append(steps, "repair and stop excluding "+JoinNames(pool.WrittenOff))
	}
	steps = append(steps, "add a node with that tag")
	if toRetry == nil {
		return steps
	}

	// The pool of a new deploy can lack a node that has lost the tag. A rollback still counts such a node.
	retry := "retry under a new ID, because the command failed on " + JoinNames(toRetry)
	if cfg.RollbackOf == "" {
		retry += ", but first make sure that the catalog still has the tag there"
	}
	return append(steps, retry)
}
