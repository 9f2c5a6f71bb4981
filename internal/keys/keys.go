// Package keys builds and parses the keys of a run in Consul's KV store. It is the only package
// that knows their layout, which Consul's agents dictate (see agent/remote_exec.go in Consul, and
// docs/internals/protocol.md).
//
// An event names a prefix and a session. An agent that receives it uses these keys:
//
//	<prefix>/<session>/job                 the job, which the agent reads
//	<prefix>/<session>/<node>/ack          written before the command starts
//	<prefix>/<session>/<node>/out/<chunk>  output; an empty chunk is a heartbeat
//	<prefix>/<session>/<node>/exit         the exit status
//
// A run may send several jobs under one session. Each job is called a dispatch. The first dispatch
// uses the keys above. The events of a later dispatch carry <prefix>/<session>/<dispatch> as their
// prefix, so that all keys of a session stay in one folder. For example, the second job is at
// <prefix>/<session>/2/<session>/job.
//
// Start with [Layout], which builds keys, and [Parse], which takes them apart.
package keys

import (
	"path"
	"strconv"
	"strings"
)

// A Layout builds the keys of one session.
type Layout struct {
	Prefix  string // the run's prefix, without a trailing slash
	Session string // the ID of the session
}

// Folder returns the folder that holds all keys of the session, with a trailing
// slash.
func (l Layout) Folder() string {
	return l.Prefix + "/" + l.Session + "/"
}

// EventPrefix returns the prefix that the events of a dispatch carry. Agents append
// the session to it.
func (l Layout) EventPrefix(dispatch string) string {
	if dispatch == "" {
		return l.Prefix
	}
	return l.Folder() + dispatch
}

// Job returns the key from which agents read the job of a dispatch.
func (l Layout) Job(dispatch string) string {
	return l.dispatchFolder(dispatch) + "job"
}

// Ack returns the key with which a node acknowledges the job of a dispatch. The node's [NodeName]
// must not be empty.
func (l Layout) Ack(dispatch, node string) string {
	return l.dispatchFolder(dispatch) + NodeName(node) + "/ack"
}

// Probe returns a key in the session's folder that no dispatch uses. Deleting this key is a write
// that changes nothing.
func (l Layout) Probe() string {
	return l.Job("0") // dispatches are numbered from 1
}

func (l Layout) dispatchFolder(dispatch string) string {
	return l.EventPrefix(dispatch) + "/" + l.Session + "/"
}

// LongestDispatch is a name that is at least as long as the names of a session's first 34,695
// dispatches. It stands in for those names when the size of an event is checked in advance.
const LongestDispatch = "999"

// DispatchName returns the name of the nth dispatch of a session, counting from 1.
// The name of the first one is empty.
//
// Names are short because each event carries one. They are decimal up to "999", and then continue
// in base 36 from "a00".
func DispatchName(n int) string {
	const (
		maxDecimal  = 999
		firstBase36 = 10 * 36 * 36 // "a00", which no decimal name can equal
	)

	if n == 1 {
		return ""
	}
	if n <= maxDecimal {
		return strconv.Itoa(n)
	}
	return strconv.FormatInt(int64(firstBase36+n-maxDecimal-1), 36)
}

// NodeName returns a node's name as its agent spells it in keys. Agents build keys with path.Join,
// so "a//b" becomes "a/b". The result is empty for a name such as "..", whose keys would be outside
// the folder of the dispatch.
func NodeName(node string) string {
	const folder = "folder"

	name, isInside := strings.CutPrefix(path.Join(folder, node), folder+"/")
	if !isInside {
		return ""
	}
	return name
}
