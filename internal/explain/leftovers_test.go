package explain

import (
	"fmt"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/nodes"
)

func TestSummaryGivesTheAdviceOnLeftoversOnceAndWhole(t *testing.T) {
	const workspace = "/.consulexec-0b5e3f0c-52a1-4c1e-9d0a-7f6f3f2f8c11.work/script.d/run/bin"
	places := []string{"/var/lib", "/var/tmp", "/var/cache/consul"}

	for _, state := range []nodes.State{nodes.StateSucceeded, nodes.StateFailed} {
		for _, count := range []int{1, 3, 50} {
			tally := Tally{Total: count}
			for i := range count {
				dir := places[i%len(places)] + workspace
				text := Reasons(nil, nodes.Reasons{{Code: nodes.FilesLeft, Detail: dir}})
				problem := NodeProblem{Node: fmt.Sprint("web-", i), State: state, Text: text, Details: text}
				tally.Nodes = append(tally.Nodes, problem)
			}

			got := strings.Join(tally.Summary(), "; ")

			hasPaths := strings.Contains(got, places[0]+workspace) && !strings.Contains(got, "…")
			hasAdvice := strings.HasSuffix(got, "or remove them") && strings.Count(got, "only a day") == 1
			if !hasPaths || !hasAdvice {
				t.Errorf("%d nodes %s: got %q, want whole paths, and then the advice", count, state, got)
			}
		}
	}
}
