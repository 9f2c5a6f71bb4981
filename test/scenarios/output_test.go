package scenarios

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// chunkSize is the most that an agent writes in one key.
const chunkSize = 4096

func TestOutputAndItsFlagsDoNotDependOnHowTheCommandEnds(t *testing.T) {
	t.Parallel()
	command := func(ctx context.Context, j *exectest.Job) int {
		io.WriteString(j.Output, "0123")
		io.WriteString(j.Stderr, "e")
		return sleeps(3*time.Second)(ctx, j)
	}
	nodes := []nodeSpec{node("intact", command), node("lossy", command, exectest.LoseOutput())}

	endings := map[string]func(*cluster, options) (*consulexec.Result, error){
		"it exits": func(c *cluster, opts options) (*consulexec.Result, error) {
			return c.run(opts...)
		},
		"it times out": func(c *cluster, opts options) (*consulexec.Result, error) {
			return c.run(append(opts, consulexec.WithCommandTimeout(time.Second))...)
		},
		"it is killed": func(c *cluster, opts options) (*consulexec.Result, error) {
			return c.runWithTimeout(time.Second, append(opts, killOnCancel)...)
		},
		"it is replayed": func(c *cluster, opts options) (*consulexec.Result, error) {
			c.run(append(opts, withID)...)
			return c.run(append(opts, withID)...)
		},
	}
	limits := map[string]struct {
		options options
		want    string
	}{
		"no limit":      {want: "0123"},
		"WithMaxOutput": {options: options{consulexec.WithMaxOutput(2)}, want: "01"},
		"WithoutOutput": {options: options{consulexec.WithoutOutput()}},
		"both":          {options: options{consulexec.WithoutOutput(), consulexec.WithMaxOutput(2)}},
	}
	for ending, run := range endings {
		for name, limit := range limits {
			t.Run(ending+", "+name, func(t *testing.T) {
				withCluster(t, nodes, func(t *testing.T, c *cluster) {
					result, _ := run(c, append(options{consulexec.WithStderr()}, limit.options...))

					for _, n := range result.Nodes {
						isLossy := n.Node == "lossy"
						checkText(t, "Output of "+n.Node, string(n.Output), limit.want)
						checkText(t, "Stderr of "+n.Node, string(n.Stderr), "e")
						checkFlag(t, "Truncated of "+n.Node, n.Truncated, isLossy || limit.options != nil)
						checkFlag(t, "OutputMissing of "+n.Node, n.OutputMissing, isLossy)
					}
				})
			})
		}
	}
}

func TestNodeThatHasLostOutputIsNotGroupedWithOthers(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{node("intact", succeeds), node("lossy", succeeds, exectest.LoseOutput())}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		result, _ := c.run(withRecovery, consulexec.WithoutOutput())

		if groups := result.Groups(); len(groups) != 2 {
			t.Errorf("got the groups %+v, want two", groups)
		}
	})
}

// The agent has sent one full chunk, and holds the rest back.
func TestOutputThatBreaksOffEndsBetweenCharacters(t *testing.T) {
	t.Parallel()
	kept := strings.Repeat("€", chunkSize/3)
	printsAfterKept := func(text string) exectest.Handler {
		return func(ctx context.Context, j *exectest.Job) int {
			io.WriteString(j.Output, kept+text)
			return runsForever(ctx, j)
		}
	}
	nodes := []nodeSpec{node("a", printsAfterKept("€")), node("b", printsAfterKept("ä"))}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		result, _ := c.runWithTimeout(400 * time.Millisecond)

		checkStates(t, result, "a: running, b: running")
		for _, n := range result.Nodes {
			checkText(t, "the output of "+n.Node, string(n.Output), kept)
			checkFlag(t, "Truncated of "+n.Node, n.Truncated, true)
		}
		if groups := result.Groups(); len(groups) != 2 {
			t.Errorf("got %d groups, want two, because different bytes were received", len(groups))
		}
	})
}

func TestUnfinishedLineOfARunningCommandIsDelivered(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", prints("one\ntw", "o\n"))}, func(t *testing.T, c *cluster) {
		var lines []string
		onLine := consulexec.OnLine(func(_, line string) { lines = append(lines, line) })

		c.runWithTimeout(900*time.Millisecond, onLine)

		checkText(t, "the lines", strings.Join(lines, " "), "one tw")
	})
}

