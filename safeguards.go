package consulexec

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/consulexec/consulexec/internal/idempotency"
	"github.com/consulexec/consulexec/internal/private"
)

// A Safeguard is a kind of option that keeps a command from spreading. [WithID] says which options
// provide each.
type Safeguard string

// The safeguards.
const (
	SafeguardSelection      Safeguard = "selection"
	SafeguardBound          Safeguard = "bound"
	SafeguardFailureLimit   Safeguard = "failure_limit"
	SafeguardMinHealthyTime Safeguard = "min_healthy_time"
)

// safeguardTexts has the words for each safeguard in errors.
var safeguardTexts = map[Safeguard]string{
	SafeguardSelection:      "selection",
	SafeguardBound:          "bound",
	SafeguardFailureLimit:   "failure limit",
	SafeguardMinHealthyTime: "minimum healthy time",
}

// A SafeguardError is the error of a call that leaves out a safeguard which an earlier call with the
// same ID had. See [WithID]. The call has run nothing. The error matches [ErrIDConflict], and
// [errors.As] finds it in the error of the run.
type SafeguardError struct {
	// Missing has the safeguards that were left out, in the order of their constants.
	Missing []Safeguard

	// Options has the safeguards of the ID. They are those of the last call that has changed them.
	Options []OptionValue
}

// An OptionValue is an option with its arguments, as the record of an ID keeps it. Whoever may write
// to that record controls the texts, so escape them before you display them.
type OptionValue struct {
	// Name is the name of the option, such as "WithBatches".
	Name string `json:"name"`

	// Values has its arguments as text, such as "1" and "50%".
	Values []string `json:"values"`

	// Omitted is how many further arguments it had. The record keeps about 16 KB of them. For an
	// option that only a later release has, all are omitted.
	Omitted int `json:"omitted,omitempty"`
}

// String returns the option as Go code would call it, such as `WithBatches("1", "50%")`. It shows at
// most ten arguments.
func (o OptionValue) String() string {
	takingNumbers := []string{"WithConcurrency", "WithMaxNodes", "WithMaxFailures", "WithMinHealthyTime"}
	takesNumber := slices.Contains(takingNumbers, o.Name)

	var args []string
	for _, value := range o.Values[:min(len(o.Values), maxListedNodes)] {
		if !takesNumber {
			value = strconv.Quote(value)
		}
		args = append(args, value)
	}
	if more := len(o.Values) - len(args) + o.Omitted; more > 0 {
		args = append(args, fmt.Sprintf("and %d more", more))
	}
	return printable(o.Name + "(" + strings.Join(args, ", ") + ")")
}

// Error says what was left out, what the earlier options were, and how to go without a safeguard.
func (e *SafeguardError) Error() string {
	if private.Wording.Conflict != nil {
		return printable(private.Wording.Conflict(e))
	}

	var missing, options []string
	for _, safeguard := range e.Missing {
		missing = append(missing, safeguardTexts[safeguard])
	}
	for _, option := range e.Options {
		options = append(options, option.String())
	}

	text := fmt.Sprintf("this call has no %s, but an earlier call with the ID had %s: "+
		"repeat or change these options", strings.Join(missing, " and no "), strings.Join(options, ", "))
	if slices.Contains(e.Missing, SafeguardSelection) {
		text += `; WithNodeRegexp(".") selects all nodes`
	}
	if slices.Contains(e.Missing, SafeguardBound) || slices.Contains(e.Missing, SafeguardFailureLimit) {
		text += `; WithBatches("100%") with a sufficient WithMaxFailures starts all the rest at once`
	}
	return text
}

// Is reports whether target is [ErrIDConflict].
func (e *SafeguardError) Is(target error) bool {
	return target == ErrIDConflict
}

// newSafeguardError returns the error of a call that a record has refused for its safeguards.
func newSafeguardError(record *idempotency.Record) error {
	err := &SafeguardError{Options: optionValues(record.Options())}
	for _, name := range record.MissingSafeguards() {
		err.Missing = append(err.Missing, Safeguard(name))
	}
	return err
}

// withEarlierFailures adds to a *SafeguardError the nodes that have failed in earlier calls, because its
// advice would carry the command past them.
func withEarlierFailures(err error, record *idempotency.Record) error {
	var failed []string
	for _, n := range record.Acked {
		hasFailed := !n.Outcome.IsRunning() && !n.Outcome.IsSuccess()
		if hasFailed || n.FailedCheck() != nil {
			failed = append(failed, n.Name)
		}
	}
	if failed == nil {
		return err
	}

	slices.Sort(failed)
	return fmt.Errorf("%w; but first find out why earlier calls have failed on %s",
		err, joinWithin(failed, maxNodeBytes))
}

// optionValues converts the options of a record.
func optionValues(options []idempotency.Option) []OptionValue {
	var values []OptionValue
	for _, option := range options {
		values = append(values, OptionValue(option))
	}
	return values
}

// safeguardOptions returns the options that provide safeguards. The record recognises a call by
// them, so their order and their texts must not change.
func (c *config) safeguardOptions() []idempotency.Option {
	var options []idempotency.Option
	add := func(name string, values ...string) {
		if len(values) > 0 && values[0] != "" {
			options = append(options, idempotency.Option{Name: name, Values: values})
		}
	}
	addRegexp := func(name string, re *regexp.Regexp) {
		if re != nil {
			add(name, re.String())
		}
	}
	addLimit := func(name string, n int) {
		if n > 0 {
			add(name, strconv.Itoa(n))
		}
	}

	var sizes []string
	for _, size := range c.batches {
		sizes = append(sizes, size.String())
	}

	add("WithNodes", c.givenNames...)
	add("WithService", c.service)
	add("WithFilter", c.catalogFilter)
	addRegexp("WithNodeRegexp", c.filter.node)
	addRegexp("WithServiceIDRegexp", c.filter.service)
	addRegexp("WithTagRegexp", c.filter.tag)
	add("WithBatches", sizes...)
	addLimit("WithConcurrency", c.concurrency)
	addLimit("WithMaxNodes", c.maxNodes)
	addLimit("WithMaxFailures", c.maxFailures)
	if c.minHealthyTime > 0 {
		add("WithMinHealthyTime", c.minHealthyTime.String())
	}
	return options
}

func init() {
	private.NarrowToNodes = func(names ...string) any {
		withNodes := WithNodes(names...)
		return Option(func(c *config) error {
			given := c.givenNames
			err := withNodes(c)
			c.givenNames = given
			return err
		})
	}
}
