package scenarios

import (
	"context"
	"io"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// This file has the released records that are about the command, its output and the text of selectors.
// See released_records_test.go.

// printsToBothStreams returns a command that prints a line to each stream, and exits with 0 after d.
func printsToBothStreams(d time.Duration) exectest.Handler {
	return func(ctx context.Context, j *exectest.Job) int {
		io.WriteString(j.Output, "out\n")
		io.WriteString(j.Stderr, "err\n")
		return sleeps(d)(ctx, j)
	}
}

// interruptedRecord describes a run in batches of one, whose call was cancelled during the second batch.
func interruptedRecord(name, command string, opts ...consulexec.Option) releasedRecord {
	quick := printsToBothStreams(0)
	nodes := fleet(quick, printsToBothStreams(10*time.Minute), quick)
	nodes = withAgents(nodes, exectest.WithService("web", "prod"), 1, 2, 3)
	nodes = withAgents(nodes, exectest.WithMeta(map[string]string{"env": "staging"}), 1, 2, 3)
	opts = append(opts, batchesOfOne)

	return releasedRecord{
		name:          name,
		nodes:         nodes,
		command:       command,
		options:       opts,
		history:       cancelledCall,
		wantStatus:    "interrupted; n01: exit 0, n02: running, n03: pending",
		wantBatch:     "2 of 3",
		wantContinued: "succeeded; n01: exit 0, n02: exit 0, n03: exit 0",
		wantStarted:   "n01 n02 n03",
		wantStopped:   "stopped; n01: exit 0, n02: killed, n03: skipped",
		successors: []successor{
			{options: append(options{rollbackOfRun}, opts...), wantBatches: "n01 | n02"},
		},
	}
}

// succeededWithOutput is a run without batches, whose nodes have printed something.
var succeededWithOutput = releasedRecord{
	name:        "succeeded-with-output",
	nodes:       uniformFleet(2, printsToBothStreams(0)),
	options:     options{consulexec.WithStderr()},
	history:     completedCall,
	wantStatus:  "succeeded; n01: exit 0, n02: exit 0",
	wantStarted: "n01 n02",
	wantStopped: "stopped; n01: exit 0, n02: exit 0",
	successors:  []successor{{options: options{rollbackOfRun, batchesOfOne}, wantBatches: "n01 | n02"}},
}

func releasedInputs() []releasedRecord {
	asScript := consulexec.WithScript()

	mixed := interruptedRecord("interrupted-script-with-mixed-line-ends", "#!/bin/sh\necho a\r\necho b\n")
	mixed.newCommand = "#!/bin/sh\necho a\necho b\n"

	shifted := interruptedRecord("interrupted-with-arguments-that-move", "print(argv) #\xff",
		consulexec.WithShell("python3"), consulexec.WithArgs("a"),
	)
	shifted.newCommand = "print(argv)"

	return []releasedRecord{
		succeededWithOutput,
		interruptedRecord("interrupted-with-output-options", "x",
			consulexec.WithStderr(),
			consulexec.WithMaxOutput(2),
			consulexec.WithLiveOutput(),
			consulexec.WithoutReplay(),
		),
		interruptedRecord("interrupted-with-patterns", "x",
			consulexec.WithFilter(`Meta.env matches "^stag" and not (Meta.env matches "^prod")`),
			consulexec.WithServiceIDRegexp("web"),
			consulexec.WithTagRegexp("prod"),
		),
		interruptedRecord("interrupted-with-variables", "x",
			consulexec.WithEnv(map[string]string{"A": "x # note ", "B": "${A}/x", "C": `"quoted"`}),
		),
		interruptedRecord("interrupted-python-script-in-crlf", "import os\r\nprint(os.getpid())\r\n",
			asScript, consulexec.WithShell("python3"),
		),
		interruptedRecord("interrupted-shell-script-in-crlf", "a=1\r\necho $a\r\n",
			asScript, consulexec.WithShell("/bin/sh"),
		),
		mixed,
		shifted,
		interruptedRecord("interrupted-script-with-a-bom", "\ufeffecho a\necho b\n", asScript),
	}
}
