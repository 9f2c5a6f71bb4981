package main

import (
	"cmp"
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
)

//go:embed help.txt
var help string

// A job is a command line after parsing.
type job struct {
	command string
	options []consulexec.Option

	selects      bool     // whether a flag selects nodes
	first        string   // the first of several words of the command, if no flag selects nodes
	names        []string // of -nodes and -nodes-file
	node         string   // of -node, or empty
	service      string   // of -service, or empty
	maxNodes     int      // or 0
	killOnCancel bool
	confirm      bool // ask before each batch

	id   string        // of the run, or empty
	keep time.Duration // or 0
	stop string        // the ID of a run to stop, or empty

	format     string
	lines      bool
	verbose    bool
	version    bool // only print the version
	list       bool // only list the nodes
	failedFile string

	consul     *api.Config
	datacenter string // or empty
	demo       bool   // run on an embedded cluster
}

// A parser makes a job of the flags.
type parser struct {
	*flag.FlagSet
	job       *job
	stdin     io.Reader // nil once it was read
	shell     string    // true, false or a path, as in -shell
	variables []string  // name=value
	reaches   string    // a flag that says where Consul is, or empty
}

// parse turns the command line into a job. The error is flag.ErrHelp if the
// command line asks for help. The library checks the values of its options.
// The job is never nil: it has the flags before the error.
func parse(args []string, stdin io.Reader) (*job, error) {
	j := &job{consul: api.DefaultConfig(), format: "text"}
	p := &parser{FlagSet: flag.NewFlagSet("consul-exec", flag.ContinueOnError), job: j, stdin: stdin, shell: "true"}
	p.SetOutput(io.Discard) // main prints the error
	p.define()
	if err := p.Parse(args); err != nil || j.version {
		if err != nil && strings.HasSuffix(err.Error(), " -healthy-service") {
			err = fmt.Errorf("%w: -service-name selects all nodes that have the service, sick ones too", err)
		}
		return j, err
	}
	if j.demo && p.reaches != "" {
		return j, fmt.Errorf("-demo has a cluster of its own: leave out -%s", p.reaches)
	}
	if j.killOnCancel {
		j.options = append(j.options, consulexec.WithKillOnCancel())
	}
	switch {
	case j.id != "":
		j.options = append(j.options, consulexec.WithID(j.id, cmp.Or(j.keep, 24*time.Hour)))
	case j.keep > 0:
		return j, errors.New("-id-ttl is for runs with -id")
	}
	if err := p.setEnvironment(); err != nil {
		return j, err
	}
	if before := args[:len(args)-p.NArg()]; len(before) == 0 || before[len(before)-1] != "--" {
		if err := p.checkWords(p.Args()); err != nil {
			return j, err
		}
	}
	return j, p.setCommand()
}

func (p *parser) define() {
	j := p.job
	selector(p, "node", pattern, func(re string) consulexec.Option {
		j.node = re
		return consulexec.WithNodeRegexp(re)
	})
	selector(p, "service", pattern, func(re string) consulexec.Option {
		j.service = re
		return consulexec.WithServiceIDRegexp(re)
	})
	selector(p, "tag", pattern, consulexec.WithTagRegexp)
	selector(p, "service-name", text, consulexec.WithService)
	selector(p, "filter", text, consulexec.WithFilter)
	selector(p, "max-nodes", strconv.Atoi, func(n int) consulexec.Option {
		j.maxNodes = n
		return consulexec.WithMaxNodes(n)
	})
	p.value("nodes", p.addNodes)
	p.file("nodes-file", p.addNodes)
	p.BoolVar(&j.list, "list", false, "")

	p.BoolFunc("shell", "", p.setShell)
	p.value("env", func(variable string) error {
		p.variables = append(p.variables, variable)
		return nil
	})
	p.file("env-file", p.addVariables)
	p.file("stdin-file", func(input string) error {
		j.options = append(j.options, consulexec.WithStdin([]byte(input)))
		return nil
	})

	option(p, "batches", text, func(sizes string) consulexec.Option {
		list := strings.Split(sizes, ",")
		for i, size := range list {
			list[i] = strings.TrimSpace(size)
		}
		return consulexec.WithBatches(list...)
	})
	p.BoolVar(&j.confirm, "confirm", false, "")
	option(p, "concurrency", strconv.Atoi, consulexec.WithConcurrency)
	option(p, "max-failures", strconv.Atoi, consulexec.WithMaxFailures)
	option(p, "command-timeout", time.ParseDuration, consulexec.WithCommandTimeout)
	option(p, "reason", text, consulexec.WithReason)
	option(p, "recovery", time.ParseDuration, consulexec.WithRecovery)
	option(p, "wait", time.ParseDuration, consulexec.WithHeartbeat)
	option(p, "prefix", text, consulexec.WithPrefix)
	p.value("id", func(id string) error {
		j.id = id
		return nil
	})
	p.value("id-ttl", func(keep string) (err error) {
		if j.keep, err = time.ParseDuration(keep); err == nil && j.keep < time.Hour {
			err = errors.New("want at least 1h")
		}
		return err
	})
	p.value("stop", func(id string) error {
		j.stop = id
		return nil
	})
	p.BoolVar(&j.killOnCancel, "kill-on-cancel", false, "")
	p.on("without-servers", consulexec.WithoutServers)
	p.on("without-down", consulexec.WithoutDown)
	p.on("without-discovery", consulexec.WithoutDiscovery)

	p.value("format", func(format string) error {
		j.format = format
		if !slices.Contains([]string{"text", "json", "group", "raw"}, format) {
			return errors.New("want text, json, group or raw")
		}
		return nil
	})
	p.BoolVar(&j.lines, "lines", false, "")
	p.value("failed-file", func(name string) error {
		j.failedFile = name
		return nil
	})
	p.BoolVar(&j.verbose, "verbose", false, "")
	p.BoolVar(&j.version, "version", false, "")

	for name, setting := range map[string]*string{
		"http-addr":       &j.consul.Address,
		"token":           &j.consul.Token,
		"token-file":      &j.consul.TokenFile,
		"ca-file":         &j.consul.TLSConfig.CAFile,
		"ca-path":         &j.consul.TLSConfig.CAPath,
		"client-cert":     &j.consul.TLSConfig.CertFile,
		"client-key":      &j.consul.TLSConfig.KeyFile,
		"tls-server-name": &j.consul.TLSConfig.Address,
	} {
		p.Func(name, "", func(value string) error {
			if value != "" { // as in consul exec, an empty value has no effect
				*setting, p.reaches = value, name
			}
			return nil
		})
	}
	option(p, "datacenter", text, func(name string) consulexec.Option {
		j.datacenter, p.reaches = name, "datacenter"
		return consulexec.WithDatacenter(name)
	})
	p.BoolVar(&j.demo, "demo", false, "")
	p.Bool("stale", false, "")
	p.Duration("wait-repl", 0, "")
}

