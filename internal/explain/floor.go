package explain

import (
	"fmt"
	"slices"

	"github.com/consulexec/consulexec/internal/optionname"
	"github.com/consulexec/consulexec/internal/rollout"
	"github.com/consulexec/consulexec/internal/settings"
)

// describeHalt begins the message about a halt at a floor.
func describeHalt(shortage *rollout.Shortage) string {
	if shortage.After != nil {
		return "would be halted after " + JoinNames(shortage.After)
	}
	return "halted"
}

// describeShortage says why the floor (the minimum number of healthy nodes) halted a run, and what
// would help.
func describeShortage(cfg *settings.Settings, shortage *rollout.Shortage) string {
	total := shortage.Healthy + len(shortage.Unhealthy) + len(shortage.Failed)
	text := describeHalt(shortage)
	text += fmt.Sprintf(": %d of %d nodes of %s healthy", shortage.Healthy, total, cfg.Service)
	if shortage.Failed != nil {
		text += " (failed or lost: " + JoinNames(shortage.Failed) + ")"
	}

	text += ", and " + cfg.Style.Option("WithMinAvailable", cfg.Floor().String())
	if shortage.Floor == 1 && shortage.Healthy == 1 {
		text += " keeps that one"
	} else {
		text += fmt.Sprintf(" keeps %d", shortage.Floor)
	}

	// If broken instances deregister, the last surviving node looks just like a service that has
	// only one node. The advice to lower the floor is therefore conditional.
	unhealthy := JoinNames(shortage.Unhealthy)
	if total <= shortage.Floor && unhealthy != "" {
		text += " (unhealthy: " + unhealthy + ")"
	}
	switch {
	case total == 1:
		noFloor := cfg.Style.Option("WithMinAvailable", "0")
		return text + ": if the service is meant to have one node, give " + noFloor
	case total <= shortage.Floor:
		return text + fmt.Sprintf(": if the service is meant to have %d nodes, give a lower value", total)
	case shortage.HasDownAgent && cfg.Floor().Percent:
		// Consul lists a terminated machine for up to 72 hours. The machine counts toward the
		// total, and so raises a floor that is a percentage.
		return text + ": repair " + unhealthy + ", or if a machine is gone permanently, " + howToRemove(cfg)
	case shortage.HasDownAgent:
		return text + ": repair or replace " + unhealthy
	case unhealthy != "":
		return text + ": repair " + unhealthy
	default:
		return text
	}
}

// howToRemove says how to remove a node from the cluster. The advice names the datacenter, because
// "consul force-leave" has no flag for it. If the command were run through an agent in another
// datacenter, it would remove the node with the same name there.
func howToRemove(cfg *settings.Settings) string {
	const advice = `remove it with "consul force-leave -prune NODE" through an agent in `
	if cfg.Datacenter == "" {
		return advice + "its datacenter"
	}
	return advice + fmt.Sprintf("datacenter %q", cfg.Datacenter)
}

// describeHolds is like describeShortage, for a run that watches all services. It advises lifting the
// floors only together with the names of the held nodes, because in a whole fleet that would also take
// every damaged quorum down.
func describeHolds(cfg *settings.Settings, shortage *rollout.Shortage) string {
	advice := "repair what is out, and deregister only what is gone permanently"
	if slices.ContainsFunc(shortage.Holds, hasFailedNode) {
		advice += cfg.Style.Text("; if a failed node still serves, add it to %s", "WithoutNodes")
	}

	held := cfg.Style.Option("WithNodes", optionname.Names(shortage.Held))
	if cfg.Names != nil {
		held += " as the only list of nodes," // lists add up
	}
	advice += fmt.Sprintf("; otherwise accept an outage, and take just the held nodes with %s and %s",
		held, cfg.Style.Option("WithMinAvailable", "0"))

	holds := joinFirst(listed(shortage.Holds, describeHold), MaxListedServices, "; ")
	return describeHalt(shortage) + ": " + holds + ": " + advice
}

func describeHold(hold rollout.Hold) string {
	describe := func(n rollout.OutNode) string { return fmt.Sprintf("%v on %s", n.Outage, n.Name) }
	out := listed(hold.Out, describe)
	if hold.NumMissing > 0 {
		out = append(out, "a server counts as missing, as their number is even")
	}
	return fmt.Sprintf("service %s can't spare %s, because it serves on only %d of %d nodes (%s)",
		hold.Service, JoinNames(hold.Held), hold.NumServing, hold.NumNodes, JoinNames(out))
}

func hasFailedNode(hold rollout.Hold) bool {
	return slices.ContainsFunc(hold.Out, func(n rollout.OutNode) bool { return n.Outage == rollout.Failed })
}
