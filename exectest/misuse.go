package exectest

import (
	"context"
	"fmt"
	"log"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

// A misuse is a mistake in a test that keeps a node from running a command. Its value is the format
// string of an error message, with one verb for the list of affected nodes.
type misuse string

const (
	noHandler misuse = "exectest: no handler for the command on %s: " +
		`give each such Node an option like exectest.Run(exectest.Answer("ok\n", 0)), ` +
		"or exectest.RealCommands() to run the command on this machine"

	changedJob misuse = "exectest: the Handler has changed the Job on %s, and RunCommand can run it only " +
		"as it was sent: use os/exec to run something else"
)

// message returns the error message for the misuse on the given nodes.
func (m misuse) message(nodes ...string) string {
	var quoted []string
	for _, name := range slices.Sorted(slices.Values(nodes)) {
		quoted = append(quoted, strconv.Quote(name))
	}
	return fmt.Sprintf(string(m), strings.Join(slices.Compact(quoted), ", "))
}

// reportMisuse records a misuse and returns the exit status of a failed command. A test that
// expects a failure could then pass for the wrong reason, so the recorded misuse also makes Close
// panic. Panicking here instead would skip Close and leave the real commands of other nodes
// running.
func (j *Job) reportMisuse(m misuse) int {
	const exitNotFound = 127

	srv := j.agent.srv
	srv.mu.Lock()
	isFirst := len(srv.misuses[m]) == 0
	srv.misuses[m] = append(srv.misuses[m], j.Node)
	srv.mu.Unlock()

	message := m.message(j.Node)
	if isFirst {
		log.Print(message) // a test that times out or calls log.Fatal never reaches Close
	}
	fmt.Fprintln(j.Stderr, message)
	return exitNotFound
}

// panicIfMisused panics if reportMisuse recorded any misuses, with a message that lists them all.
// All Handlers must have returned.
func (s *Server) panicIfMisused() {
	var messages []string
	for _, m := range slices.Sorted(maps.Keys(s.misuses)) {
		messages = append(messages, m.message(s.misuses[m]...))
	}
	if len(messages) > 0 {
		panic(strings.Join(messages, "\n"))
	}
}

// missingHandler is the Handler of a node for which the test did not set one.
func missingHandler(_ context.Context, j *Job) int {
	return j.reportMisuse(noHandler)
}

// isChanged reports whether the Handler changed any of the fields that cloneCommand copies.
func (j *Job) isChanged() bool {
	return j.sent != nil && !reflect.DeepEqual(j.cloneCommand(), j.sent)
}

// cloneCommand returns a deep copy of the fields that describe the job's command.
func (j *Job) cloneCommand() *Job {
	return &Job{
		Command: j.Command,
		Args:    slices.Clone(j.Args),
		Script:  slices.Clone(j.Script),
		Dir:     j.Dir,
		Env:     maps.Clone(j.Env),
		Stdin:   slices.Clone(j.Stdin),
		Timeout: j.Timeout,
	}
}