// Consul lists the key "exit" before the keys of the output.
func TestAllOutputIsDeliveredBeforeTheExit(t *testing.T) {
	t.Parallel()
	command := exectest.Answer(strings.Repeat("x", 2*chunkSize), 0)
	withCluster(t, []nodeSpec{node("a", command)}, func(t *testing.T, c *cluster) {
		// After this pause, one listing has all keys of the node.
		pause := consulexec.OnSubmit(func() { time.Sleep(time.Second) })
		rec := c.newRecorder()

		rec.Run(t.Context(), "x", withRunToken(pause)...)

		want := []string{"submit", "ack a", "output a", "output a", "exit a 0", "done"}
		if !slices.Equal(rec.Calls, want) {
			t.Errorf("got the callbacks %q, want %q", rec.Calls, want)
		}
	})
}

func TestDeletedChunkIsReportedAsMissingOutput(t *testing.T) {
	t.Parallel()
	for _, missing := range []int{1, 20} {
		t.Run(fmt.Sprint("chunk ", missing), func(t *testing.T) {
			t.Parallel()
			command := exectest.Answer(strings.Repeat("x", (missing+2)*chunkSize), 0)
			withCluster(t, []nodeSpec{node("a", command)}, func(t *testing.T, c *cluster) {
				deleteChunk := consulexec.OnSubmit(func() {
					time.Sleep(time.Second) // the agent writes all chunks, and the run reads none
					c.Delete(fmt.Sprintf("_rexec/%s/a/out/%05x", c.Sessions()[0], missing))
				})

				result, err := c.run(deleteChunk)

				checkErrorIs(t, result.Nodes[0].Err, consulexec.ErrOutputMissing)
				checkErrorText(t, err, "output is missing")
			})
		})
	}
}

// document is what printsDocument prints to stdout.
const document = `{"a": 1}`

// printsDocument returns a command that prints document in two parts, 10 s apart, and
// stderr between them.
func printsDocument(stderr string) exectest.Handler {
	return func(ctx context.Context, j *exectest.Job) int {
		half := len(stderr) / 2
		io.WriteString(j.Output, document[:4])
		io.WriteString(j.Stderr, stderr[:half])
		sleeps(10*time.Second)(ctx, j)
		io.WriteString(j.Stderr, stderr[half:])
		io.WriteString(j.Output, document[4:])
		return 3
	}
}

// One answer has both the output, and the news that the runner has died.
func TestCallbacksGetTheLastOutputOfALostNode(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(sleepsUnreported(time.Hour)), func(t *testing.T, c *cluster) {
		time.AfterFunc(time.Second, func() { c.Reboot("n01") })
		c.Fault(exectest.Fault{Match: transactions, Delay: 100 * time.Millisecond})
		var output strings.Builder
		onOutput := consulexec.OnOutput(func(_ string, chunk []byte) { output.Write(chunk) })

		result, _ := c.run(onFleet, withRecovery, onOutput)

		checkStates(t, result, "n01: lost")
		checkText(t, "the output", output.String(), "up\n")
	})
}

func TestStderrIsPartOfTheOutputByDefault(t *testing.T) {
	t.Parallel()
	withCluster(t, []nodeSpec{node("a", printsDocument("warning"))}, func(t *testing.T, c *cluster) {
		result, _ := c.run()

		checkText(t, "the output", string(result.Nodes[0].Output), `{"a"warning: 1}`)
		if stderr := result.Nodes[0].Stderr; stderr != nil {
			t.Errorf("Stderr is %q, want nil", stderr)
		}
	})
}

