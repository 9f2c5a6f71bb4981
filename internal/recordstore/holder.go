package recordstore

import (
	"encoding/json"

	"github.com/consulexec/consulexec/internal/nodes"
)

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
