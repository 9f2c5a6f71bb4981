package cmdline

import (
	"errors"
	"flag"
	"io"
)

// A Flag is an entry of the table [Groups]. It needs Name, Summary, set, and either modes or chooses.
type Flag struct {
	// Name is the flag without its dash.
	Name string

	// Value is a placeholder for the value, such as TIME. Without one the flag is boolean, and takes a
	// value only after "=". FILE and DIR stand for a local path, and NAMES for a list with commas.
	Value string

	// Summary is one complete phrase, for a line of -h and for completion.
	Summary string

	// Details has further sentences in Markdown, for the manual only.
	Details string

	// Choices has the values that completion offers, unless Lookup is set.
	Choices []string

	// Lookup says which names from Consul completion offers.
	Lookup Lookup

	// chooses is the mode that the flag puts the program in.
	chooses *mode

	// modes has the modes in which the flag has an effect. All others refuse it. The library checks how
	// the options of a run go together.
	modes []*mode

	// needs names a flag without which this one would have no effect, and is refused.
	needs string

	// overriddenBy names a flag with which this one would have no effect, and is refused.
	overriddenBy string

	// ignoredBy has the formats in which the flag would have no effect, and is refused. whyIgnored
	// completes "does not go with -format=FORMAT, which".
	ignoredBy  []Format
	whyIgnored string

	// repeats says whether the flag may be given again.
	repeats repetition

	// selects says that the flag sets [Config.SelectsNodes].
	selects bool

	// mayBeEmpty says that an empty value has no effect, as in `consul exec`. Otherwise it is refused,
	// because it is usually the result of an unset shell variable.
	mayBeEmpty bool

	// falseCounts says that the value false is not the same as leaving this boolean flag out.
	falseCounts bool

	// readsFile says that set gets the content of the file that the value names. "-" is standard input.
	readsFile bool

	// isSecret says that errors must not quote the value. Then set must not fail, because package flag
	// would quote it.
	isSecret bool

	// option names the library's option, so that the library's errors can name the flag. It is empty if
	// one name follows from the other, as max-nodes does from WithMaxNodes.
	option string

	// set is called each time the flag is given. It must not use the table, which would be an
	// initialization cycle: what depends on other flags belongs in [parser.completeRun].
	set setter
}

// A Group is a list of related flags.
type Group struct {
	Title   string
	Flags   []Flag
	IsBrief bool // -h has only one line for the group
}

// A Lookup is a kind of name that completion reads from Consul. The zero value is none.
type Lookup int

// The kinds of names.
const (
	LookupNodes Lookup = iota + 1
	LookupServices
	LookupIDs
)

// A repetition is a rule for a flag that is given more than once.
type repetition int

const (
	repeatSame  repetition = iota // only with the same value, because the last one would win
	repeatAdds                    // each value adds to the earlier ones
	repeatNever                   // not even with the same value, as for its option
)

// Flags returns the flags of all groups.
func Flags() []Flag {
	var flags []Flag
	for _, group := range Groups {
		flags = append(flags, group.Flags...)
	}
	return flags
}

// FlagNamed returns the flag with a name, or the zero Flag if there is none.
func FlagNamed(name string) Flag {
	for _, f := range Flags() {
		if f.Name == name {
			return f
		}
	}
	return Flag{}
}

// NeedsValue reports whether the flag is not a boolean one.
func (f Flag) NeedsValue() bool {
	return f.Value != ""
}

// IsPath reports whether the value is a path on this machine.
func (f Flag) IsPath() bool {
	return f.Value == "FILE" || f.Value == "DIR"
}

// newFlagSet returns a set of flags that applies their values to p.
func (p *parser) newFlagSet(flags []Flag) *flag.FlagSet {
	set := flag.NewFlagSet("consul-exec", flag.ContinueOnError)
	set.SetOutput(io.Discard) // the caller prints errors

	for _, f := range flags {
		apply := func(value string) error { return p.apply(f, value) }
		if f.NeedsValue() {
			set.Func(f.Name, "", apply)
		} else {
			set.BoolFunc(f.Name, "", apply)
		}
	}
	return set
}

// apply prepares a value as the flag's entry says, and passes it to the setter.
func (p *parser) apply(f Flag, value string) error {
	if value == "" && f.mayBeEmpty {
		return nil
	}
	if value == "" && f.NeedsValue() {
		return errors.New("is empty: is a variable unset?")
	}
	if f.readsFile && p.skipsFiles {
		return nil
	}

	var err error
	if f.IsPath() {
		value, err = expandHome(value)
		if err != nil {
			return err
		}
	}
	if f.readsFile {
		value, err = p.readFile(value)
		if err != nil {
			return err
		}
	}

	if f.selects {
		p.cfg.SelectsNodes = true
	}
	return f.set(p, value)
}
