package cmdline

import (
	"fmt"
	"slices"
	"strconv"
)

// A mode is one of the program's main actions, such as running a command or listing nodes.
type mode struct {
	name    string   // the flag or subcommand that chooses the mode
	purpose string   // completes the error message "does not go with NAME, which ..."
	advice  string   // what to do if the mode refuses a flag or a command; may be empty
	formats []Format // the values of -format that the mode accepts
}

var textOrJSON = []Format{FormatText, FormatJSON}

// The modes. -dry-run is a flag of modeRun rather than a mode of its own, because it must accept
// every flag that the real run would.
var (
	modeRun = &mode{formats: Formats}

	modeList = &mode{
		name:    "-list",
		purpose: "only prints the selected nodes",
		advice:  "to preview a run, write -dry-run in place of -list",
		formats: textOrJSON,
	}
	modeStop = &mode{
		name:    "-stop",
		purpose: "only stops a run",
		advice:  "-status and -output-of show a run",
		formats: textOrJSON,
	}
	modeStatus = &mode{
		name:    "-status",
		purpose: "only shows how far a run is",
		advice:  "-output-of prints the output of a run",
		formats: textOrJSON,
	}
	modeFollow = &mode{
		name:    "-follow",
		purpose: "only shows how far a run is",
		advice:  "to see the output of a command as it is written, run it with -live",
		formats: textOrJSON,
	}
	modeOutput = &mode{
		name:    "-output-of",
		purpose: "only prints the output of an earlier run",
		formats: Formats,
	}
	modeRuns = &mode{
		name:    "-list-runs",
		purpose: "only lists all runs",
		advice:  "-status=ID shows one run",
		formats: textOrJSON,
	}
	modeVersionFlag = &mode{name: "-version", purpose: "only prints the version of this program"}

	modeVersion = &mode{
		name:    "version",
		purpose: "only prints the version of this program",
		advice:  literalAdvice,
	}
	modeCompletion = &mode{
		name:    "completion",
		purpose: "only prints a script for your shell",
		advice:  literalAdvice,
	}
)

var (
	// idModes are the modes whose flag has an ID as its value.
	idModes = []*mode{modeStop, modeStatus, modeFollow, modeOutput}

	// clusterModes are the modes that talk to Consul.
	clusterModes = []*mode{modeRun, modeList, modeStop, modeStatus, modeFollow, modeOutput, modeRuns}
)

// chooseMode returns the mode chosen by the first flag that chooses one. The default is modeRun.
func (p *parser) chooseMode() *mode {
	for _, given := range p.given {
		if given.flag.chooses != nil && given.isOn() {
			return given.flag.chooses
		}
	}
	return modeRun
}

// checkEffects returns an error for the first flag that would have no effect in mode m.
func (p *parser) checkEffects(m *mode) error {
	for _, given := range p.given {
		if !given.isOn() || given.flag.chooses == m {
			continue
		}
		if err := p.checkEffect(given.flag, m); err != nil {
			return err
		}
	}
	return nil
}

func (p *parser) checkEffect(f Flag, m *mode) error {
	name := f.Name
	format := p.cfg.Format

	switch {
	case name == "id" && slices.Contains(idModes, m):
		return fmt.Errorf("-id does not go with %s, which takes the ID itself: replace both with %[1]s=%s",
			m.name, ShellQuote(p.cfg.ID))
	case name == "demo" && slices.Contains(clusterModes, m) && !slices.Contains(f.modes, m):
		return fmt.Errorf("-demo does not go with %s: its cluster is new, and has no runs", m.name)
	case !slices.Contains(f.modes, m):
		return m.errorf("-%s does not go with %s, which %s", name, m.name, m.purpose)
	case name == "format" && !slices.Contains(m.formats, format):
		return fmt.Errorf("-format=%s does not go with %s, which %s: want text or json",
			format, m.name, m.purpose)
	case slices.Contains(f.ignoredBy, format):
		return fmt.Errorf("-%s does not go with -format=%s, which %s: leave out one of them",
			name, format, f.whyIgnored)
	case f.needs != "" && !p.isOn(f.needs):
		return fmt.Errorf("-%s is for runs with -%s", name, f.needs)
	case p.isOn(f.overriddenBy):
		return fmt.Errorf("-%s would override -%s: leave out one of them", f.overriddenBy, name)
	}
	return nil
}

// explainCommand returns the error for a command given in a mode that accepts none. word is the
// first word of the command.
func (m *mode) explainCommand(word string) error {
	_, err := strconv.Atoi(word)
	isCount := err == nil || word == "all"
	if m == modeRuns && isCount {
		return fmt.Errorf("-list-runs needs = before its value: write -list-runs=%s", word)
	}
	return m.errorf("%s takes no command, and %s", m.name, m.purpose)
}

// errorf is like [fmt.Errorf], but appends the mode's advice, if any.
func (m *mode) errorf(format string, args ...any) error {
	err := fmt.Errorf(format, args...)
	if m.advice == "" {
		return err
	}
	return fmt.Errorf("%w; %s", err, m.advice)
}
