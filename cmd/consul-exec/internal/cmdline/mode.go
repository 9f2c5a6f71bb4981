package cmdline

import (
	"fmt"
	"slices"
	"strconv"
)

// A mode is one of the things that the program can do.
type mode struct {
	name    string   // the flag or subcommand that chooses the mode
	purpose string   // completes "does not go with NAME, which"
	advice  string   // what to do about a flag or a command that the mode refuses; may be empty
	formats []Format // the values of -format that it takes
}

var textOrJSON = []Format{FormatText, FormatJSON}

// The modes. -dry-run is a flag of modeRun, because it has to take whatever the run would.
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
	// flagModes are the modes that a flag chooses.
	flagModes = []*mode{modeList, modeStop, modeStatus, modeFollow, modeOutput, modeRuns, modeVersionFlag}

	// idModes are the modes whose flag has an ID as its value.
	idModes = []*mode{modeStop, modeStatus, modeFollow, modeOutput}

	// clusterModes are the modes that talk to Consul.
	clusterModes = []*mode{modeRun, modeList, modeStop, modeStatus, modeFollow, modeOutput, modeRuns}
)

// A scope says where some flags have an effect. They are refused everywhere else.
type scope struct {
	flags []string
	modes []*mode

	needs        string // a flag without which these have no effect; may be empty
	overriddenBy string // a flag with which these have no effect; may be empty

	// ignoredBy has the formats in which the flags have no effect, and reason completes "does not go
	// with -format=FORMAT, which".
	ignoredBy []Format
	reason    string
}

// scopes has each flag once, except for those of flagModes. The library checks how the options of a
// run go together.
var scopes = []scope{
	// Selecting nodes.
	{flags: []string{"nodes", "nodes-file"}, modes: []*mode{modeRun, modeList, modeOutput}},
	{flags: []string{"exclude"}, modes: []*mode{modeRun, modeList, modeStop}},
	{
		flags: []string{
			"node", "service-name", "service", "tag", "filter", "without-servers", "without-down",
			"without-discovery",
		},
		modes: []*mode{modeRun, modeList},
	},

	// Running a command.
	{
		flags: []string{
			"shell", "env", "env-file", "stdin-file", "command-timeout", "kill-on-cancel", "max-nodes",
			"batches", "min-healthy-time", "healthy-deadline", "min-available", "dry-run", "confirm",
			"concurrency", "max-failures", "id", "rollback-of", "retry-of", "failed-file",
		},
		modes: []*mode{modeRun},
	},
	{flags: []string{"id-ttl"}, modes: []*mode{modeRun}, needs: "id"},
	{flags: []string{"reason"}, modes: []*mode{modeRun, modeStop}},
	{flags: []string{"wait", "recovery", "output-dir"}, modes: []*mode{modeRun, modeOutput}},

	// These never have an effect, but scripts that were written for `consul exec` have them.
	{flags: []string{"stale", "wait-repl"}, modes: []*mode{modeRun}},

	// Output.
	{flags: []string{"format", "verbose"}, modes: clusterModes},
	{
		flags:     []string{"live"},
		modes:     []*mode{modeRun},
		ignoredBy: []Format{FormatGroup, FormatDiff},
		reason:    "prints the output only when the run has ended",
	},
	{
		flags:     []string{"lines"},
		modes:     []*mode{modeRun, modeOutput},
		ignoredBy: []Format{FormatGroup, FormatDiff},
		reason:    "always prints whole lines",
	},
	{
		flags:     []string{"only-new"},
		modes:     []*mode{modeRun},
		needs:     "id",
		ignoredBy: []Format{FormatJSON, FormatRaw},
		reason:    "always prints the complete result",
	},

	// Reaching Consul.
	{flags: []string{"prefix"}, modes: slices.Concat(idModes, []*mode{modeRun, modeRuns})},
	{flags: []string{"demo"}, modes: []*mode{modeRun, modeList}},
	{
		flags: []string{
			"http-addr", "datacenter", "token", "token-file", "ca-file", "ca-path", "client-cert",
			"client-key", "tls-server-name",
		},
		modes:        clusterModes,
		overriddenBy: "demo",
	},
}

// scopeOf returns the scope of a flag. For the flag of a mode, that has no mode at all.
func scopeOf(name string) scope {
	for _, s := range scopes {
		if slices.Contains(s.flags, name) {
			return s
		}
	}
	return scope{}
}

// chooseMode returns the mode of the first flag that has one, or else modeRun.
func (p *parser) chooseMode() *mode {
	for _, given := range p.given {
		for _, m := range flagModes {
			if m.name == "-"+given.name && given.isOn() {
				return m
			}
		}
	}
	return modeRun
}

// checkScopes refuses the first flag that would have no effect in a mode.
func (p *parser) checkScopes(m *mode) error {
	for _, given := range p.given {
		if !given.isOn() || m.name == "-"+given.name {
			continue
		}
		if err := p.checkScope(given.name, m); err != nil {
			return err
		}
	}
	return nil
}

func (p *parser) checkScope(name string, m *mode) error {
	s := scopeOf(name)
	format := p.cfg.Format

	switch {
	case name == "id" && slices.Contains(idModes, m):
		return fmt.Errorf("-id does not go with %s, which takes the ID itself: write only %[1]s=%s",
			m.name, ShellQuote(p.cfg.ID))
	case name == "demo" && slices.Contains(clusterModes, m) && !slices.Contains(s.modes, m):
		return fmt.Errorf("-demo does not go with %s: its cluster is new, and has no runs", m.name)
	case !slices.Contains(s.modes, m):
		return m.errorf("-%s does not go with %s, which %s", name, m.name, m.purpose)
	case name == "format" && !slices.Contains(m.formats, format):
		return fmt.Errorf("-format=%s does not go with %s, which %s: want text or json",
			format, m.name, m.purpose)
	case slices.Contains(s.ignoredBy, format):
		return fmt.Errorf("-%s does not go with -format=%s, which %s: leave out one of them",
			name, format, s.reason)
	case s.needs != "" && !p.isOn(s.needs):
		return fmt.Errorf("-%s is for runs with -%s", name, s.needs)
	case p.isOn(s.overriddenBy):
		return fmt.Errorf("-%s would override -%s: leave out one of them", s.overriddenBy, name)
	}
	return nil
}

// explainCommand returns the error for a word that stands where the command would, in a mode that
// takes none.
func (m *mode) explainCommand(word string) error {
	_, err := strconv.Atoi(word)
	isCount := err == nil || word == "all"
	if m == modeRuns && isCount {
		return fmt.Errorf("-list-runs needs = before its value: write -list-runs=%s", word)
	}
	return m.errorf("%s takes no command, and %s", m.name, m.purpose)
}

// errorf returns an error that ends with the advice of the mode.
func (m *mode) errorf(format string, args ...any) error {
	err := fmt.Errorf(format, args...)
	if m.advice == "" {
		return err
	}
	return fmt.Errorf("%w; %s", err, m.advice)
}
