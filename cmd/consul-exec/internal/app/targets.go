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
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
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
	names, err := selectedNodes(ctx, exec)
	if len(names) > 1 {
		return nil, fmt.Errorf("-format=raw prints the output of one node, and %d match: %s; "+
			"-max-nodes=1 takes any of them", len(names), nodeset.Brief(names))
	}

	// With an ID, the node may have run the command before it went down.
	mayHaveRun := len(names) == 1 && a.Config.ID != "" && errors.Is(err, consulexec.ErrNoTargets)
	if err != nil && !mayHaveRun {
		return nil, err
	}

	options := append(slices.Clone(a.options), consulexec.WithNodes(names...))
	return consulexec.New(a.Config.Command, options...)
}

// selectedNodes is like [consulexec.Exec.Targets], but includes unavailable nodes.
func selectedNodes(ctx context.Context, exec *consulexec.Exec) ([]string, error) {
	names, err := exec.Targets(ctx)
	for _, node := range unavailableNodes(err) {
		names = append(names, node.name)
	}
	return names, err
}

// An unavailableNode is selected, but is down or not in the catalog.
type unavailableNode struct {
	name   string
	reason error
}

// unavailableNodes extracts the nodes from an error of [consulexec.Exec.Targets]. That
// error wraps one error "name: reason" for each of them, which wraps the reason.
func unavailableNodes(targetsErr error) []unavailableNode {
	joined, ok := targetsErr.(interface{ Unwrap() []error })
	if !ok {
		return nil
	}

	var nodes []unavailableNode
	for _, err := range joined.Unwrap() {
		reason := errors.Unwrap(err)
		if reason == nil {
			continue
		}
		name := strings.TrimSuffix(err.Error(), ": "+reason.Error())
		nodes = append(nodes, unavailableNode{name: name, reason: reason})
	}
	return nodes
}
