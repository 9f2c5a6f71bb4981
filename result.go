package consulexec

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/consulexec/consulexec/internal/catalog"
	"github.com/consulexec/consulexec/internal/nodes"
)

// A State is how far a node got, or how it ended.
type State int

const (
	// StateNoResponse means that the node did not take the job and never will.
	// Perhaps it is down, or its agent ignores commands (disable_remote_exec,
	// Consul's default), or the agent's token lacks key:write on the prefix.
	StateNoResponse State = iota + 1

	// StateRunning means that the command was still running when the run ended.
	StateRunning

	// StateExited means that the command ended with an exit code.
	StateExited

	// StateLost means that the node may have run the command, but did not report
	// how it ended. The command may still be running.
	StateLost

	// StateSkipped means that the run did not offer the job to the node. The run
	// had ended or stopped before, or [WithMaxNodes] did not need the node.
	StateSkipped

	// StateKilled means that [WithKillOnCancel] or [Stop] made sure that the command
	// has ended.
	StateKilled
)

var stateNames = names[State]{
	StateNoResponse: "no response",
	StateRunning:    "running",
	StateExited:     "exited",
	StateLost:       "lost",
	StateSkipped:    "skipped",
	StateKilled:     "killed",
}

// String returns the state in words, such as "no response".
func (s State) String() string { return stateNames.of(s, "State") }

// A Result is the outcome of a run.
type Result struct {
	// ID is the ID of the run. See [Exec.ID].
	ID string `json:"id,omitempty"`

	// Datacenter is that of [WithDatacenter]. It is empty for the agent's own.
	Datacenter string `json:"datacenter,omitempty"`

	// Submitted says that nodes were told to run the command, or may have been. If
	// it is false, this call has started the command on no node and never will.
	Submitted bool `json:"submitted"`

	// Done says that the run was not cut short. It is true if every node has ended,
	// or if silence, [WithMaxFailures] or a failed batch ended the run. Done is
	// false if no node matched, or if the context, Consul, a gate, [Stop] or the
	// caller's loop ended the run.
	Done bool `json:"done"`

	// Replayed says that this call brought no news: earlier calls with the ID of
	// [WithID] have reported all that this one does. So of several calls at once, it
	// is false for one only.
	Replayed bool `json:"replayed,omitempty"`

	// Retryable says that the same call may bring more later, because Consul failed, or
	// nodes were down, silent or out of reach. It is always false without [WithID].
	Retryable bool `json:"retryable,omitempty"`

	// Started is when the run began.
	Started time.Time `json:"started,omitzero"`

	// Ended is when the run had cleaned up.
	Ended time.Time `json:"ended,omitzero"`

	// Nodes has all nodes that were expected or took the job, sorted by name.
	Nodes []NodeResult `json:"nodes"`

	ran bool  // it is the outcome of a run
	err error // of that run, or nil
}

// Err returns the error that [Exec.Run] or [Exec.Wait] returned together with the
// Result. If it is nil, the command exited with status 0 on every node. If your program
// has made the Result, for example to test a gate, Err looks at Nodes.
func (r *Result) Err() error {
	if r.ran || r.err != nil {
		return r.err
	}
	nodes := slices.Clone(r.Nodes)
	for i, n := range nodes {
		if n.Err == nil && (n.ExitCode != 0 || n.State != StateExited && n.State != 0) {
			nodes[i].Err = errors.New(outcome(n.State, n.ExitCode))
		}
	}
	return newRunError(summary(nodes))
}

// Node returns the result of the node with this name, and whether there is one. If
// not, the [NodeResult] has only the name and an Err that says so.
func (r *Result) Node(name string) (NodeResult, bool) {
	i, found := slices.BinarySearchFunc(r.Nodes, name, func(n NodeResult, name string) int {
		return strings.Compare(n.Node, name)
	})
	if !found { // or the caller has sorted them
		i = slices.IndexFunc(r.Nodes, func(n NodeResult) bool { return n.Node == name })
	}
	if i < 0 {
		return NodeResult{Node: name, ExitCode: -1, Err: errors.New("is not a node of this run")}, false
	}
	return r.Nodes[i], true
}

