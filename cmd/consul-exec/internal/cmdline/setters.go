package cmdline

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/consulexec/consulexec"
)

// A setter checks and applies the value of a flag.
type setter func(p *parser, value string) error

// text returns a setter for a flag that accepts any string.
func text(apply func(*parser, string)) setter {
	return func(p *parser, value string) error {
		apply(p, value)
		return nil
	}
}

// number returns a setter for a flag that accepts an integer.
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

// duration returns a setter for a flag that accepts a duration such as 90s.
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

// boolean returns a setter for a boolean flag.
func boolean(apply func(*parser, bool)) setter {
	return func(p *parser, value string) error {
		on, err := strconv.ParseBool(value)
		if err != nil {
			return errors.New("want true, false or no value")
		}
		apply(p, on)
		return nil
	}
}

// whenOn is like boolean, but the setter calls apply only if the value is true.
func whenOn(apply func(*parser)) setter {
	return boolean(func(p *parser, on bool) {
		if on {
			apply(p)
		}
	})
}

// toOption returns a function that passes a flag's value to newOption and adds the resulting
// option. It is for values that matter only to the library.
func toOption[T any](newOption func(T) consulexec.Option) func(*parser, T) {
	return func(p *parser, value T) { p.addOption(newOption(value)) }
}

func (p *parser) setNodePattern(pattern string) error {
	p.cfg.NodePattern = pattern
	p.addPattern("node", pattern)

	names := strings.Trim(pattern, "^$") // -nodes would treat anchors as part of a name
	return checkPattern(pattern, "for a range of names, write -nodes="+ShellQuote(names))
}

// alternativesAdvice says what to write instead of a range of numbers in -service or -tag.
const alternativesAdvice = "write alternatives such as (9|10|11), or name the nodes with -nodes"

func (p *parser) setServicePattern(pattern string) error {
	p.cfg.ServicePattern = pattern
	p.addPattern("service", pattern)
	return checkPattern(pattern, alternativesAdvice)
}

func (p *parser) setTagPattern(pattern string) error {
	p.addPattern("tag", pattern)
	return checkPattern(pattern, alternativesAdvice)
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

func (p *parser) setMinAvailable(floor string) {
	n, err := strconv.Atoi(strings.TrimSuffix(floor, "%"))
	p.cfg.LiftsFloors = err == nil && n == 0
	p.addOption(consulexec.WithMinAvailable(floor))
}

func (p *parser) setIDTTL(value string) error {
	ttl, err := parseDuration(value)
	if err != nil {
		return err
	}

	// The library enforces the same minimum, but would never see a TTL of 0, because completeRun
	// replaces 0 with the default.
	if ttl < time.Hour {
		return errors.New("want at least 1h")
	}
	p.idTTL = ttl
	return nil
}

func (p *parser) setMaxOutput(value string) error {
	size, err := parseSize(value)
	if err != nil {
		return err
	}
	p.cfg.MaxOutput = size
	p.addOption(consulexec.WithMaxOutput(size))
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

// setWait applies -wait, which sets the heartbeat interval. In `consul exec`, the flag is also the
// time that nodes have to acknowledge the job, so a long -wait raises the ack timeout too.
func (p *parser) setWait(d time.Duration) {
	const defaultAckTimeout = 5 * time.Second // the library's default

	p.addOption(consulexec.WithHeartbeat(d))
	p.addOption(consulexec.WithAckTimeout(max(d, defaultAckTimeout)))
}
