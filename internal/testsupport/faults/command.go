package faults

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

const (
	// nodeEnv is the environment variable that contains the name of an agent's node.
	nodeEnv = "NODE"

	// exitCode is the exit status of a Command. No shell or agent produces it by itself.
	exitCode = 7

	// numLines is how many lines a Command prints. At two lines a second, that takes ten seconds.
	numLines = 20

	// restartPrefix, followed by a node's name, is the name of the file that a command creates to
	// request a restart of that node's agent.
	restartPrefix = "restart-"
)

// commandFormat is the format string for the text of a Command. Its arguments are the quoted
// directory, the number of lines, a command to run after each line, and the exit status.
const commandFormat = `d=%s; echo x >>"$d/marks"; i=0; ` +
	`while [ $i -lt %d ]; do echo line $i; i=$((i+1)); %s; sleep 0.5; done; exit %d`

// requestRestart is the shell code that makes a Command request a restart of its own agent, which
// simulates a command that calls systemctl. After the fifth line of output, the code creates the
// request file and waits until the test removes it. The wait is limited to ten minutes, in case the
// test was interrupted.
const requestRestart = `[ $i != 5 ] || { r="$d/` + restartPrefix + `$` + nodeEnv + `"; ` +
	`: >"$r"; while [ -e "$r" ] && [ $((tries += 1)) -lt 3000 ]; do sleep 0.2; done; }`

// A Command is a shell command that prints a line twice a second for ten seconds, and then exits
// with status 7. It records each start in a file, so that [Command.Starts] can count them.
type Command struct {
	Text string // the command line, to be run by a shell

	output string // the complete expected output
	dir    string
}

// NewCommand returns a Command that keeps its files in dir, which must be empty.
func NewCommand(dir string) *Command {
	return newCommand(dir, ":")
}

func newCommand(dir, afterEachLine string) *Command {
	var output strings.Builder
	for i := range numLines {
		fmt.Fprintf(&output, "line %d\n", i)
	}

	quotedDir := "'" + strings.ReplaceAll(dir, "'", `'\''`) + "'"
	return &Command{
		Text:   fmt.Sprintf(commandFormat, quotedDir, numLines, afterEachLine, exitCode),
		output: output.String(),
		dir:    dir,
	}
}

// IsComplete reports whether a node's result is complete, which means that output contains every
// line once and in order, and that code is the expected exit status.
func (c *Command) IsComplete(output string, code int) bool {
	return output == c.output && code == exitCode
}

// Starts returns how many times the command was started, in total on all nodes.
func (c *Command) Starts() (int, error) {
	marks, err := os.ReadFile(filepath.Join(c.dir, "marks"))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	return strings.Count(string(marks), "x"), err
}

// restartRequests returns the nodes whose commands are waiting for a restart of their
// agents.
func (c *Command) restartRequests() ([]string, error) {
	files, err := filepath.Glob(filepath.Join(c.dir, restartPrefix+"*"))
	if err != nil {
		return nil, err
	}

	var nodes []string
	for _, file := range files {
		nodes = append(nodes, strings.TrimPrefix(filepath.Base(file), restartPrefix))
	}
	return nodes, nil
}

// confirmRestart lets a node's command continue after the restart of its agent.
func (c *Command) confirmRestart(node string) error {
	return os.Remove(filepath.Join(c.dir, restartPrefix+node))
}