// A NodeResult is the outcome of one node.
type NodeResult struct {
	// Node is the node's name in Consul.
	Node string `json:"node"`

	// State says how far the node got.
	State State `json:"state,omitzero"`

	// ExitCode is the exit status of the command if State is [StateExited], and -1
	// otherwise. 127 means that the shell did not find the command. 255 means that the
	// agent could not start it, or could not report its output. If a signal ended the
	// command, the code is -1.
	//
	// With the runner (see the package overview), the code is 128 plus the signal's
	// number if a signal ended the command. Also, 126 can mean that the command could
	// not start.
	ExitCode int `json:"exit_code"`

	// TimedOut says that [WithCommandTimeout] ended the command. ExitCode is then
	// 124.
	TimedOut bool `json:"timed_out,omitempty"`

	// Output is what the command printed: stdout and stderr in one stream, or stdout
	// alone with [WithStderr]. It has the first 1 MiB. Once all nodes together have
	// 256 MiB, it grows to 4 KiB at most. [WithMaxOutput] and [WithoutOutput] change
	// that. The bytes are shared with [Result.Groups] and other calls of [Exec.Wait]:
	// copy them before you change them.
	Output []byte `json:"output,omitempty"`

	// OutputBytes is the number of bytes received, including those that Output does
	// not have.
	OutputBytes int64 `json:"output_bytes"`

	// Truncated says that the command printed more than Output has. Look at it before
	// you parse Output.
	Truncated bool `json:"truncated,omitempty"`

	// Stderr is the standard error of the command, if [WithStderr] keeps it apart. It comes
	// when the command has ended. If it has more than 64 KiB, a line in the middle says how
	// much is left out.
	Stderr []byte `json:"stderr,omitempty"`

	// Acked is when this client learned that the node had taken the job, or zero.
	Acked time.Time `json:"acknowledged,omitzero"`

	// Exited is when this client learned that the command had ended, or gave up on
	// the node. It is zero unless State is [StateExited], [StateLost] or
	// [StateKilled].
	Exited time.Time `json:"exited,omitzero"`

	// Replayed says that an earlier call with the ID of [WithID] has reported how the
	// command ended on this node.
	Replayed bool `json:"replayed,omitempty"`

	// Err says what went wrong, without the node's name. If it is nil, the exit code
	// is 0, or [WithMaxNodes] did not need the node. Err can be set even with exit
	// code 0, for example if output was lost.
	Err error `json:"error,omitempty"`

	sum string // the SHA-256 of all output that came, if Output has only a part
}

// A Group is a set of nodes with the same outcome. See [Result.Groups].
type Group struct {
	// Nodes has the names of the nodes, at least one, sorted.
	Nodes []string

	// The other fields are those of the node of which the Result has the most
	// output. See [NodeResult].
	State       State
	ExitCode    int
	Output      []byte
	OutputBytes int64
	Truncated   bool
	TimedOut    bool
}

// Groups returns the nodes grouped by state, exit code and output. It compares the
// whole output, not only what the [Result] keeps. The largest group comes first.
// Groups of the same size are sorted by their first node.
func (r *Result) Groups() []Group {
	type outcome struct {
		state State
		code  int
		sum   string
		bytes int64

		incomplete, timedOut bool
	}
	var groups []Group
	index := make(map[outcome]int)                                        // in groups
	for _, n := range slices.SortedFunc(slices.Values(r.Nodes), byName) { // the caller may have sorted them
		o := outcome{n.State, n.ExitCode, n.sum, n.OutputBytes, false, n.TimedOut}
		if n.sum == "" {
			o.sum, o.incomplete = fmt.Sprintf("%x", sha256.Sum256(n.Output)), n.Truncated
		}
		if _, found := index[o]; !found {
			index[o] = len(groups)
			groups = append(groups, Group{State: n.State, ExitCode: n.ExitCode, OutputBytes: n.OutputBytes, TimedOut: n.TimedOut})
		}
		g := &groups[index[o]]
		if g.Nodes = append(g.Nodes, n.Node); len(n.Output) >= len(g.Output) {
			g.Output, g.Truncated = n.Output, n.Truncated
		}
	}
	slices.SortFunc(groups, func(a, b Group) int {
		return cmp.Or(cmp.Compare(len(b.Nodes), len(a.Nodes)), strings.Compare(a.Nodes[0], b.Nodes[0]))
	})
	return groups
}

