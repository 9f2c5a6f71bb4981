package cmdline

import (
	"errors"
	"flag"
	"fmt"
	"math"
	"slices"
	"strconv"
)

// A View is a way to look at idempotent runs without changing them. Its value is the name of
// its flag.
type View string

// The views.
const (
	ViewStatus View = "status"
	ViewFollow View = "follow"
	ViewOutput View = "output-of"
	ViewRuns   View = "list-runs"
)

var views = []View{ViewStatus, ViewFollow, ViewOutput, ViewRuns}

// defaultMaxRuns lets the list of -list-runs fit on a terminal.
const defaultMaxRuns = 20

var (
	// commonViewFlags go with every view.
	commonViewFlags = []string{
		"http-addr", "datacenter", "token", "token-file", "ca-file", "ca-path", "client-cert",
		"client-key", "tls-server-name", "prefix", "format", "verbose",
	}

	// outputViewFlags also go with -output-of.
	outputViewFlags = []string{"nodes", "nodes-file", "output-dir", "lines", "wait", "recovery"}
)

func (p *parser) defineViewFlags() {
	for _, view := range []View{ViewStatus, ViewFollow, ViewOutput} {
		storeID := p.storeID(&p.cfg.ViewedID)
		p.valueFlag(string(view), func(id string) error {
			p.views = append(p.views, view)
			return storeID(id)
		})
	}

	// The value is checked later, because package flag would call it an invalid boolean.
	p.flags.BoolFunc(string(ViewRuns), "", func(count string) error {
		p.views = append(p.views, ViewRuns)
		p.runCount = count
		return nil
	})
}

// parseView completes a command line that has the flag of a view. words are those after the flags.
func (p *parser) parseView(words []string) error {
	view := p.views[0]
	if len(p.views) > 1 && p.views[1] == view {
		return fmt.Errorf("-%s is given twice", view)
	}
	if len(p.views) > 1 {
		return fmt.Errorf("-%s does not go with -%s", p.views[1], view)
	}

	if len(words) > 0 {
		return p.explainWordAfterView(view, words[0])
	}
	if err := p.checkViewFlags(view); err != nil {
		return err
	}

	p.cfg.View = view
	if view == ViewRuns {
		return p.setMaxRuns(p.runCount)
	}
	return nil
}

// explainWordAfterView returns the error for a word that stands where the command would.
func (p *parser) explainWordAfterView(view View, word string) error {
	_, err := strconv.Atoi(word)
	isCount := err == nil || word == "all"

	switch {
	case view == ViewRuns && isCount:
		return fmt.Errorf("-list-runs needs = before its value: write -list-runs=%s", word)
	case view == ViewFollow:
		return errors.New("-follow takes an ID and no command; " +
			"to see the output of a command as it is written, use -live")
	default:
		return fmt.Errorf("-%s takes no command, and runs nothing", view)
	}
}

// checkViewFlags refuses the flags that would have no effect on a view.
func (p *parser) checkViewFlags(view View) error {
	allowed := append(slices.Clone(commonViewFlags), string(view))
	if view == ViewOutput {
		allowed = append(allowed, outputViewFlags...)
	}

	var refused []string
	p.flags.Visit(func(f *flag.Flag) {
		if !slices.Contains(allowed, f.Name) {
			refused = append(refused, f.Name)
		}
	})
	if slices.Contains(refused, "demo") {
		return fmt.Errorf("-demo does not go with -%s: its cluster is new, and has no runs", view)
	}
	if len(refused) > 0 {
		return fmt.Errorf("-%s does not go with -%s, which only looks at what has been run",
			refused[0], view)
	}

	format := p.cfg.Format
	if view != ViewOutput && format != FormatText && format != FormatJSON {
		return fmt.Errorf("-format=%s does not go with -%s: want text or json; "+
			"-output-of prints the output of a run", format, view)
	}
	if format == FormatRaw && len(p.cfg.Nodes) > 1 {
		return fmt.Errorf("-format=raw prints the output of one node, and %d are named",
			len(p.cfg.Nodes))
	}
	return nil
}

// setMaxRuns applies the value of -list-runs, which is "true" if there is none.
func (p *parser) setMaxRuns(count string) error {
	n, err := strconv.Atoi(count)
	switch {
	case count == "true":
		p.cfg.MaxRuns = defaultMaxRuns
	case count == "all":
		p.cfg.MaxRuns = math.MaxInt
	case err == nil && n > 0:
		p.cfg.MaxRuns = n
	default:
		return fmt.Errorf("invalid value %q for flag -list-runs: want a number from 1 up, or all", count)
	}
	return nil
}

// checkCommandIsNotView refuses a view or -stop that is written as a subcommand, as in "status
// deploy-57".
func checkCommandIsNotView(words []string) error {
	if len(words) == 0 {
		return nil
	}
	if !slices.Contains(views, View(words[0])) && words[0] != "stop" {
		return nil
	}

	usage := "-" + words[0]
	if View(words[0]) != ViewRuns {
		usage += "=ID"
	}
	return fmt.Errorf("%s is not a subcommand: write %s; %s", words[0], usage, literalAdvice)
}
