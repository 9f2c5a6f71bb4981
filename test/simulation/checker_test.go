package simulation

import (
	"fmt"
	"path"
	"reflect"
	"runtime"
	"strings"
	"testing"
)

// A promise checks one rule of the documentation against a history.
type promise func(*checker, *history)

// name returns the name of the promise's function.
func (p promise) name() string {
	qualified := runtime.FuncForPC(reflect.ValueOf(p).Pointer()).Name()
	return strings.TrimPrefix(path.Ext(qualified), ".")
}

// A checker reports what one promise finds in one history.
type checker struct {
	t          *testing.T
	name       string // of the promise
	rule       string
	hasApplied bool
}

// promises states the rule that is checked, in the form "source: rule". See allPromises.
func (c *checker) promises(rule string) {
	c.rule = rule
}

// except returns whether an exception applies. The string states the exception, in the form of a rule.
func (c *checker) except(applies bool, _ string) bool {
	return applies
}

// require fails the trial unless the promise holds. The message says what has happened instead.
func (c *checker) require(holds bool, format string, args ...any) {
	c.t.Helper()
	c.hasApplied = true
	if !holds {
		c.t.Errorf("%s: %s\nwhich breaks the rule %q", c.name, fmt.Sprintf(format, args...), c.rule)
	}
}
