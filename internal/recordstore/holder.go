package recordstore

import (
	"encoding/json"

	"github.com/consulexec/consulexec/internal/nodes"
)

// A lockState represents the key "lock". The key continues to exist when nobody holds it, and is in
// one of three states:
//
//	session   holder.Session
//	set       set              a call holds the lock
//	empty     set              the holder's session ended, and may have left unrecorded acks
//	empty     empty            a checkpoint recorded those acks, so the lock may be taken
type lockState struct {
	session string // the session that holds the key according to Consul, or empty
	holder  holder // the key's value, which outlives the session
	index   uint64 // the key's ModifyIndex, which rises with each change of state; 0 if there is no key
}

// needsCheckpoint reports whether the last holder's session has ended, but has not been
// checkpointed yet.
func (l lockState) needsCheckpoint() bool { return l.session == "" && l.holder.Session != "" }

// awaitedBy returns the ID of the run's successor, if the successor holds the lock in order to wait
// for the run's commands. Otherwise it returns "".
func (l lockState) awaitedBy() string {
	if l.session == "" {
		return ""
	}
	return string(l.holder.Successor)
}

// A holder is the value of the key "lock". It tells a checkpoint where to look for acks, and which
// call those acks belong to.
type holder struct {
	Session string
	Call    string // the digest of the call's options

	// Process identifies the holder as "user@host[PID]", so that a waiting call can say whom it is
	// waiting for. The session's name contains the same information, but Consul hides a session
	// from a token that has no rule for the session's node.
	Process string `json:",omitempty"`

	Successor []byte `json:",omitempty"` // Call.Successor, which need not be valid UTF-8
}

// parseHolder parses the value of the key "lock". It returns the zero holder if the value names no
// session.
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
