package catalog

import (
	"context"
	"slices"

	"github.com/consulexec/consulexec/internal/checks"
	"github.com/consulexec/consulexec/internal/filter"
)

// This file applies Selection.Expression. Consul evaluates the expression, but its answer is arbitrary
// for two kinds of agent: one that lacks a key (see package filter), and one that has not synced yet.
// When an agent joins, the leader registers its node without metadata or tagged addresses. The agent
// adds those a few seconds later, or never if its token lacks node:write. A failed reload removes the
// metadata again.

// segmentKey is in the metadata of every agent that has synced.
const segmentKey = "consul-network-segment"

// A Standing says how far a node already belongs to a run. The further it does, the less the rules
// for missing keys apply, because the run must be able to finish. Each value includes the one before.
type Standing int

// The standings.
const (
	Unrelated Standing = iota

	// Awaited means that the run is incomplete without the node, although no call may have selected
	// it, as when the node is named but was absent from the catalog.
	Awaited

	// Selected means that a call selected the node. Consul's answer to a negative comparison counts.
	Selected

	// SelectedAlike means that the call had the same expression. All of Consul's answers count, even
	// for a plain "matches", by which an earlier release selected nodes without the key.
	SelectedAlike
)

// A Doubt says why an expression has no answer for an agent.
type Doubt struct {
	// MissingKeys lists the keys that the node lacks, and that the expression compares negatively. It
	// is nil if the reason is that the agent has not synced yet.
	MissingKeys []filter.Key
}

// IsUnsynced reports whether the reason is that the agent has not synced yet.
func (d Doubt) IsUnsynced() bool { return d.MissingKeys == nil }

// filterAnswers contains the nodes that Consul selects with each form of an expression.
type filterAnswers struct {
	asWritten Entries
	possible  Entries // see [filter.Filter.Possible]
	certain   Entries // see [filter.Filter.Certain]

	negatedKeys []filter.Key

	// unsynced contains the nodes without segmentKey. It is nil if the expression does not depend on
	// what agents sync, or if no agent has the key.
	unsynced Entries
}

// filterByExpression applies Selection.Expression. It keeps the agents for which the expression has no
// answer, and adds them to s.doubts.
func (s *selector) filterByExpression(ctx context.Context, names []string) ([]string, error) {
	answers, err := s.lister.evaluate(ctx, s.want.Expression, s.agents)
	if err != nil {
		return nil, err
	}
	s.narrowListed(answers.possible)

	s.doubts = make(map[string]Doubt)
	return s.filter(names, func(name string) bool {
		if s.want.waiverOf(name).Expression {
			return true
		}

		matches, doubt := answers.judge(name, s.want)
		if doubt != nil {
			s.doubts[name] = *doubt
		}
		return matches || doubt != nil
	}), nil
}

func (s Selection) standingOf(name string) Standing {
	if s.Standing == nil {
		return Unrelated
	}
	return s.Standing(name)
}

// isByNameOrService reports whether the selection is limited to named nodes, or to those of a service.
func (s Selection) isByNameOrService() bool {
	return s.Names != nil || s.ServiceName != ""
}

// evaluate asks Consul for the nodes that match each form of an expression.
func (l lister) evaluate(ctx context.Context, expression string, agents Agents) (filterAnswers, error) {
	parsed := filter.Parse(expression)
	answers := filterAnswers{negatedKeys: parsed.NegatedKeys()}

	// Ask this first. An agent that syncs between two requests then counts as unsynced, although the
	// later answers were right. In the opposite order, it would count as synced, and they would be wrong.
	if parsed.UsesMaps() {
		lacking, err := l.nodes(ctx, listNodes, "", `"`+segmentKey+`" not in Meta`)
		if err != nil {
			return filterAnswers{}, err
		}
		for name := range agents {
			if !lacking.Has(name) {
				answers.unsynced = lacking
				break
			}
		}
	}

	// The user's own text goes first, so that an error refers to it.
	var err error
	answers.asWritten, err = l.nodes(ctx, listNodes, "", expression)
	if err != nil {
		return filterAnswers{}, err
	}

	answers.possible = answers.asWritten
	if parsed.Possible() != expression {
		answers.possible, err = l.nodes(ctx, listNodes, "", parsed.Possible())
		if err != nil {
			return filterAnswers{}, err
		}
	}

	answers.certain = answers.possible
	for _, node := range answers.possible {
		if len(answers.missingKeys(node)) > 0 {
			answers.certain, err = l.nodes(ctx, listNodes, "", parsed.Certain())
			break
		}
	}
	return answers, err
}

// missingKeys returns the keys of the negative comparisons that a node lacks.
func (a filterAnswers) missingKeys(node entry) []filter.Key {
	return slices.DeleteFunc(slices.Clone(a.negatedKeys), node.has)
}

// judge reports whether the named agent matches, or why there is no answer.
func (a filterAnswers) judge(name string, want Selection) (matches bool, doubt *Doubt) {
	isUnsynced := a.isUnsynced(name)
	node, isPossible := a.possible[checks.KeyOf(name)]
	if !isUnsynced && isPossible && a.certain.Has(name) {
		return true, nil
	}

	if a.asWritten.Has(name) {
		standing := want.standingOf(name)
		if standing == SelectedAlike || (standing == Selected && isPossible) {
			return true, nil
		}
	}

	// Any unsynced agent might match. But unless something else points to the node, it is left out, or
	// one joining agent would fail every call with a filter.
	if isUnsynced && (a.asWritten.Has(name) || want.isByNameOrService() || want.standingOf(name) >= Awaited) {
		return false, &Doubt{}
	}

	// If no key is missing, the node has changed between two requests.
	missing := a.missingKeys(node)
	if isUnsynced || !isPossible || len(missing) == 0 {
		return false, nil
	}
	return false, &Doubt{MissingKeys: missing}
}

// isUnsynced reports whether the named agent lacked segmentKey in any of the answers.
func (a filterAnswers) isUnsynced(name string) bool {
	lacksKey := func(list Entries) bool {
		node, isListed := list[checks.KeyOf(name)]
		return isListed && !node.has(filter.Key{Map: filter.Meta, Name: segmentKey})
	}
	lists := []Entries{a.unsynced, a.asWritten, a.possible, a.certain}
	return a.unsynced != nil && slices.ContainsFunc(lists, lacksKey)
}

// has reports whether an entry in the list of nodes has a key.
func (e entry) has(key filter.Key) bool {
	values := e.addresses
	if key.Map == filter.Meta {
		values = e.meta
	}
	_, exists := values[key.Name]
	return exists
}
