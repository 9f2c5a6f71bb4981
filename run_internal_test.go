package consulexec

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/catalog"
)

// TestManyFailures has thousands of nodes fail. The error stays short.
func TestManyFailures(t *testing.T) {
	failed := slices.Repeat([]NodeResult{{Node: "web-0001.eu-west-1.example.com", State: StateExited, Err: errors.New(strings.Repeat("exit status 3", 99))}}, 5000)
	text := strings.Join(summary(failed), "; ")
	if !strings.HasPrefix(text, "5000 of 5000 nodes failed: web-0001.eu") || !strings.HasSuffix(text, " more") || len(text) > 1000 {
		t.Error(text)
	}
}

// TestAbsences wants an error for each node, however many there are, and what else went wrong.
func TestAbsences(t *testing.T) {
	absent := slices.Repeat([]catalog.DownNode{{Name: "a: b", Reason: catalog.ErrDown}}, 100)
	err := downNodesError(t.Context(), absent, fmt.Errorf("%w: here", ErrNoTargets))
	if text := err.Error(); !errors.Is(err, ErrNoTargets) || !strings.HasPrefix(text, "consulexec: no matching node: here; a: b: is down; ") || !strings.HasSuffix(text, "; and 90 more") {
		t.Error(text)
	}
	named := 0
	for _, err := range err.(interface{ Unwrap() []error }).Unwrap() {
		if errors.Unwrap(err) == catalog.ErrDown && err.Error() == "a: b: is down" {
			named++
		}
	}
	if named != len(absent) {
		t.Errorf("%d of %d nodes are named", named, len(absent))
	}
}

// TestLongTimes gives options the longest times there are. Nodes remember their runs for
// years, and not for no time.
func TestLongTimes(t *testing.T) {
	for name, option := range map[string]Option{
		"WithRecovery": WithRecovery(math.MaxInt64), "WithHeartbeat": WithHeartbeat(math.MaxInt64), "WithID": WithID("x", math.MaxInt64),
	} {
		if c := testConfig(t, option); c.spec.Retention < 365*24*time.Hour || time.Now().Add(c.spec.Retention).Before(time.Now()) || c.lostTimeout <= 0 {
			t.Errorf("%s: nodes remember a run for %v, and are lost after %v", name, c.spec.Retention, c.lostTimeout)
		}
	}
}
