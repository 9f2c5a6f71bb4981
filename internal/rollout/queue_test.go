package rollout

import (
	"fmt"
	"testing"

	"github.com/consulexec/consulexec/internal/checks"
)

func TestQueueDoesNotVisitTheNodesThatAreHeldUp(t *testing.T) {
	const numOfEachKind = 1000

	var candidates []candidate
	for _, level := range []checks.Level{checks.Healthy, checks.Serving} {
		for range numOfEachKind {
			candidates = append(candidates, candidate{name: fmt.Sprint(len(candidates)), level: level})
		}
	}
	q := newQueue(candidates)

	visits := 0
	isServing := func(c candidate) bool {
		visits++
		return c.level == checks.Serving
	}
	for _, want := range candidates[numOfEachKind:] {
		got, _ := q.takeFirst(isServing, func(candidate) bool { return true })
		wantEqual(t, "the next candidate", got, want)
	}

	wantEqual(t, "the visits", visits, 2*numOfEachKind)
	wantEqual(t, "the remaining candidates", len(q.remaining()), numOfEachKind)
}
