package recordstore

import (
	"fmt"
	"testing"
)

func TestParseSummaryRefusesImpossibleCounts(t *testing.T) {
	fields := []string{
		`"Succeeded":%v`, `"Failed":%v`, `"Running":%v`, `"Unverified":%v`, `"Waiting":{"down":%v}`,
	}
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
	waiting := map[TargetState]int{Pending: 8, Down: 16, Silent: 32, Skipped: 64}
	counts := Counts{Succeeded: 1, Unverified: 1, Failed: 2, Running: 4, Waiting: waiting}

	checkEqual(t, "Total", counts.Total(), 127)
}
