package cmdline

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
)

// A setter checks and applies the value of a flag.
type setter func(p *parser, value string) error

// text returns the setter of a flag that takes any value.
func text(apply func(*parser, string)) setter {
	return func(p *parser, value string) error {
		apply(p, value)
		return nil
	}
}

// number returns the setter of a flag that takes an integer.
func number(apply func(*parser, int)) setter {
	return func(p *parser, value string) error {
		n, err := strconv.Atoi(value)
		if err != nil {
			return errors.New("want a number")
		}
		apply(p, n)
		return nil
	}
}

// duration returns the setter of a flag that takes a time such as 90s.
func duration(apply func(*parser, time.Duration)) setter {
	return func(p *parser, value string) error {
		d, err := parseDuration(value)
		if err != nil {
			return err
		}
		apply(p, d)
		return nil
	}
}

// whenOn returns the setter of a boolean flag. It does nothing for the value false.
func whenOn(apply func(*parser)) setter {
	return func(p *parser, value string) error {
		on, err := strconv.ParseBool(value)
		if err != nil {
			return errors.New("want true, false or no value")
		}
		if on {
			apply(p)
		}
		return nil
	}
}

// toOption applies a value that matters only to the library.
func toOption[T any](newOption func(T) consulexec.Option) func(*parser, T) {
	return func(p *parser, value T) { p.addOption(newOption(value)) }
}

func (p *parser) setNodePattern(pattern string) error {
	p.cfg.NodePattern = pattern
	p.addOption(consulexec.WithNodeRegexp(pattern))

	names := strings.Trim(pattern, "^$") // -nodes would take anchors for part of a name
	return checkPattern(pattern, "for a range of names, write -nodes="+ShellQuote(names))
}

// alternativesAdvice says what to write in place of a range of services or tags.
const alternativesAdvice = "write alternatives such as (9|10|11), or name the nodes with -nodes"

func (p *parser) setServicePattern(pattern string) error {
	p.cfg.ServicePattern = pattern
	p.addOption(consulexec.WithServiceIDRegexp(pattern))
	return checkPattern(pattern, alternativesAdvice)
}

func (p *parser) setTagPattern(pattern string) error {
	p.addOption(consulexec.WithTagRegexp(pattern))
	return checkPattern(pattern, alternativesAdvice)
}

// addNodes adds names to those of earlier flags.
func (p *parser) addNodes(list string) error {
	names, err := parseNodes(list)
	if err != nil {
		return err
	}
	p.cfg.Nodes = append(p.cfg.Nodes, names...)
	return nil
}

// excludeNodes adds names to those of earlier -exclude flags.
func (p *parser) excludeNodes(list string) error {
	names, err := parseNodes(list)
	if err != nil {
		return err
	}
	p.cfg.SkipsNodes = true
	p.cfg.Excluded = append(p.cfg.Excluded, names...)
	p.addOption(consulexec.WithoutNodes(names...))
	return nil
}

func parseNodes(list string) ([]string, error) {
	names, err := nodeset.Parse(list)
	if err == nil && len(names) == 0 {
		return nil, errors.New("names no node")
	}
	return names, err
}

func (p *parser) setBatches(list string) error {
	sizes := strings.Split(list, ",")
	for i, size := range sizes {
		sizes[i] = strings.TrimSpace(size)
	}
	p.cfg.HasBatches = true
	p.addOption(consulexec.WithBatches(sizes...))
	return nil
}

func (p *parser) setIDTTL(value string) error {
	ttl, err := parseDuration(value)
	if err != nil {
		return err
	}

	// The library has the same limit, but would not see 0, which stands for the default.
	if ttl < time.Hour {
		return errors.New("want at least 1h")
	}
	p.idTTL = ttl
	return nil
}

func (p *parser) setFormat(value string) error {
	p.cfg.Format = Format(value)
	if !slices.Contains(Formats, p.cfg.Format) {
		return errors.New("want text, group, diff, json or raw")
	}
	return nil
}

// setDemo applies -demo, whose value is a boolean or "failures".
func (p *parser) setDemo(value string) error {
	on, err := strconv.ParseBool(value)
	switch {
	case Demo(value) == DemoFailures:
		p.cfg.Demo = DemoFailures
	case err != nil:
		return errors.New("want -demo or -demo=failures")
	case on:
		p.cfg.Demo = DemoHealthy
	default:
		p.cfg.Demo = ""
	}
	return nil
}

// setWait applies -wait. For `consul exec`, that is also how long it waits for acks.
func (p *parser) setWait(d time.Duration) {
	const defaultAckTimeout = 5 * time.Second // the library's

	p.addOption(consulexec.WithHeartbeat(d))
	p.addOption(consulexec.WithAckTimeout(max(d, defaultAckTimeout)))
}
