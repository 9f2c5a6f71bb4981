// Package cmdline turns the command line of consul-exec into a [Config]. It refuses
// command lines that would most likely do something other than what was meant. The
// values of the library's options are checked later, by the library.
//
// Start with [Parse]. flags.go defines the flags, and command.go handles the words that
// follow them.
package cmdline

import (
	"cmp"
	_ "embed" // for the help
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
)

// Help is the text that -h prints.
//
//go:embed help.txt
var Help string

// defaultIDTTL lets a daily job be repeated until the next one begins.
const defaultIDTTL = 24 * time.Hour

// A Format is a value of -format.
type Format string

// The output formats.
const (
	FormatText  Format = "text"
	FormatJSON  Format = "json"
	FormatGroup Format = "group"
	FormatRaw   Format = "raw"
)

// Formats lists all output formats.
var Formats = []Format{FormatText, FormatJSON, FormatGroup, FormatRaw}

// IsForPeople reports whether the format is meant to be read rather than parsed.
func (f Format) IsForPeople() bool {
	return f != FormatJSON && f != FormatRaw
}

// A Config is a parsed command line. Flags that matter only to the library appear only
// in Options. Fields of flags that were not given have their zero value.
type Config struct {
	// Command and Options are the arguments for [consulexec.New].
	Command string
	Options []consulexec.Option

	// PossibleNode is the first word of the command if it could be meant as a node, as
	// in "ssh web-1 uptime": other words follow, and no flag selects nodes.
	PossibleNode string

	// What to do instead of running a command.
	Version bool
	List    bool
	StopID  string

	// Which nodes.
	SelectsNodes   bool     // a flag selects nodes
	Nodes          []string // from -nodes and -nodes-file
	NodePattern    string
	ServicePattern string
	MaxNodes       int

	// How to run the command.
	ID           string
	Confirm      bool
	KillOnCancel bool

	// What to report.
	Format     Format
	Lines      bool
	Verbose    bool
	FailedFile string

	// Which cluster.
	Consul     *api.Config
	Datacenter string
	Demo       bool
}

// Parse parses the arguments of the program. It reads the files that they name, and
// stdin if they name "-". The error is [flag.ErrHelp] if they ask for help.
//
// The Config is never nil. After an error, it reflects the flags before the mistake.
func Parse(args []string, stdin io.Reader) (*Config, error) {
	p := newParser(stdin)
	err := p.parse(args)
	return p.cfg, err
}

// A parser holds the state of one call of [Parse].
type parser struct {
	flags *flag.FlagSet
	cfg   *Config
	stdin io.Reader // nil once it has been read

	// Values that become options only when all flags are known.
	noShell        bool   // -shell=false
	shellPath      string // -shell=PATH
	variables      []string
	idTTL          time.Duration
	connectionFlag string // the last flag that says how to reach Consul
}

func newParser(stdin io.Reader) *parser {
	p := &parser{
		flags: flag.NewFlagSet("consul-exec", flag.ContinueOnError),
		cfg:   &Config{Consul: api.DefaultConfig(), Format: FormatText},
		stdin: stdin,
	}
	p.flags.SetOutput(io.Discard) // the caller prints errors
	p.defineFlags()
	return p
}

func (p *parser) parse(args []string) error {
	if err := p.flags.Parse(args); err != nil {
		return explainFlagError(err)
	}
	if p.cfg.Version {
		return nil
	}

	if err := p.checkCombinations(); err != nil {
		return err
	}
	if p.cfg.KillOnCancel {
		p.addOption(consulexec.WithKillOnCancel())
	}
	if p.cfg.ID != "" {
		p.addOption(consulexec.WithID(p.cfg.ID, cmp.Or(p.idTTL, defaultIDTTL)))
	}
	if err := p.addEnvironment(); err != nil {
		return err
	}

	words := p.flags.Args()
	if !endsWithTerminator(args[:len(args)-len(words)]) {
		if err := p.checkMisplacedFlags(words); err != nil {
			return err
		}
	}
	return p.setCommand(words)
}

// checkCombinations refuses flags that do not go together.
func (p *parser) checkCombinations() error {
	if p.cfg.Demo && p.connectionFlag != "" {
		return fmt.Errorf("-demo has a cluster of its own: leave out -%s", p.connectionFlag)
	}
	if p.idTTL > 0 && p.cfg.ID == "" {
		return errors.New("-id-ttl is for runs with -id")
	}
	return nil
}

func (p *parser) addOption(option consulexec.Option) {
	p.cfg.Options = append(p.cfg.Options, option)
}

// endsWithTerminator reports whether "--" has ended the flags.
func endsWithTerminator(flagArgs []string) bool {
	return len(flagArgs) > 0 && flagArgs[len(flagArgs)-1] == "--"
}

// explainFlagError adds a hint to an error of package flag, if there is one.
func explainFlagError(err error) error {
	if strings.HasSuffix(err.Error(), " -healthy-service") {
		return fmt.Errorf(
			"%w: -service-name selects all nodes that have the service, unhealthy ones too", err)
	}
	return err
}
