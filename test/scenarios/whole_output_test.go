package scenarios

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// These tests show that output arrives whole, or the call fails. The limit for all nodes together is
// tested in test/cost, because reaching it is too slow with the race detector.

// checkIsMissing checks whether a node's error and flags say that some of its output is missing.
func checkIsMissing(t *testing.T, n consulexec.NodeResult, want bool) {
	t.Helper()
	checkFlag(t, "ErrOutputMissing of "+n.Node, errors.Is(n.Err, consulexec.ErrOutputMissing), want)
	checkFlag(t, "OutputMissing of "+n.Node, n.OutputMissing, want)
	checkFlag(t, "Truncated of "+n.Node, n.Truncated, want)
}

// printsStderr returns a command that prints text to standard error, and exits with 0 after d.
func printsStderr(text string, d time.Duration) exectest.Handler {
	return func(ctx context.Context, j *exectest.Job) int {
		io.WriteString(j.Stderr, text)
		return sleeps(d)(ctx, j)
	}
}

func TestResultKeepsLongOutput(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	output := strings.Repeat("0123456789abcde\n", 420_000)

	for _, variant := range idVariants {
		withCluster(t, []nodeSpec{node("a", exectest.Answer(output, 0))}, func(t *testing.T, c *cluster) {
			var inCallback consulexec.NodeResult
			onResult := consulexec.OnNodeResult(func(n consulexec.NodeResult) { inCallback = n })

			result, err := newExec(t, append(options{c.client(), onResult}, variant.options...)...).
				Run(t.Context())

			checkNoError(t, err)
			for _, n := range []consulexec.NodeResult{result.Nodes[0], inCallback} {
				checkText(t, "the output"+variant.suffix, string(n.Output), output)
				checkIsMissing(t, n, false)
			}
		})
	}
}

func TestGroupsCompareOutputThatIsNotKept(t *testing.T) {
	t.Parallel()
	common := strings.Repeat("0123456789abcde\n", 1000)
	nodes := []nodeSpec{
		node("a", exectest.Answer(common, 0)),
		node("b", exectest.Answer(common+"b", 0)),
		node("c", exectest.Answer(common+"c", 0)),
		node("d", exectest.Answer(common+"b", 0)),
	}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		result, err := c.run(consulexec.WithoutOutput())
		checkNoError(t, err)

		var groups []string
		for _, group := range result.Groups() {
			groups = append(groups, strings.Join(group.Nodes, "+"))
		}
		checkText(t, "the list of groups", strings.Join(groups, " "), "b+d a c")
	})
}

func TestOnLineCutsOnlyALineOfOver16MiBAndWarns(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	longest := strings.Repeat("x", 16<<20)
	nodes := []nodeSpec{
		node("long", exectest.Answer(longest[:2_000_000]+"\nend\n", 0)),
		node("too-long", exectest.Answer(longest[1:]+"€\nend\n", 0)),
	}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		lengths := make(map[string][]int)
		var inCallback, inLoop []consulexec.EventType
		e := newExec(t, c.client(), consulexec.WithoutOutput(),
			consulexec.OnLine(func(node, line string) { lengths[node] = append(lengths[node], len(line)) }),
			consulexec.OnEvent(func(event consulexec.Event) { inCallback = append(inCallback, event.Type) }),
		)

		var warnings []string
		for event := range e.Events(t.Context()) {
			inLoop = append(inLoop, event.Type)
			if event.Type == consulexec.EventWarning {
				warnings = append(warnings, fmt.Sprint(event.Node, ": ", event.Err))
			}
		}

		_, err := e.Wait()
		checkNoError(t, err)
		checkText(t, "the lengths", fmt.Sprint(lengths), "map[long:[2000000 3] too-long:[16777215 3 3]]")
		checkText(t, "the list of warnings", strings.Join(warnings, "\n"),
			"too-long: OnLine receives a line of too-long in pieces, because it is longer than 16 MiB")
		checkFlag(t, "whether OnEvent got the events of the loop", slices.Equal(inCallback, inLoop), true)
	})
}

func TestStderrIsWholeUpTo4MiB(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	whole := strings.Repeat("😀", 1<<20)
	tooLong := "a" + whole + "a" // each cut falls within a character
	nodes := []nodeSpec{node("whole", printsStderr(whole, 0)), node("too-long", printsStderr(tooLong, 0))}

	const kept = 2<<20 - 3
	shortened := tooLong[:kept] + "\n... omitting 8 bytes ...\n" + tooLong[len(tooLong)-kept:]

	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		// None of these options excuses the cut, and neither do the callbacks that run adds.
		result, err := c.run(consulexec.WithStderr(), consulexec.WithoutOutput(), consulexec.WithMaxOutput(1))

		checkErrorText(t, err, "too-long (its standard error is cut")
		checkStates(t, result, "too-long: exit 0, whole: exit 0")
		checkText(t, "the shortened Stderr", string(result.Nodes[0].Stderr), shortened)
		checkIsMissing(t, result.Nodes[0], true)
		checkText(t, "the whole Stderr", string(result.Nodes[1].Stderr), whole)
		checkIsMissing(t, result.Nodes[1], false)
	})
}

