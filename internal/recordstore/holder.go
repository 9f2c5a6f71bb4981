package recordstore

import (
	"encoding/json"

	"github.com/consulexec/consulexec/internal/nodes"
)

// A lockState is the key "lock". That stays when it is not held, and is in one of three states:
//
//	session   holder.Session
//	set       set              a call holds the lock
//	empty     set              that session has ended, and may have left acks that the record lacks
//	empty     empty            a checkpoint has recorded those, and the lock may be taken
type lockState struct {
	session string // that holds the key according to Consul, or empty
	holder  holder // the key's value, which outlives the session
	index   uint64 // the version of the lock, which each of those changes raises; 0 without the key
}

// needsCheckpoint reports whether the last holder's session has ended, and is not checkpointed yet.
func (l lockState) needsCheckpoint() bool { return l.session == "" && l.holder.Session != "" }

// awaitedBy returns the ID of the successor that holds the lock to wait for the run's commands, or "".
func (l lockState) awaitedBy() string {
	if l.session == "" {
		return ""
	}
	return string(l.holder.Successor)
}

// A holder is the value of the key "lock". It tells a checkpoint where to look for acks, and which
// call they belong to.
type holder struct {
	Session string
	Call    string // the digest of its options

	// Process is "user@host[PID]", for calls that wait. The name of the session has that too, but
	// Consul hides it from a token without a rule for its node.
	Process string `json:",omitempty"`

	Successor []byte `json:",omitempty"` // as in Call; it need not be UTF-8
}

// parseHolder parses the value of the key "lock". It returns the zero value if that names no session.
func parseHolder(value []byte) holder {
	var h holder
	if err := json.Unmarshal(value, &h); err != nil || !uuidPattern.MatchString(h.Session) {
		return holder{}
	}
	if !digestPattern.MatchString(h.Call) {
		h.Call = ""
	}
	h.Process = nodes.Truncate(h.Process, maxTextLength)
	h.Successor = h.Successor[:min(len(h.Successor), maxTextLength)]
	return h
}
