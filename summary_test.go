package consulexec

import (
	"errors"
	"slices"
	"strings"
	"testing"
)

func TestSummaryStaysShortForThousandsOfFailures(t *testing.T) {
	failed := NodeResult{
		Node:  "web-0001.eu-west-1.example.com",
		State: StateExited,
		Err:   errors.New(strings.Repeat("exit status 3", 99)),
	}

	text := strings.Join(summary(slices.Repeat([]NodeResult{failed}, 5000)), "; ")

	checkBeginsAndEnds(t, text, "5000 of 5000 nodes failed: web-0001.eu", " more")
	if len(text) > 1000 {
		t.Errorf("the summary has %d bytes, want at most 1000: %s", len(text), text)
	}
}

func TestSummaryClosesTheParenthesisOfALongReason(t *testing.T) {
	unhealthy := NodeResult{
		Node:  "web-1",
		State: StateExited,
		Err:   errors.New("unhealthy (" + strings.Repeat("no database ", 99) + ")"),
	}

	text := strings.Join(summary([]NodeResult{unhealthy}), "; ")

	checkBeginsAndEnds(t, text, "1 of 1 nodes failed: web-1: unhealthy (no database", "…)")
}
