package explain

import (
	"fmt"
	"slices"
	"strings"

	"github.com/consulexec/consulexec/internal/optionname"
	"github.com/consulexec/consulexec/internal/rollout"
	"github.com/consulexec/consulexec/internal/settings"
)

// describeHolds is like describeShortage, for a run that watches all services.
func describeHolds(cfg *settings.Settings, shortage *rollout.Shortage) string {
	advice := strings.Join(remedies(cfg, shortage.Holds), "; ")
	if shortage.Repairers != nil {
		advice = howToRepairFirst(cfg, shortage) + "; or " + advice
	}

	// A check that shows a role looks like a broken instance, and the other steps would remove a healthy one.
	if slices.ContainsFunc(shortage.Holds, hasCriticalCheck) {
		advice = `if a check shows a role, see "Roles" in docs/rolling-deploys.md; else ` + advice
	}

	// Nobody can accept the outage of a service that the message does not name.
	numNamed := numHoldsToName(shortage.Holds)
	offered := beforeFirstHeldBy(shortage.Holds[numNamed:], shortage.Held)
	advice += "; otherwise accept an outage, and first " + howToTakeHeld(cfg, offered)

	holds := joinFirst(listed(shortage.Holds, describeHold), numNamed, "; ")
	return describeHalt(shortage) + ": " + holds + ": " + advice
}

func hasCriticalCheck(hold rollout.Hold) bool {
	return slices.ContainsFunc(hold.Out, func(n rollout.OutNode) bool { return n.Outage == rollout.Critical })
}

// numHoldsToName returns how many of the holds a message names. Those include all holds on the first
// held node, which come first.
func numHoldsToName(holds []rollout.Hold) int {
	n := min(len(holds), MaxListedServices)
	for n < len(holds) && holds[n].Held[0] == holds[0].Held[0] {
		n++
	}
	return n
}

// beforeFirstHeldBy returns the names up to the first that any of the holds applies to.
func beforeFirstHeldBy(holds []rollout.Hold, names []string) []string {
	if len(holds) == 0 {
		return names
	}

	// Holds are in the order of the first node that each holds.
	if i := slices.Index(names, holds[0].Held[0]); i >= 0 {
		return names[:i]
	}
	return names
}

func describeHold(hold rollout.Hold) string {
	out := listed(hold.Out, describeOutNode)
	if hold.NumMissing > 0 {
		out = append(out, "a server counts as missing, as their number is even")
	}
	return fmt.Sprintf("service %s can't spare %s, because it serves on only %d of %d nodes (%s)",
		hold.Service, JoinNames(hold.Held), hold.NumServing, hold.NumNodes, JoinNames(out))
}

func describeOutNode(n rollout.OutNode) string {
	if n.Remedy == rollout.BringBack && n.Outage != rollout.Failed {
		return n.Name + " has left the catalog"
	}
	return fmt.Sprintf("%v on %s", n.Outage, n.Name)
}

// howToRepairFirst says how to start the nodes on which a service is out ahead of the held nodes.
func howToRepairFirst(cfg *settings.Settings, shortage *rollout.Shortage) string {
	advice := "if the command repairs the service, name " + JoinNames(shortage.Repairers) + " first"
	list := cfg.Style.Option("WithNodes", optionname.Names(shortage.Repairers))

	switch {
	case shortage.IsOrderFixed:
		return advice + ", in a separate call with " + list + " as the only list of nodes"
	case cfg.Style.IsGo():
		return advice + cfg.Style.Text(" in %s", "WithNodes")
	default:
		return advice + ", with " + list + " before the other lists of nodes" // lists add up
	}
}

// remedies returns the steps that could end the holds without an outage. There is at least one.
func remedies(cfg *settings.Settings, holds []rollout.Hold) []string {
	nodesFor := make(map[rollout.Remedy][]string)
	isRepairable := false
	lacksServer := false
	for _, hold := range holds {
		lacksServer = lacksServer || hold.NumMissing > 0
		for _, n := range hold.Out {
			nodesFor[n.Remedy] = append(nodesFor[n.Remedy], n.Name)
			isRepairable = isRepairable || n.Remedy != rollout.BringBack
		}
	}
	namesFor := func(remedy rollout.Remedy) string {
		return JoinNames(slices.Compact(slices.Sorted(slices.Values(nodesFor[remedy]))))
	}

	var steps []string
	if isRepairable {
		steps = append(steps, "repair what is out")
	}
	if names := namesFor(rollout.BringBack); names != "" {
		steps = append(steps, "get "+names+" back, or in a quorum, replace what has left")
	}
	if lacksServer {
		steps = append(steps, "restore or add a server")
	}
	if names := namesFor(rollout.Exclude); names != "" {
		steps = append(steps, cfg.Style.Text("if a failed node still serves, add it to %s", "WithoutNodes"))
	}

	// The advice names the nodes, because removing the other ones would not help.
	var removals []string
	removal := rollout.Deregister
	if names := namesFor(rollout.Deregister); names != "" {
		removals = append(removals, "if an instance is gone permanently ("+names+"), deregister it")
	}
	if names := namesFor(rollout.RemoveAgent); names != "" {
		removals = append(removals, "if a machine is gone permanently ("+names+"), "+howToRemove(cfg))
		removal = rollout.RemoveAgent
	}
	if removals != nil {
		steps = append(steps, strings.Join(removals, "; ")+howToReplaceFirst(removal))
	}
	return steps
}

// howToTakeHeld says how to lift the floors. It names the held nodes, because in a whole fleet that would
// also take every damaged quorum down. And it takes one node at a time, because the held nodes may share
// an intact quorum too.
func howToTakeHeld(cfg *settings.Settings, held []string) string {
	list := cfg.Style.Option("WithNodes", optionname.Names(held))
	if cfg.Names != nil {
		list += " as the only list of nodes" // lists add up
	}

	sizes := cfg.Style.Option("WithBatches", "1")
	if !slices.Equal(cfg.Batches, []rollout.Size{{N: 1}}) {
		sizes += " in place of the run's sizes"
	}
	return fmt.Sprintf("take just the held nodes with %s, %s, and %s",
		list, sizes, cfg.Style.Option("WithMinAvailable", "0"))
}
