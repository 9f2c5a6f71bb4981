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
	isTwoWords bool   // whether the value was a separate argument
	isBare     bool   // whether the flag is boolean and was given without "="
}

// isOn reports whether the flag is in effect. For example, -live=false and -token= are not.
func (g givenFlag) isOn() bool {
	if g.flag.falseCounts {
		return true
	}
	if on, err := strconv.ParseBool(g.value); !g.flag.NeedsValue() && err == nil {
		return on
	}
	return g.value != ""
}

// isOn reports whether the named flag is on the command line and is in effect.
func (p *parser) isOn(name string) bool {
	return slices.ContainsFunc(p.given, func(g givenFlag) bool { return g.flag.Name == name && g.isOn() })
}

// listFlags returns the flags in args, which package flag must already have accepted. It is needed
// because package flag records neither the order of flags nor their repetitions. isTerminated is
// true if the flags ended with "--".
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

// checkMissingValues refuses a flag that consumed the next flag as its value. In
// "-id $UNSET -nodes=a", the ID would be "-nodes=a", and the command would run on all nodes.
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

// booleanPrograms are words that people write as the value of a boolean flag, but that are also the
// names of programs.
var booleanPrograms = []string{"true", "false", "yes"}

// checkDetachedValue refuses a command whose first word was probably meant as the value of the
// preceding boolean flag. Given "-live true ./deploy", the nodes would run the program true, which
// ignores its argument and succeeds.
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

// checkRepetitions refuses a repeated flag whose second value would replace the first. A flag
// marked repeatNever, such as -service-name, is refused even if both values are the same.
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
