package cmdline

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// A givenFlag is a flag as it appears on the command line.
type givenFlag struct {
	flag       Flag
	value      string // "true" for a boolean flag without a value
	isTwoWords bool   // the value is the next argument
	isBare     bool   // the flag is a boolean one, and was given without "="
}

// isOn reports whether the flag asks for anything. -live=false and -token= do not.
func (g givenFlag) isOn() bool {
	if g.flag.falseCounts {
		return true
	}
	if on, err := strconv.ParseBool(g.value); !g.flag.NeedsValue() && err == nil {
		return on
	}
	return g.value != ""
}

// isOn reports whether the command line has a flag, and has not turned it off.
func (p *parser) isOn(name string) bool {
	return slices.ContainsFunc(p.given, func(g givenFlag) bool { return g.flag.Name == name && g.isOn() })
}

// listFlags returns the flags in the arguments that package flag has accepted, which keeps neither their
// order nor their repetitions. isTerminated says that "--" has ended them.
func listFlags(args []string) (flags []givenFlag, isTerminated bool) {
	for len(args) > 0 {
		arg := args[0]
		args = args[1:]
		if arg == "--" {
			return flags, true
		}

		given := givenFlag{flag: FlagNamed(flagName(arg))}
		_, value, hasValue := strings.Cut(arg, "=")
		switch {
		case hasValue:
			given.value = value
		case !given.flag.NeedsValue():
			given.value = "true"
			given.isBare = true
		default:
			given.value = args[0]
			given.isTwoWords = true
			args = args[1:]
		}
		flags = append(flags, given)
	}
	return flags, false
}

// checkMissingValues refuses a flag that has taken the next flag for its value. In
// "-id $UNSET -nodes=a", the selection would become the ID, and the command would run everywhere.
func (p *parser) checkMissingValues() error {
	for _, given := range p.given {
		next := flagName(given.value)
		if given.isTwoWords && isFlag(next) {
			return fmt.Errorf("-%s is followed by the flag -%s, not by its value: write %s; "+
				"is a variable unset?", given.flag.Name, next, usage(given.flag.Name))
		}
	}
	return nil
}

// booleanPrograms are words that people write as the value of a boolean flag, and that also name programs.
var booleanPrograms = []string{"true", "false", "yes"}

// checkDetachedValue refuses a command whose first word was meant as the value of the boolean flag before
// it. For "-live true ./deploy", the nodes would run true, which ignores its argument and succeeds.
func (p *parser) checkDetachedValue(words []string) error {
	if len(p.given) == 0 || len(words) < 2 {
		return nil
	}

	last := p.given[len(p.given)-1]
	if last.isBare && slices.Contains(booleanPrograms, words[0]) {
		return fmt.Errorf("%q looks like a value for -%s, which takes none after a space: "+
			"write -%[2]s or -%[2]s=false; %s", words[0], last.flag.Name, commandAdvice)
	}
	return nil
}

// checkRepetitions refuses a flag whose second value would replace its first, and any second selector.
func (p *parser) checkRepetitions() error {
	values := make(map[string]string)
	for _, given := range p.given {
		if given.value == "" || given.flag.repeats == repeatAdds {
			continue
		}

		earlier, isRepeated := values[given.flag.Name]
		values[given.flag.Name] = given.value
		isSame := earlier == given.value
		isHarmless := isSame && given.flag.repeats == repeatSame
		if !isRepeated || isHarmless {
			continue
		}

		if isSame || given.flag.isSecret {
			return fmt.Errorf("-%s is given twice: leave out one of them", given.flag.Name)
		}
		return fmt.Errorf("-%s is given twice, as %q and as %q: leave out one of them",
			given.flag.Name, earlier, given.value)
	}
	return nil
}
