package docs

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

const rulesPage = "docs/ids-and-rollouts.md"

func TestHistoryOfSafeguardsIsAsItsTableSays(t *testing.T) {
	t.Parallel()
	rows := testutil.DocTable(t, rulesPage, "### Safeguards")

	var starts startLog
	command := func(_ context.Context, job *exectest.Job) int {
		starts.add(job.Node)
		return 0
	}
	nodes := []exectest.Option{exectest.Node("server", exectest.ExecDisabled())}
	for _, name := range []string{"stage-1", "stage-2", "prod-1", "prod-2", "prod-3"} {
		tag, _, _ := strings.Cut(name, "-")
		nodes = append(nodes, testutil.Node(name, command, exectest.WithService("web", tag)))
	}

	testutil.Bubble(t, nodes, func(t *testing.T, srv *exectest.Server) {
		for _, row := range rows {
			options := append(parseOptions(t, row["further options"]),
				consulexec.WithClient(srv.Client()),
				consulexec.WithID("patch-7", time.Hour),
				consulexec.WithService("web"),
			)

			_, err := consulexec.Run(t.Context(), "/opt/patch", options...)

			started := starts.take()
			slices.Sort(started) // the nodes of a batch start together
			checkCell(t, row, "starts", started)
			checkCell(t, row, "is refused for lack of", missingSafeguards(t, err))
		}
	})
}

// optionPattern matches an option in a cell, and has its name and its argument in its groups.
var optionPattern = regexp.MustCompile("^`(\\w+)\\(\"?(.*?)\"?\\)`$")

// parseOptions returns the options that a cell lists. Each has one argument.
func parseOptions(t *testing.T, cell string) []consulexec.Option {
	t.Helper()

	var options []consulexec.Option
	for text := range strings.SplitSeq(cell, ", ") {
		match := optionPattern.FindStringSubmatch(text)
		if match == nil {
			t.Fatalf("the table has %q, want an option", text)
		}
		options = append(options, parseOption(t, match[1], match[2]))
	}
	return options
}

func parseOption(t *testing.T, name, argument string) consulexec.Option {
	t.Helper()

	switch name {
	case "WithTagRegexp":
		return consulexec.WithTagRegexp(argument)
	case "WithNodes":
		return consulexec.WithNodes(argument)
	case "WithoutNodes":
		return consulexec.WithoutNodes(argument)
	case "WithBatches":
		return consulexec.WithBatches(argument)
	case "WithConcurrency":
		if n, err := strconv.Atoi(argument); err == nil {
			return consulexec.WithConcurrency(n)
		}
	case "WithCommandTimeout":
		if argument == "time.Minute" {
			return consulexec.WithCommandTimeout(time.Minute)
		}
	}

	t.Fatalf("the table has %s(%s), which this test does not know", name, argument)
	return nil
}

// missingSafeguards returns the options for whose lack a call was refused. Any other error fails the test.
func missingSafeguards(t *testing.T, err error) []string {
	t.Helper()
	if err == nil {
		return nil
	}

	var refusal *consulexec.SafeguardError
	if !errors.As(err, &refusal) {
		t.Fatalf("got the error %v, want none or a SafeguardError", err)
	}

	var names []string
	for _, option := range refusal.Missing {
		names = append(names, "`"+option.Name+"`")
	}
	return names
}

// checkCell checks that a row lists exactly these items in a column.
func checkCell(t *testing.T, row map[string]string, column string, items []string) {
	t.Helper()

	want, exists := row[column]
	if !exists {
		t.Fatalf("the table has no column %q", column)
	}
	if got := strings.Join(items, ", "); got != want {
		t.Errorf("%s: got %q, but the table says %q in the row %q", column, got, want, row)
	}
}

// A startLog has the nodes that have started a command, in order.
type startLog struct {
	mu    sync.Mutex
	nodes []string
}

func (l *startLog) add(node string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.nodes = append(l.nodes, node)
}

// take returns the nodes that were added since its last call.
func (l *startLog) take() []string {
	l.mu.Lock()
	defer l.mu.Unlock()

	nodes := l.nodes
	l.nodes = nil
	return nodes
}
