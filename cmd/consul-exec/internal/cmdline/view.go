package cmdline

import (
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

func (p *parser) defineViewFlags() {
	for _, view := range []View{ViewStatus, ViewFollow, ViewOutput} {
		p.valueFlag(string(view), func(id string) error {
			p.cfg.View = view
			p.cfg.ViewedID = id
			return nil
		})
	}

	// The value is checked later, because package flag would call it an invalid boolean.
	p.flags.BoolFunc(string(ViewRuns), "", func(count string) error {
		p.cfg.View = ViewRuns
		p.runCount = count
		return nil
	})
}

// checkRawOutput refuses several nodes for -output-of with -format=raw.
func (p *parser) checkRawOutput() error {
	if p.cfg.Format == FormatRaw && len(p.cfg.Nodes) > 1 {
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
