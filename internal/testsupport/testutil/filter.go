package testutil

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"testing"

	"github.com/consulexec/consulexec"
)

var advisedFilter = regexp.MustCompile("WithFilter\\((`[^`]*`|\"(?:[^\"\\\\]|\\\\.)*\")\\)")

// AdvisedFilters returns the two filters in an error that refuses a filter because nodes lack a key. The
// first leaves those nodes out, and the second includes them. Any other error ends the test.
func AdvisedFilters(t *testing.T, err error) (skipping, selecting string) {
	t.Helper()

	var filters []string
	for _, match := range advisedFilter.FindAllStringSubmatch(fmt.Sprint(err), -1) {
		text, _ := strconv.Unquote(match[1]) // the pattern matches only strings
		filters = append(filters, text)
	}
	if len(filters) != 2 || errors.As(err, new(*consulexec.OptionError)) {
		t.Fatalf("got the error %v, want one that advises two filters and is no OptionError", err)
	}
	return filters[0], filters[1]
}
