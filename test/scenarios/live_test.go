package scenarios

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

const (
	numTicks     = 40
	tickInterval = 300 * time.Millisecond // less than agents wait before they send output
)

// printsTicks is a command that prints a steady trickle of numbered lines.
func printsTicks(_ context.Context, j *exectest.Job) int {
	for i := range numTicks {
		fmt.Fprintln(j.Output, i)
		time.Sleep(tickInterval)
	}
	return 0
}

func allTicks() string {
	var text strings.Builder
	for i := range numTicks {
		fmt.Fprintln(&text, i)
	}
	return text.String()
}

func TestWithLiveOutputDeliversATrickleAsItIsWritten(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name                 string
		options              options
		minOldest, maxOldest time.Duration // bounds for the age of the oldest line
	}{
		{name: "without the option", minOldest: numTicks * tickInterval, maxOldest: time.Minute},
		{
			name:      "with the option",
			options:   options{consulexec.WithLiveOutput()},
			maxOldest: 1500 * time.Millisecond,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			withCluster(t, numberedNodes(1, printsTicks), func(t *testing.T, c *cluster) {
				written := time.Now() // of the next line
				var oldest time.Duration
				measure := consulexec.OnLine(func(_, _ string) {
					oldest = max(oldest, time.Since(written))
					written = written.Add(tickInterval)
				})

				result, err := c.run(append(test.options, measure)...)
				if err != nil {
					t.Fatal(err)
				}

				checkText(t, "the output", string(result.Nodes[0].Output), allTicks())
				if oldest < test.minOldest || oldest > test.maxOldest {
					t.Errorf("the oldest line took %v, want %v to %v", oldest, test.minOldest, test.maxOldest)
				}
			})
		})
	}
}

func TestLiveOutputIsExactAfterTheSessionIsLost(t *testing.T) {
	t.Parallel()
	for name, option := range map[string]consulexec.Option{"recovery": withRecovery, "ID": withID} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withCluster(t, numberedNodes(1, printsTicks), func(t *testing.T, c *cluster) {
				time.AfterFunc(2*time.Second, c.destroySessions)

				result, err := c.run(option, consulexec.WithLiveOutput())
				if err != nil {
					t.Fatal(err)
				}
				checkText(t, "the output", string(result.Nodes[0].Output), allTicks())
			})
		})
	}
}
