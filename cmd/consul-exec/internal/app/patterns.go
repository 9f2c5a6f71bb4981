package app

import (
	"context"
	"fmt"
	"regexp"
	"slices"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
)

// checkPatterns refuses a pattern that looks like a name and, read as an exact name, selects some nodes
// but fewer. Whoever writes -node=web-1 hardly means web-10 too.
func (a *App) checkPatterns(ctx context.Context) error {
	// Once a pattern has passed, it stays exact. With -service=api and -tag=prod, a node may match only
	// as long as one of the two is loose.
	patterns := slices.Clone(a.Config.Patterns)
	for i, pattern := range patterns {
		if !pattern.LooksLikeName() {
			continue
		}

		exactText := "^" + regexp.QuoteMeta(pattern.Text) + "$"
		exact, err := a.selectWith(ctx, patterns, i, exactText)
		if err != nil {
			return err
		}
		if len(exact) == 0 {
			continue
		}

		loose, err := a.selectWith(ctx, patterns, i, pattern.Text)
		if err != nil {
			return err
		}
		extra := without(loose, exact)
		if len(extra) == 0 {
			patterns[i].Text = exactText
			continue
		}

		isRecorded, err := a.isRecorded(ctx, pattern)
		if err != nil {
			return err
		}
		if !isRecorded {
			return fmt.Errorf("-%s=%s is a regular expression, and also selects %s: "+
				"write '%s' for the exact name, or '%s' to include those nodes",
				pattern.Flag, pattern.Text, nodeset.Brief(extra), exactText,
				a.looseSpelling(ctx, patterns, i, loose))
		}
	}
	return nil
}

// looseSpelling returns a text for patterns[i] that does not look like a name, but still selects loose.
func (a *App) looseSpelling(ctx context.Context, patterns []cmdline.Pattern, i int, loose []string) string {
	text := patterns[i].Text
	byPrefix, err := a.selectWith(ctx, patterns, i, "^"+text)
	if err == nil && len(without(loose, byPrefix)) == 0 {
		return "^" + text
	}
	return ".*" + text
}

// selectWith returns the nodes that the command line would select with the given patterns, if
// patterns[i] had the given text. It includes nodes that are down even with -without-down, so that
// -node=web-1 does not come to mean web-10 while web-1 is down.
func (a *App) selectWith(
	ctx context.Context, patterns []cmdline.Pattern, i int, text string,
) ([]string, error) {
	cfg := a.Config
	patterns = slices.Clone(patterns)
	patterns[i].Text = text

	selectors := slices.Clone(cfg.CatalogSelectors)
	for _, pattern := range patterns {
		selectors = append(selectors, pattern.Option())
	}
	names, err := a.lookUp(ctx, selectors...)
	if err != nil {
		return nil, err
	}

	// Apply the lists here, because the library would report a named node that lacks the service as down.
	names = without(names, cfg.Excluded)
	if cfg.Nodes != nil {
		names = within(names, cfg.Nodes)
	}
	if cfg.RollbackOf == "" {
		return names, nil
	}

	changed, err := a.startedBy(ctx, cfg.RollbackOf)
	return within(names, changed), err
}

// without returns the names that are not in others.
func without(names, others []string) []string {
	isOther := make(map[string]bool, len(others))
	for _, name := range others {
		isOther[name] = true
	}
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return isOther[name] })
}

// within returns the names that are also in others.
func within(names, others []string) []string {
	return without(names, without(names, others))
}
