package app

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
	"github.com/consulexec/consulexec/internal/private"
)

// nodeLookupTimeout is how long the library, too, waits for Consul at the start of a run.
const nodeLookupTimeout = 5 * time.Second

// checkCommandIsNotNode refuses a command that begins with a node or a list of nodes, as
// that of ssh does. If Consul does not answer, the check passes, and the run says why.
func (a *App) checkCommandIsNotNode(ctx context.Context) error {
	word := a.Config.PossibleNode
	if word == "" {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, nodeLookupTimeout)
	defer cancel()

	firstName, _, _ := strings.Cut(word, ",")
	query := &api.QueryOptions{Datacenter: a.Config.Datacenter}
	checks, _, err := a.Client.Health().Node(firstName, query.WithContext(ctx))
	if isNode := err == nil && len(checks) > 0; !isNode {
		return nil
	}
	return fmt.Errorf("%q names a node: to run the command only there, write -nodes=%[1]s before it; "+
		"if %[1]q is a command, add -node=. to run it on all nodes", word)
}

// pinToOneNode returns an Exec for the only node that matches, so that no other node can
// join the run later. It fails if several nodes match.
func (a *App) pinToOneNode(ctx context.Context, exec *consulexec.Exec) (*consulexec.Exec, error) {
	plan, err := planSelection(ctx, a.Config, a.Client, exec)
	if err != nil {
		return nil, err
	}

	names := selectedNodes(plan)
	if len(names) > 1 {
		return nil, fmt.Errorf("-format=raw prints the output of one node, and %d match: %s; "+
			"-max-nodes=1 takes any of them", len(names), nodeset.Brief(names))
	}

	// With an ID, the node may have run the command before it went down.
	if len(plan.Nodes) == 0 && a.Config.ID == "" {
		return nil, fmt.Errorf("consulexec: no matching node is alive; %s: %w",
			nodeset.Escape(names[0]), plan.Down[0].Err)
	}

	// With WithNodes, the record of an ID would take the name for the user's own selection.
	narrow, _ := private.NarrowToNodes(names...).(consulexec.Option)
	options := append(slices.Clone(a.options), narrow)
	return consulexec.New(a.Config.Command, options...)
}

// planSelection returns a plan with all nodes that the command line selects, whatever earlier calls
// with its ID have done. Only Nodes and Down can be relied on.
func planSelection(
	ctx context.Context, cfg *cmdline.Config, client *api.Client, exec *consulexec.Exec,
) (*consulexec.Plan, error) {
	if cfg.ID == "" {
		return exec.Plan(ctx)
	}

	alive, problem := exec.Targets(ctx)
	if problem == nil {
		return &consulexec.Plan{Nodes: alive}, nil
	}
	hasSelected := len(alive) > 0 || errors.Is(problem, consulexec.ErrNoTargets)
	if !hasSelected || errors.Is(problem, consulexec.ErrPermissionDenied) {
		return nil, problem
	}

	// Targets has the nodes that are down only in its error, so they come from a plan without the ID.
	// Like an ID, a concurrency has the nodes addressed by name, and goes with -max-failures.
	options := append(slices.Clone(cfg.OptionsWithoutRecord),
		consulexec.WithClient(client), consulexec.WithConcurrency(1))
	withoutID, err := consulexec.New("true", options...)
	if err != nil {
		return nil, err
	}
	plan, err := withoutID.Plan(ctx)
	if err != nil {
		return nil, err
	}

	down := slices.DeleteFunc(plan.Down, func(node consulexec.NodeResult) bool {
		return slices.Contains(cfg.Excluded, node.Node)
	})
	if len(alive)+len(down) == 0 {
		return nil, problem
	}
	return &consulexec.Plan{Nodes: alive, Down: down}, nil
}

// selectedNodes returns the names of all nodes of a plan, alive or down.
func selectedNodes(plan *consulexec.Plan) []string {
	names := slices.Clone(plan.Nodes)
	for _, node := range plan.Down {
		names = append(names, node.Node)
	}
	return names
}

// downError returns the error that a run of a plan would have if the command succeeded wherever it
// can run. That is nil if no node is down.
func downError(plan *consulexec.Plan) error {
	result := &consulexec.Result{Nodes: slices.Clone(plan.Down)}
	for _, name := range plan.Nodes {
		result.Nodes = append(result.Nodes, consulexec.NodeResult{Node: name, State: consulexec.StateExited})
	}
	return result.Err()
}
