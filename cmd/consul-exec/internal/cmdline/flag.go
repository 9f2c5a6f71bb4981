package cmdline

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
)

// maxPathLength is Linux's limit. It also applies to an address, which may be the path of a socket.
const maxPathLength = 4096

// A Flag describes one flag of the program. It is an entry in the table [Groups]. Every entry must
// set Name, Summary, set, and either modes or chooses.
type Flag struct {
	// Name is the name of the flag, without the leading dash.
	Name string

	// Value is the placeholder for the flag's value in the documentation, such as TIME. If Value is
	// empty, the flag is boolean, and accepts a value only after "=". The placeholders FILE and DIR
	// mark the value as a local path, and NAMES marks it as a comma-separated list.
	Value string

	// Summary describes the flag in one complete phrase. It is shown by -h and by shell completion.
	Summary string

	// Details holds additional sentences, in Markdown, that appear only in the manual.
	Details string

	// Choices lists the values that shell completion offers. It is ignored if Lookup is set.
	Choices []string

	// Lookup is the kind of name that shell completion fetches from Consul and offers as values.
	Lookup Lookup

	// chooses is the mode that the flag puts the program in, or nil.
	chooses *mode

	// modes lists the modes in which the flag has an effect. In any other mode, the flag is
	// refused. The library checks whether the options of a run are compatible with each other.
	modes []*mode

	// needs names another flag without which this flag would have no effect, and is therefore
	// refused.
	needs string

	// overriddenBy is the name of another flag that would cancel the effect of this flag. Giving
	// both is an error.
	overriddenBy string

	// ignoredBy lists the output formats in which the flag would have no effect, and is therefore
	// refused. whyIgnored completes the error message "does not go with -format=FORMAT, which ...".
	ignoredBy  []Format
	whyIgnored string

	// repeats specifies whether the flag may be given more than once.
	repeats repetition

	// selects is true if the flag selects nodes. Such a flag sets [Config.SelectsNodes].
	selects bool

	// mayBeEmpty is true if an empty value is accepted and ignored, as in `consul exec`. Other
	// flags refuse an empty value, because it is usually the result of an unset shell variable.
	mayBeEmpty bool

	// falseCounts is true for a boolean flag, such as -shell, for which the value false is not the
	// same as omitting the flag.
	falseCounts bool

	// maxFileSize is not 0 if the value names a file, and set receives the file's content instead of
	// its name. A file of more bytes is refused. The name "-" means standard input.
	maxFileSize int

	// isSecret is true if error messages must not include the value. The setter of such a flag must
	// not return an error, because package flag would add the value to the message.
	isSecret bool

	// isOutput is true if the value is the path of a file or directory that the program creates.
	isOutput bool

	// isRemotePath is true if the value may be an absolute path on the nodes.
	isRemotePath bool

	// option is the name of the library's corresponding option, so that the library's errors can
	// name the flag instead. It can be left empty if the flag's name follows from the option's, as
	// max-nodes does from WithMaxNodes.
	option string

	// set is called each time the flag is given. It must not refer to the table of flags, because
	// that would create an initialization cycle. Logic that depends on other flags belongs in
	// [parser.completeRun].
	set setter
}

// A Group is a list of related flags.
type Group struct {
	Title   string
	Flags   []Flag
	IsBrief bool // whether -h lists only the names of the flags, on a single line
}

// A Lookup is a kind of name that shell completion reads from Consul. The zero value means that
// nothing is read.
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
	repeatSame  repetition = iota // allowed only with the same value, since the last would win
	repeatAdds                    // allowed; each value adds to the earlier ones
	repeatNever                   // not allowed even with the same value, as in the library
)

// Flags returns the flags of all groups.
func Flags() []Flag {
	var flags []Flag
	for _, group := range Groups {
		flags = append(flags, group.Flags...)
	}
	return flags
}

// FlagNamed returns the flag with the given name, or the zero Flag if there is none.
func FlagNamed(name string) Flag {
	for _, f := range Flags() {
		if f.Name == name {
			return f
		}
	}
	return Flag{}
}

// NeedsValue reports whether the flag requires a value. Boolean flags do not.
func (f Flag) NeedsValue() bool {
	return f.Value != ""
}

// IsPath reports whether the value is a path on this machine.
func (f Flag) IsPath() bool {
	return f.Value == "FILE" || f.Value == "DIR"
}

func (f Flag) readsFile() bool {
	return f.maxFileSize > 0
}

// newFlagSet returns a FlagSet that defines the given flags and applies their values to p.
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

// apply checks and prepares value as f specifies, for example by reading the file that it names,
// and passes the result to f's setter.
func (p *parser) apply(f Flag, value string) error {
	if value == "" && f.mayBeEmpty {
		return nil
	}
	if value == "" && f.NeedsValue() {
		return errors.New("is empty: is a variable unset?")
	}
	if f.hasSecretForPath(value) {
		p.flagWithSecret = cmp.Or(p.flagWithSecret, f.Name)
		return nil // package flag would add the value to an error
	}
	if (f.IsPath() || f.Value == "ADDRESS") && len(value) > maxPathLength {
		return fmt.Errorf("is too long: want at most %d bytes", maxPathLength)
	}
	if f.readsFile() && p.skipsFiles {
		return nil
	}

	var err error
	if f.IsPath() {
		value, err = expandHome(value)
		if err != nil {
			return err
		}
	}
	if f.readsFile() {
		p.fileName = value
		value, err = p.readFile(value, f.maxFileSize)
		if err != nil {
			return err
		}
	}

	if f.selects {
		p.cfg.SelectsNodes = true
	}
	return f.set(p, value)
}
