package targets

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/consulexec/consulexec/internal/catalog"
	"github.com/consulexec/consulexec/internal/explain"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/optionname"
	"github.com/consulexec/consulexec/internal/settings"
	"github.com/consulexec/consulexec/internal/typo"
)

// This file guesses why a selection matches no node. Only a call that fails anyway gets here, so a
// hint may cost a request.

// NoneError returns the error of a run for which no selected node is alive. It adds
// a hint at the likely mistake.
func (f Finder) NoneError(ctx context.Context, found Found) error {
	err := fmt.Errorf("%w is alive%s (%s)", ErrNone, f.client.InDatacenter(), f.cfg.DescribeSelection())
	if hint := f.hintAtMistake(ctx, found); hint != "" {
		return fmt.Errorf("%w; %s", err, hint)
	}
	return err
}

// A hinter has what the catalog knows about a selection that has failed. Its methods return a hint,
// or "" if they have none.
type hinter struct {
	cfg   *settings.Settings
	found Found

	// serviceNames makes a request. It returns nil if that fails.
	serviceNames func() []string
}

// hintAtMistake returns the likely reason why no selected node is alive, or "".
func (f Finder) hintAtMistake(ctx context.Context, found Found) string {
	h := hinter{
		cfg:          f.cfg,
		found:        found,
		serviceNames: func() []string { return catalog.ServiceNames(ctx, f.client) },
	}

	// If the nodes only lack the service, that may be mistyped.
	hasOtherReason := func(n *nodes.Node) bool { return !n.Reasons.Has(nodes.NoService) }

	switch {
	case slices.ContainsFunc(found.Down, hasOtherReason):
		return h.forNames() // otherwise the selection is right, and each node has its own reason
	case found.excludesAll:
		return h.cfg.Style.Text("%s leaves out all that match", "WithoutNodes")
	case found.onlyServers && found.oneAgent:
		return h.cfg.Style.Text("the only node is a Consul server: drop %s, and ", "WithoutServers") +
			explain.DevAgentAdvice
	case found.onlyServers:
		return "all that match are Consul's own servers"
	case found.Agents == nil:
		return ""
	case f.cfg.Service != "" && len(found.Providers) == 0:
		return h.forServiceName()
	case !slices.ContainsFunc(found.Agents.Names(), f.cfg.Filter.MatchNode):
		return h.forNodePattern()
	case f.cfg.Filter.Service != nil && found.services != nil:
		return h.forServicePattern()
	case f.cfg.ServiceTag != nil:
		return h.forTagPattern(f.cfg.ServiceTag, found.Providers.Tags())
	default:
		return ""
	}
}

// forNames is for a single name of WithNodes that may be a glob, or the name of a service.
func (h hinter) forNames() string {
	names := h.cfg.Names
	if len(names) != 1 || h.found.Agents == nil || h.found.Agents.Has(names[0]) {
		return ""
	}
	if strings.Contains(names[0], "*") {
		const hint = "%s has no wildcards: %s takes a regular expression"
		return h.cfg.Style.Text(hint, "WithNodes", "WithNodeRegexp")
	}
	if !slices.Contains(h.serviceNames(), names[0]) {
		return ""
	}
	return "that is a service: " + h.didYouMean("WithService", names[0])
}

// forServiceName is for a name of WithService that no service has.
func (h hinter) forServiceName() string {
	name := h.cfg.Service
	if h.found.Agents.Has(name) {
		return "that is a node: " + h.didYouMean("WithNodes", optionname.Names{name})
	}

	return cmp.Or(
		h.suggestService(name, h.serviceNames()),
		h.suggestNode(name),
		h.cfg.Style.Text("no service has exactly this name: %s takes a regular expression for IDs",
			"WithServiceIDRegexp"))
}

// forNodePattern is for an expression of WithNodeRegexp that matches no node.
func (h hinter) forNodePattern() string {
	re := h.cfg.Filter.Node

	// A whole name is better given to WithNodes, where web-1 does not also select web-10.
	if hint := h.suggestNode(literalOf(re)); hint != "" {
		return hint
	}
	if pattern := correctPattern(re, h.found.Agents.Names()); pattern != "" {
		return h.didYouMean("WithNodeRegexp", pattern)
	}
	if literalOf(re) == "" {
		return ""
	}
	return h.suggestService(literalOf(re), h.serviceNames())
}

