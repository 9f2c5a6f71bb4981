package recordstore

import (
	"fmt"
	"testing"

	"github.com/consulexec/consulexec/internal/nodes"
)

func TestParseSummaryRefusesImpossibleCounts(t *testing.T) {
	fields := []string{`"Counts":{"succeeded":%v}`, `"Counts":{"later":%v}`, `"Batch":%v`, `"Batches":%v`}
	counts := map[any]bool{0: true, maxCount: true, -1: false, maxCount + 1: false, `"1"`: false}

	for _, field := range fields {
		for count, want := range counts {
			value := fmt.Sprintf(`{"Updated":"2000-01-01T00:00:00Z",`+field+`}`, count)
			_, isValid := parseSummary([]byte(value))
			checkEqual(t, value+" is valid", isValid, want)
		}
	}
}

func TestParseSummaryRefusesImpossibleTimes(t *testing.T) {
	for _, value := range []string{`{}`, `{"Updated":"9999-01-01T00:00:00Z"}`} {
		_, isValid := parseSummary([]byte(value))
		checkEqual(t, value+" is valid", isValid, false)
	}
}

func TestTotalCountsEachNodeOnce(t *testing.T) {
	counts := Counts{
		nodes.StateSucceeded: 1, nodes.StateUnverified: 2, nodes.StateLost: 4,
		nodes.StatePending: 8, nodes.StateDown: 16, nodes.StateNoResponse: 32, nodes.StateSkipped: 64,
	}

	checkEqual(t, "Total", counts.Total(), 127)
	checkEqual(t, "numAcked", counts.numAcked(), 7)
}

func TestForgedSummaryKeepsThePromisesOfAStatus(t *testing.T) {
	s, _ := parseSummary([]byte(`{"Updated":"2000-01-01T00:00:00Z","Counts":{"lost":0,"later":1},"Batch":2}`))

	checkCounts(t, s.Counts, Counts{"later": 1})
	checkEqual(t, "Progress", s.Progress, nodes.Progress{Batch: 2, Batches: 2})
}

func TestProgressIsWrittenOnceEvenWithoutOtherChanges(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		progress := nodes.Progress{Batch: 1, Batches: 3}
		call := c.newCall().begin("a")

		call.writer.SetProgress(progress)

		checkEqual(t, "the requests of the first flush", c.countRequests(func() { call.flush() }), 1)
		checkEqual(t, "the requests of the second flush", c.countRequests(func() { call.flush() }), 0)
		checkEqual(t, "Progress", c.status().Progress, progress)
	})
}

func TestTombstoneHasTheFailureLimitOfTheNewestCall(t *testing.T) {
	withLimit := func(n int) func(*Call) {
		return func(call *Call) {
			call.Options = []Option{{Name: "WithMaxFailures", Values: []string{fmt.Sprint(n)}}}
			call.MaxFailures = n
		}
	}
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall(withLimit(1)).succeedOn("a")
		c.newCall(withLimit(2)).succeedOn("b")

		c.expire()

		checkEqual(t, "MaxFailures", c.status().MaxFailures, 2)
	})
}
