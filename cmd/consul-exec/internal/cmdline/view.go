package cmdline

import (
	"fmt"
	"math"
	"strconv"
)

// A View is a way to inspect runs that have an ID, without changing them. Its value is the name of
// the flag that selects it.
type View string

// The views.
const (
	ViewStatus View = "status"
	ViewFollow View = "follow"
	ViewOutput View = "output-of"
	ViewRuns   View = "list-runs"
)

// defaultMaxRuns is how many runs -list-runs shows by default. It is small enough for the list to
// fit on a terminal.
const defaultMaxRuns = 20

// viewOfID returns a setter for a flag that selects view and whose value is the ID of a run.
func viewOfID(view View) setter {
	return text(func(p *parser, id string) {
		p.cfg.View = view
		p.cfg.ViewedID = id
	})
}

// checkRawOutput refuses -output-of with -format=raw if more than one node is named.
func (p *parser) checkRawOutput() error {
	if p.cfg.Format == FormatRaw && len(p.cfg.Nodes) > 1 {
		return fmt.Errorf("-format=raw prints the output of one node, and %d are named",
			len(p.cfg.Nodes))
	}
	return nil
}

// setMaxRuns applies the value of -list-runs. count is "true" if the flag was given without a
// value.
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