// forServicePattern is for WithServiceIDRegexp and WithTagRegexp, which have left no node.
func (h hinter) forServicePattern() string {
	filter := h.cfg.Filter

	var ids, names, tags []string
	for _, service := range h.found.services {
		ids = append(ids, service.ID)
		names = append(names, service.Name)
		if filter.Service.MatchString(service.ID) {
			tags = append(tags, service.Tags...)
		}
	}

	if slices.ContainsFunc(ids, filter.Service.MatchString) {
		return h.forTagPattern(filter.Tag, tags)
	}
	if pattern := correctPattern(filter.Service, ids); pattern != "" {
		return h.didYouMean("WithServiceIDRegexp", pattern)
	}

	literal := literalOf(filter.Service)
	fallback := "see " + h.cfg.Style.Option("WithService")
	hint := cmp.Or(h.suggestService(literal, names), h.suggestNode(literal), fallback)
	return h.cfg.Style.Text("%s matches IDs, not names: ", "WithServiceIDRegexp") + hint
}

// forTagPattern is for the expression of WithTagRegexp, which may be nil. It was tried on tags.
func (h hinter) forTagPattern(re *regexp.Regexp, tags []string) string {
	if re == nil || slices.ContainsFunc(tags, re.MatchString) {
		return ""
	}
	if pattern := correctPattern(re, tags); pattern != "" {
		return h.didYouMean("WithTagRegexp", pattern)
	}
	return "the service has no such tag"
}

// suggestNode suggests the node whose name is like this one, which may be empty.
func (h hinter) suggestNode(name string) string {
	node := typo.NewDictionary(h.found.Agents.Names()).Closest(name)
	if name == "" || node == "" {
		return ""
	}
	return h.didYouMean("WithNodes", optionname.Names{node})
}

// suggestService suggests the service whose name is like this one, which may be empty.
func (h hinter) suggestService(name string, services []string) string {
	service := typo.NewDictionary(services).Closest(name)
	if name == "" || service == "" {
		return ""
	}
	return h.didYouMean("WithService", service)
}

func (h hinter) didYouMean(option string, value any) string {
	return "did you mean " + h.cfg.Style.Option(option, value) + "?"
}

var (
	// leadingName matches the name at the beginning of a regular expression: web in ^web-[12].
	leadingName = regexp.MustCompile(`^(\^?)(\w(?:[\w.-]*\w)?)`)

	// word matches a part of a name that an expression is likely to have.
	word = regexp.MustCompile(`[A-Za-z]+`)
)

// literalOf returns the name that a regular expression consists of, apart from anchors, or "".
func literalOf(re *regexp.Regexp) string {
	literal := strings.TrimSuffix(strings.TrimPrefix(re.String(), "^"), "$")
	if leadingName.FindString(literal) != literal {
		return ""
	}
	return literal
}

// correctPattern returns an expression that matches one of the values, and differs from re only by a
// typo in the name at its beginning. It returns "" if it finds none.
func correctPattern(re *regexp.Regexp, values []string) string {
	match := leadingName.FindStringSubmatch(re.String())
	if match == nil || strings.Contains(re.String(), "|") { // other alternatives would stay wrong
		return ""
	}
	anchor, typed := match[1], match[2]
	rest := strings.TrimPrefix(re.String(), match[0])

	// The expression may have a whole value, the part before its number, or one of its words.
	parts := make(map[string]bool)
	for _, value := range values {
		parts[value] = true
		parts[strings.TrimRight(value, "0123456789-_.")] = true
		for _, w := range word.FindAllString(value, -1) {
			parts[w] = true
		}
	}

	meant := typo.NewDictionary(slices.Collect(maps.Keys(parts))).Closest(typed)
	corrected, err := regexp.Compile(anchor + meant + rest)
	if meant == "" || err != nil || !slices.ContainsFunc(values, corrected.MatchString) {
		return ""
	}
	return corrected.String()
}