// states has the State that callers see for each phase.
var states = map[nodes.Phase]State{
	nodes.Waiting: StateSkipped, nodes.Skipped: StateSkipped, nodes.NoResponse: StateNoResponse, nodes.Down: StateNoResponse,
	nodes.Running: StateRunning,
	nodes.Exited:  StateExited, nodes.Lost: StateLost, nodes.Killed: StateKilled,
}

// nodeError returns what went wrong on a node, or nil. timeout is the command's.
func nodeError(n *nodes.Node, timeout time.Duration) error {
	text := outcome(states[n.Phase], n.ExitCode)
	if n.Phase == nodes.Exited && n.ExitCode == 0 && n.Reason == nil {
		return nil
	}
	var reasons []string
	if n.TimedOut { // Stop does not know the limit
		reasons = append(reasons, strings.TrimSuffix(fmt.Sprintf("timed out after %v", timeout), " after 0s"))
	}
	if n.Reason != nil {
		reasons = append(reasons, n.Reason.Error())
	}
	if reasons != nil {
		text += " (" + strings.Join(reasons, "; ") + ")"
	}
	return errors.New(printable(text)) // errors.Is must not find what the reason wraps
}

// outcome says how a node has ended.
func outcome(state State, code int) string {
	switch {
	case state == StateRunning:
		return stillRunning
	case state != StateExited && state != 0:
		return state.String()
	case code == -1:
		return "ended by a signal"
	}
	return fmt.Sprintf("exit status %d", code)
}

// nodeResults returns the outcomes of some nodes of a set, sorted by name.
func nodeResults(set *nodes.Set, of []*nodes.Node, timeout time.Duration) []NodeResult {
	results := make([]NodeResult, len(of))
	for i, n := range of {
		state := states[n.Phase]
		results[i] = NodeResult{
			Node: n.Name, State: state, ExitCode: n.ExitCode, TimedOut: n.TimedOut,
			Output: slices.Clip(n.Kept), OutputBytes: n.Bytes, Truncated: n.Truncated, sum: n.Sum(), Stderr: n.Stderr,
			Acked: n.AckedAt, Exited: n.EndedAt, Replayed: n.Replayed(),
		}
		if passedOver := set.ReachedMaxNodes() && (state == StateNoResponse || state == StateSkipped); !passedOver {
			results[i].Err = nodeError(n, timeout)
		}
	}
	slices.SortFunc(results, byName)
	return results
}

func byName(a, b NodeResult) int { return strings.Compare(a.Node, b.Node) }

// stillRunning begins the Err of a node whose command had not ended.
const stillRunning = "still running"

// isDown reports whether the node was down, so that it could not take the job.
func isDown(n NodeResult) bool {
	return n.State == StateNoResponse && n.Err != nil && strings.HasSuffix(n.Err.Error(), "("+catalog.ErrDown.Error()+")")
}

