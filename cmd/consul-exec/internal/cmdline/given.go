package cmdline

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// repeatableFlags add to their earlier values. In any other flag, the last value would win.
var repeatableFlags = []string{"nodes", "nodes-file", "exclude", "env", "env-file"}

// singleFlags are refused a second time even with the same value, as their options are.
var singleFlags = []string{"node", "service", "service-name", "tag", "filter", "rollback-of", "retry-of"}

// secretFlags have values that errors must not quote.
var secretFlags = []string{"token", "env"}

// A givenFlag is a flag as it appears on the command line.
type givenFlag struct {
	name       string
	value      string // "true" for a boolean flag without a value
	isBoolean  bool
	isTwoWords bool // the value is the next argument
}

// isOn reports whether the flag asks for anything. -live=false and -token= do not.
func (g givenFlag) isOn() bool {
	// For these two, false is not the same as leaving the flag out.
	if g.name == "shell" || g.name == "list-runs" {
		return true
	}
	if on, err := strconv.ParseBool(g.value); g.isBoolean && err == nil {
		return on
	}
	return g.value != ""
}

// isOn reports whether the command line has a flag, and has not turned it off.
func (p *parser) isOn(name string) bool {
	return slices.ContainsFunc(p.given, func(g givenFlag) bool { return g.name == name && g.isOn() })
}

// listFlags returns the flags in the arguments that package flag has accepted, which keeps neither their
// order nor their repetitions. isTerminated says that "--" has ended them.
func (p *parser) listFlags(args []string) (flags []givenFlag, isTerminated bool) {
	for len(args) > 0 {
		arg := args[0]
		args = args[1:]
		if arg == "--" {
			return flags, true
		}

		name := flagName(arg)
		given := givenFlag{name: name, isBoolean: !p.needsValue(name)}
		_, value, hasValue := strings.Cut(arg, "=")
		switch {
		case hasValue:
			given.value = value
		case given.isBoolean:
			given.value = "true"
		default:
			given.value = args[0]
			given.isTwoWords = true
			args = args[1:]
		}
		flags = append(flags, given)
	}
	return flags, false
}

// needsValue reports whether a flag, which must exist, is not a boolean one.
func (p *parser) needsValue(name string) bool {
	boolean, isBoolean := p.flags.Lookup(name).Value.(interface{ IsBoolFlag() bool })
	return !isBoolean || !boolean.IsBoolFlag()
}

// checkMissingValues refuses a flag that has taken the next flag for its value. In
// "-id $UNSET -nodes=a", the selection would become the ID, and the command would run everywhere.
func (p *parser) checkMissingValues() error {
	for _, given := range p.given {
		next := flagName(given.value)
		if given.isTwoWords && isFlag(next) {
			return fmt.Errorf("-%s is followed by the flag -%s, not by its value: write %s; "+
				"is a variable unset?", given.name, next, usage(given.name))
		}
	}
	return nil
}

// checkRepetitions refuses a flag whose second value would replace its first, and any second selector.
func (p *parser) checkRepetitions() error {
	values := make(map[string]string)
	for _, given := range p.given {
		if given.value == "" || slices.Contains(repeatableFlags, given.name) {
			continue
		}

		earlier, isRepeated := values[given.name]
		values[given.name] = given.value
		isSame := earlier == given.value
		isHarmless := isSame && !slices.Contains(singleFlags, given.name)
		if !isRepeated || isHarmless {
			continue
		}

		if isSame || slices.Contains(secretFlags, given.name) {
			return fmt.Errorf("-%s is given twice: leave out one of them", given.name)
		}
		return fmt.Errorf("-%s is given twice, as %q and as %q: leave out one of them",
			given.name, earlier, given.value)
	}
	return nil
}