// value defines a flag whose value must not be empty: "$UNSET" is a mistake.
func (p *parser) value(name string, set func(value string) error) {
	p.Func(name, "", func(value string) error {
		if value == "" {
			return errors.New("is empty: is a variable unset?")
		}
		return set(value)
	})
}

// on defines a flag for an option of the library that has no value.
func (p *parser) on(name string, with func() consulexec.Option) {
	p.BoolFunc(name, "", func(value string) error {
		on, err := strconv.ParseBool(value)
		if on {
			p.job.options = append(p.job.options, with())
		}
		return err
	})
}

// option defines a flag for an option of the library that has a value.
func option[T any](p *parser, name string, read func(string) (T, error), with func(T) consulexec.Option) {
	p.value(name, func(value string) error {
		v, err := read(value)
		if errors.Is(err, strconv.ErrSyntax) || errors.Is(err, strconv.ErrRange) {
			return errors.New("want a number")
		}
		p.job.options = append(p.job.options, with(v))
		return err
	})
}

// selector defines a flag that selects nodes. It refuses the flag if it is given twice,
// because only the last one would count.
func selector[T any](p *parser, name string, read func(string) (T, error), with func(T) consulexec.Option) {
	given := false
	option(p, name, func(value string) (T, error) {
		v, err := read(value)
		if given {
			err = errors.New("is given twice")
		}
		given, p.job.selects = true, true
		return v, err
	}, with)
}

// file defines a flag that names a file, or standard input by "-".
func (p *parser) file(name string, set func(content string) error) {
	p.value(name, func(path string) error {
		content, err := p.read(path)
		if err != nil {
			return err
		}
		return set(content)
	})
}

func (p *parser) read(path string) (string, error) {
	if path != "-" {
		content, err := os.ReadFile(path)
		return string(content), err
	}
	stdin := p.stdin
	if p.stdin = nil; stdin == nil {
		return "", errors.New("standard input can't be read twice")
	}
	content, err := io.ReadAll(stdin)
	return string(content), err
}

// addNodes adds names to those of earlier flags.
func (p *parser) addNodes(list string) error {
	names, err := parseNames(list)
	if err == nil && len(names) == 0 {
		err = errors.New("names no node")
	}
	j := p.job
	j.selects, j.names = true, append(j.names, names...)
	j.options = append(j.options, consulexec.WithNodes(j.names...))
	return err
}

func text(value string) (string, error) { return value, nil }

// flagOf has the flags whose names are not those of the library's options.
var flagOf = map[string]string{
	"WithNodeRegexp":      "-node",
	"WithServiceIDRegexp": "-service",
	"WithService":         "-service-name",
	"WithTagRegexp":       "-tag",
	"WithHeartbeat":       "-wait",
	"WithGate":            "-confirm",
	"WithID":              "-id",
	"WithStdin":           "-stdin-file",
}

// optionName matches an option, as in WithShell, WithMaxNodes(3) and
// WithNodeRegexp("(").
var optionName = regexp.MustCompile(`\b(With(?:out)?[A-Z]\w*)(?:\(([^()"]*|"(?:[^"\\]|\\.)*")\))?`)

// inFlags returns the text of an error of the library with flags in place of
// options: -node="a" instead of WithNodeRegexp("a"). For nil it is empty.
func inFlags(err error) string {
	if err == nil {
		return ""
	}
	text := strings.ReplaceAll(err.Error(), "the address of WithClient's client", "-http-addr")
	return optionName.ReplaceAllStringFunc(text, func(option string) string {
		match := optionName.FindStringSubmatch(option)
		name, known := flagOf[match[1]]
		if !known {
			name = strings.ToLower(regexp.MustCompile(`([A-Z])`).ReplaceAllString(match[1], "-$1"))
			name = strings.Replace(name, "-with-", "-", 1)
		}
		if match[2] == "" {
			return name
		}
		return name + "=" + match[2]
	})
}