// summary says what became of the nodes that did not succeed: first those on which the command
// has failed.
func summary(nodes []NodeResult) (parts []string) {
	var failed, silent, running []string
	said := make(map[string]string) // the first node with each reason of silence
	down, killed, skipped := 0, 0, 0
	for _, n := range nodes {
		switch {
		case n.Err == nil:
		case isDown(n):
			down++
		case n.State == StateRunning && strings.HasPrefix(n.Err.Error(), stillRunning):
			running = append(running, n.Node+n.Err.Error()[len(stillRunning):])
		case n.State == StateKilled:
			killed++
		case n.State == StateSkipped:
			skipped++
		case n.State == StateExited:
			failed = append(failed, n.Node+": "+n.Err.Error())
		case said[n.Err.Error()] != "":
			silent = append(silent, fmt.Sprintf("%s: %v (as %s)", n.Node, n.State, said[n.Err.Error()]))
		default:
			silent = append(silent, n.Node+": "+n.Err.Error())
			said[n.Err.Error()] = n.Node
		}
	}
	failed = append(failed, silent...)
	add := func(count int, format, list string) {
		if count > 0 {
			parts = append(parts, fmt.Sprintf(format, fmt.Sprintf("%d of %d nodes", count, len(nodes)))+list)
		}
	}
	listed := list(failed, maxList)
	add(len(failed), "%s failed: ", listed)
	add(len(running), "%s may still run the command: ", list(running, maxList-len(listed)))
	add(killed, "the command was killed on %s", "")
	add(skipped, "%s skipped", "")
	if down > 0 {
		parts = append(parts, sayDown(down, len(nodes), parts != nil))
	}
	return parts
}

// sayDown says how many nodes are down. after says that the number of all nodes was named before.
func sayDown(down, all int, after bool) string {
	text, are, them := fmt.Sprint(down), "are", "them"
	if !after {
		text = fmt.Sprintf("%d of %d nodes", down, all)
	}
	if down == 1 {
		are, them = "is", "it"
	}
	text += " " + are + " down"
	if down < all {
		text += fmt.Sprintf(" (WithoutDown leaves %s out)", them)
	}
	return text
}

// names has the words for each value of a type.
type names[T ~int] map[T]string

// of returns the words for a value. If it has none, the text is like "State(9)".
func (n names[T]) of(value T, typ string) string {
	return cmp.Or(n[value], fmt.Sprintf("%s(%d)", typ, int(value)))
}

// marshal returns the words for a value as one word.
func (n names[T]) marshal(value T, typ string) ([]byte, error) {
	if _, ok := n[value]; !ok {
		return nil, fmt.Errorf("consulexec: there is no %s", n.of(value, typ))
	}
	return []byte(oneWord(n[value])), nil
}

// unmarshal is the reverse of marshal.
func (n names[T]) unmarshal(text []byte, typ string) (T, error) {
	for value, words := range n {
		if oneWord(words) == string(text) {
			return value, nil
		}
	}
	return 0, fmt.Errorf("consulexec: %q is not a valid %s", text, typ)
}

func oneWord(words string) string { return strings.ReplaceAll(words, " ", "_") }

// MarshalText returns the state as one word, such as "no_response". It fails for
// values that are not one of the constants.
func (s State) MarshalText() ([]byte, error) { return stateNames.marshal(s, "State") }

// UnmarshalText reads the words that [State.MarshalText] returns.
func (s *State) UnmarshalText(text []byte) (err error) {
	*s, err = stateNames.unmarshal(text, "State")
	return err
}

// encoded is what NodeResults and Events have in JSON in another form than in Go. It replaces
// their fields of the same names, because these are embedded one level deeper.
type encoded struct {
	ExitCode     *int   `json:"exit_code,omitempty"`
	Output       string `json:"output,omitempty"`
	OutputBase64 []byte `json:"output_base64,omitempty"` // if it is not UTF-8
	Stderr       string `json:"stderr,omitempty"`
	StderrBase64 []byte `json:"stderr_base64,omitempty"`
}

func newEncoded(output, stderr []byte) encoded {
	e := encoded{Output: string(output), Stderr: string(stderr)}
	if !utf8.Valid(output) {
		e.Output, e.OutputBase64 = "", output
	}
	if !utf8.Valid(stderr) {
		e.Stderr, e.StderrBase64 = "", stderr
	}
	return e
}

// decode returns what was encoded. The exit code is missing if there is none.
func (e encoded) decode(missing int) (code int, output, stderr []byte) {
	if code = missing; e.ExitCode != nil {
		code = *e.ExitCode
	}
	return code, append(e.OutputBase64, e.Output...), append(e.StderrBase64, e.Stderr...)
}