// Both streams are complete, whatever happens a second into the run. Callbacks get only
// stdout.
func TestWithStderrKeepsTheStreamsApart(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("this is not the trailer: \x00consulexec-x 3-99\x00\n", 5000)
	short := "warning\x00" + long[:100]
	nodes := []nodeSpec{
		node("long", printsDocument(long)),
		node("none", exectest.Answer(document, 0)),
		node("short", printsDocument(short)),
	}

	wantStderr := map[string]string{"long": long, "none": "", "short": short}

	restartAgents := func(c *cluster) {
		for _, name := range c.names {
			c.KillAgent(name)
			c.StartAgent(name)
		}
	}
	tests := []struct {
		name    string
		options options
		fault   func(*cluster)
		calls   int
	}{
		{name: "nothing fails", fault: func(*cluster) {}, calls: 1},
		{
			name:    "the session is lost",
			options: options{withRecovery},
			fault:   (*cluster).destroySessions,
			calls:   1,
		},
		{name: "the agents restart", options: options{withRecovery}, fault: restartAgents, calls: 1},
		{name: "two calls with an ID", options: options{withID}, fault: (*cluster).destroySessions, calls: 2},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			withCluster(t, nodes, func(t *testing.T, c *cluster) {
				time.AfterFunc(time.Second, func() { test.fault(c) })
				for range test.calls {
					inCallbacks := make(map[string]string)
					collect := consulexec.OnOutput(func(node string, output []byte) {
						inCallbacks[node] += string(output)
					})

					result, _ := c.run(append(test.options, consulexec.WithStderr(), collect)...)

					for _, n := range result.Nodes {
						checkText(t, "the output of "+n.Node, string(n.Output), document)
						checkText(t, "the output of "+n.Node+" in OnOutput", inCallbacks[n.Node], document)
						checkFlag(t, "Truncated of "+n.Node, n.Truncated, false)
						checkText(t, "the stderr of "+n.Node, string(n.Stderr), wantStderr[n.Node])
						checkFlag(t, "Stderr == nil of "+n.Node, n.Stderr == nil, wantStderr[n.Node] == "")
					}
				}
			})
		})
	}
}

func TestWithStderrKeepsARefusalOutOfTheOutput(t *testing.T) {
	t.Parallel()
	nodes := []nodeSpec{node("a", succeeds, exectest.RefuseJobs("no setsid"))}
	withCluster(t, nodes, func(t *testing.T, c *cluster) {
		result, err := c.runUnchecked(consulexec.WithStderr())

		checkErrorText(t, err, "no setsid")
		checkText(t, "the output", string(result.Nodes[0].Output), "")
	})
}

// The run deletes the chunks that it has read, so that listings stay short. If that
// fails it does not keep trying, and no output is lost or delivered twice.
func TestChunksAreDeletedAfterReading(t *testing.T) {
	testenv.RequireLong(t)
	t.Parallel()
	const chunks = 400
	var output strings.Builder
	for i := range chunks {
		fmt.Fprintf(&output, "%*d\n", chunkSize-1, i)
	}
	command := func(ctx context.Context, j *exectest.Job) int {
		for line := range strings.Lines(output.String()) {
			io.WriteString(j.Output, line)
			sleeps(20*time.Millisecond)(ctx, j)
		}
		return 0
	}

	execute := func(w http.ResponseWriter, r *http.Request, next http.Handler) { next.ServeHTTP(w, r) }
	// Consul before 1.14 has this limit.
	limitOperations := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if bytes.Count(testutil.PeekBody(r), []byte(`"KV"`)) > 64 {
			exectest.Respond(413, "Transaction contains too many operations")(w, r, next)
			return
		}
		next.ServeHTTP(w, r)
	}
	tests := []struct {
		name      string
		onDelete  exectest.Action
		canDelete bool
	}{
		{name: "it works", onDelete: execute, canDelete: true},
		{name: "transactions are limited", onDelete: limitOperations, canDelete: true},
		{name: "permission denied", onDelete: deny},
		{name: "refused", onDelete: refuse},
		{name: "answer lost", onDelete: drop},
		{name: "RPC error", onDelete: rpcEOF},
		{name: "no answer", onDelete: hang},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			withCluster(t, []nodeSpec{node("a", command)}, func(t *testing.T, c *cluster) {
				deletions := 0
				c.fail(transactions, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					if !deletesChunks(r) {
						next.ServeHTTP(w, r)
						return
					}
					deletions++
					test.onDelete(w, r, next)
				})

				var got strings.Builder
				mostKeys := 0
				_, err := c.run(consulexec.OnOutput(func(_ string, chunk []byte) {
					got.Write(chunk)
					mostKeys = max(mostKeys, len(c.Keys("_rexec/")))
				}))

				checkNoError(t, err)
				checkText(t, "the output in OnOutput", got.String(), output.String())
				switch {
				case deletions == 0:
					t.Error("the run never tried to delete chunks, want at least one attempt")
				case test.canDelete && mostKeys > 250:
					t.Errorf("Consul had up to %d keys for %d chunks, want at most 250", mostKeys, chunks)
				case !test.canDelete && deletions > 1:
					t.Errorf("the run tried %d deletions, want none after the first had failed", deletions)
				}
			})
		})
	}
}

// deletesChunks reports whether a transaction deletes keys other than a job.
func deletesChunks(r *http.Request) bool {
	body := testutil.PeekBody(r)
	return bytes.Contains(body, []byte(`"delete`)) && !bytes.Contains(body, []byte(`/job"`))
}
