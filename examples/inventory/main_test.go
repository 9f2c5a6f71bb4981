package main

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/examples/internal/exampletest"
	"github.com/consulexec/consulexec/exectest"
)

func TestMain(m *testing.M) {
	exampletest.Main(m, main)
}

func TestMistakesRunNothing(t *testing.T) {
	t.Parallel()
	exampletest.CheckMistakesRunNothing(t)
}

func TestInterruptCleansUp(t *testing.T) {
	t.Parallel()
	exampletest.CheckInterruptCleansUp(t, exampletest.Config{})
}

func TestTableHasTheNodesWithValidFactsAndTheErrorHasTheOthers(t *testing.T) {
	t.Parallel()

	long := strings.Repeat(" ", 2<<20) + `{"kernel": "5.10.0", "free": "1G"}`
	cluster := exampletest.NewCluster(t,
		node("db-1", answer{
			stdout: `{"kernel": "4.19.0", "free": "900M"}`,
			stderr: "df: /mnt: Permission denied\n",
		}),
		node("db-2", answer{stderr: "sh: printf: not found\n", status: 127}),
		node("db-3", answer{stdout: "hello"}),
		node("db-4", answer{stdout: long}),
		node("web-1", answer{stdout: `{"kernel": "6.1.0", "free": "12G"}`}),
	)

	result := exampletest.Run(t, exampletest.Config{Cluster: cluster})

	result.CheckExact(t, 1, `db-1: df: /mnt: Permission denied
db-2: sh: printf: not found
NODE   KERNEL  FREE
db-1   4.19.0  900M
db-4   5.10.0  1G
web-1  6.1.0   12G
consulexec: 1 of 5 nodes failed: db-2: exit status 127
db-3: invalid character 'h' looking for beginning of value
`)
}

// An answer is what a node prints, and the status with which it exits.
type answer struct {
	stdout string
	stderr string
	status int
}

// node returns a node that gives this answer to every command.
func node(name string, a answer) exectest.Option {
	return exectest.Node(name, exectest.Run(func(_ context.Context, job *exectest.Job) int {
		io.WriteString(job.Stderr, a.stderr)
		io.WriteString(job.Output, a.stdout)
		return a.status
	}))
}