// The cut concerns the call that reads the output. The record must not make a success look like a failure.
func TestCutStderrIsNotRecorded(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	withCluster(t, fleet(printsStderr(strings.Repeat("x", 4<<20+1), 0)), func(t *testing.T, c *cluster) {
		checkIsMissing(t, c.rollOut(consulexec.WithStderr()).Nodes[0], true)

		checkNoError(t, c.mustStatus().Err())
		checkNoError(t, c.rollOut(consulexec.WithStderr(), consulexec.WithoutReplay()).Err())
	})
}

func TestKilledCommandKeepsItsLongStderr(t *testing.T) {
	t.Parallel()
	stderr := strings.Repeat("0123456789abcde\n", 20_000)
	withCluster(t, []nodeSpec{node("a", printsStderr(stderr, time.Hour))}, func(t *testing.T, c *cluster) {
		result, _ := c.runWithTimeout(time.Second, killOnCancel, consulexec.WithStderr())

		checkStates(t, result, "a: killed")
		checkText(t, "Stderr", string(result.Nodes[0].Stderr), stderr)
		checkIsMissing(t, result.Nodes[0], false)
	})
}

func TestPlainCommandCanLoseOutput(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{
		node("prints", succeeds, exectest.LoseOutput()),
		node("silent", sleeps(0), exectest.LoseOutput()),
	}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		result, err := c.run()

		checkErrorText(t, err, "a part of its output is missing")
		checkStates(t, result, "prints: exit 0, silent: exit 0")
		checkOutputs(t, result, "up\n|")
		for _, n := range result.Nodes {
			checkIsMissing(t, n, true)
		}
	})
}

func TestRepeatedCallFailsIfTheOutputThatItCountsOnIsGone(t *testing.T) {
	t.Parallel()
	losses := map[string]func(c *cluster, name string){
		"after a reboot":    (*cluster).RebootWithoutState,
		"while it is down":  (*cluster).KillAgent,
		"after it has left": (*cluster).Leave,
	}
	tests := []struct {
		name    string
		command exectest.Handler
		options options
		wantErr bool
	}{
		{name: "output", command: succeeds, wantErr: true},
		{
			name:    "output in turn",
			command: succeeds,
			options: options{consulexec.WithConcurrency(1)},
			wantErr: true,
		},
		{
			name:    "only stderr",
			command: printsStderr("e", 0),
			options: options{consulexec.WithStderr()},
			wantErr: true,
		},
		{name: "WithoutReplay", command: succeeds, options: options{consulexec.WithoutReplay()}},
		{name: "batches", command: succeeds, options: options{batchesOfOne}},
		{name: "a deploy group", command: succeeds, options: options{inOneGroup}},
	}
	for loss, forget := range losses {
		for _, test := range tests {
			t.Run(test.name+" "+loss, func(t *testing.T) {
				withCluster(t, fleet(test.command), func(t *testing.T, c *cluster) {
					c.rollOut(test.options...)
					forget(c, "n01")

					repeated := c.rollOut(test.options...)

					checkStates(t, repeated, "n01: exit 0")
					n := repeated.Nodes[0]
					checkFlag(t, "whether the call fails", repeated.Err() != nil, test.wantErr)
					isMissing := errors.Is(n.Err, consulexec.ErrOutputMissing)
					checkFlag(t, "ErrOutputMissing", isMissing, test.wantErr)
					checkFlag(t, "OutputMissing", n.OutputMissing, true)
					checkFlag(t, "Retryable", repeated.Retryable, false)
					checkNoError(t, c.mustStatus().Err())

					stopped, err := c.stop()
					checkNoError(t, err)
					checkNoError(t, stopped.Nodes[0].Err)
					c.checkStartedOn("n01")
				})
			})
		}
	}
}

func TestCommandThatPrintedNothingHasNoOutputToLose(t *testing.T) {
	t.Parallel()
	for _, forget := range []func(*cluster, string){(*cluster).RebootWithoutState, (*cluster).KillAgent} {
		withCluster(t, fleet(sleeps(0)), func(t *testing.T, c *cluster) {
			c.rollOut()
			forget(c, "n01")

			repeated := c.rollOut()
			checkNoError(t, repeated.Err())
			checkIsMissing(t, repeated.Nodes[0], false)

			fetched, err := c.outputOf()
			checkNoError(t, err)
			checkIsMissing(t, fetched.Nodes[0], false)
		})
	}
}

// The released record does not say whether the command printed anything.
func TestReleasedRunStillSucceedsWithoutItsOutput(t *testing.T) {
	testenv.SkipIfShort(t)
	withReleasedRecord(t, succeededWithOutput, func(t *testing.T, c *cluster) {
		useRealChecksums(t)
		c.RebootWithoutState("n01")

		result, err := c.runUnchecked(append(succeededWithOutput.options, withID, onFleet)...)

		checkNoError(t, err)
		checkOutputs(t, result, "|out\n")
	})
}