// encodedError is an error in JSON: its text, and which of variables errors.Is finds in it.
type encodedError struct {
	Error   string   `json:"error,omitempty"`
	ErrorIs []string `json:"error_is,omitempty"`
}

func newEncodedError(err error) (e encodedError) {
	if err == nil {
		return e
	}
	e.Error = err.Error()
	for _, name := range slices.Sorted(maps.Keys(sentinels)) {
		if errors.Is(err, sentinels[name]) {
			e.ErrorIs = append(e.ErrorIs, name)
		}
	}
	return e
}

// decodeError returns the error, or nil. Another version may have written names that this
// one does not know.
func (e encodedError) decodeError() error {
	if e.Error == "" {
		return nil
	}
	err := &runError{text: e.Error}
	for _, name := range e.ErrorIs {
		if known := sentinels[name]; known != nil {
			err.is = append(err.is, known)
		}
	}
	return err
}

// The forms in JSON. The types of their fields have no methods.
type (
	nodeFields NodeResult
	nodeBelow  struct{ nodeFields }
	nodeJSON   struct {
		nodeBelow
		encoded
		encodedError
		Sum string `json:"output_sha256,omitempty"`
	}
	resultFields Result
	resultJSON   struct {
		encodedError
		resultFields
	}
)

// MarshalJSON returns an object whose fields have the names in the tags of [NodeResult].
// Fields that are empty are left out, except for node and output_bytes, and exit_code if
// the command has exited. If output has only a part of what came, output_sha256 is a
// hash of the whole. For the formats see [Event.MarshalJSON].
func (n NodeResult) MarshalJSON() ([]byte, error) {
	object := nodeJSON{nodeBelow{nodeFields(n)}, newEncoded(n.Output, n.Stderr), newEncodedError(n.Err), n.sum}
	object.Acked, object.Exited = n.Acked.UTC(), n.Exited.UTC()
	if n.State == StateExited || n.State == 0 && n.ExitCode != -1 { // a program has made it
		object.ExitCode = &n.ExitCode
	}
	return encode(object)
}

// UnmarshalJSON reads what [NodeResult.MarshalJSON] returns. See [Result.UnmarshalJSON].
func (n *NodeResult) UnmarshalJSON(text []byte) error {
	var object nodeJSON
	if err := json.Unmarshal(text, &object); err != nil {
		return err
	}
	*n = NodeResult(object.nodeFields)
	n.ExitCode, n.Output, n.Stderr = object.decode(-1)
	n.Err, n.sum = object.decodeError(), object.Sum
	return nil
}

// MarshalJSON returns an object whose fields have the names in the tags of [Result]. The
// field error has the text of [Result.Err]. If it is missing, the run was a success. Other
// fields that are empty may be missing, too, but submitted, done and nodes are always there.
// For the formats see [Event.MarshalJSON].
func (r Result) MarshalJSON() ([]byte, error) {
	object := resultJSON{newEncodedError(r.Err()), resultFields(r)}
	object.Started, object.Ended, object.Nodes = r.Started.UTC(), r.Ended.UTC(), append([]NodeResult{}, r.Nodes...)
	return encode(object)
}

// UnmarshalJSON reads what [Result.MarshalJSON] returns. So a Result can go through a queue
// or a file. Errors keep their text, and [errors.Is] still finds the variables of this
// package, [context.Canceled] and [context.DeadlineExceeded] in them.
func (r *Result) UnmarshalJSON(text []byte) error {
	var object resultJSON
	if err := json.Unmarshal(text, &object); err != nil {
		return err
	}
	if object.Nodes == nil {
		return errors.New("consulexec: this JSON is not a Result: it has no nodes")
	}
	*r = Result(object.resultFields)
	r.ran, r.err = true, object.decodeError()
	return nil
}

// MarshalBinary is [Result.MarshalJSON] for encoders such as gob, which would drop the error.
func (r Result) MarshalBinary() ([]byte, error) { return r.MarshalJSON() }

// UnmarshalBinary reads what [Result.MarshalBinary] returns.
func (r *Result) UnmarshalBinary(data []byte) error { return r.UnmarshalJSON(data) }
