package keys

import (
	"fmt"
	"io/fs"
	"strconv"
	"strings"
)

// A Kind says what a key holds. The kinds that an agent writes are declared in the order in which
// the agent writes them. Package reader relies on this order to sort keys.
type Kind uint8

// The kinds of keys.
const (
	Unknown Kind = iota // not a key of the protocol
	Job                 // the job itself
	Ack                 // a node has read the job and is about to run it
	Output              // a chunk of output; an empty one is a heartbeat
	Exit                // the exit status, as decimal text
)

// String returns the kind as it is spelled in keys, for use in logs.
func (k Kind) String() string {
	return [...]string{"unknown", "job", "ack", "out", "exit"}[k]
}

// A Key is a parsed key in the folder of a session.
type Key struct {
	Dispatch string // empty for the first dispatch
	Node     string // as the agent spells it; empty for a Job
	Kind     Kind
	Chunk    int // for Output, the number of the chunk, counting from 0
}

// MaxLen is the length in bytes of the longest key that [Parse] accepts. It is twice the size of
// the largest event, and so at least twice the length of any node name that an event can carry. It
// is also small enough for 64 keys to fit into the 512 KB of a transaction, even if JSON escapes
// each byte as six.
const MaxLen = 1024

// MaxNodeLen is the length in bytes of the longest node name that is sure to fit into all of the
// node's keys. The rest of MaxLen is reserved for the dispatch, the session and the chunk number.
const MaxNodeLen = MaxLen - 64

// Parse parses a key that is relative to the [Layout.Folder] of a session. If the key is not part
// of the protocol, Parse returns the zero Key, whose kind is Unknown.
func Parse(key, session string) Key {
	// Agents write only clean paths, so reject all others. Otherwise a forged key under
	// "x/../web-1" could take the place of the node web-1 in the record of an ID.
	if len(key) > MaxLen || !fs.ValidPath(key) {
		return Key{}
	}

	dispatch, key := cutDispatch(key, session)
	if key == "job" {
		return Key{Dispatch: dispatch, Kind: Job}
	}

	// Parse from the end: a node may be called "job" or "out", and its name may
	// contain slashes.
	parent, last := cutLast(key)
	switch last {
	case "ack":
		return Key{Dispatch: dispatch, Node: parent, Kind: Ack}
	case "exit":
		return Key{Dispatch: dispatch, Node: parent, Kind: Exit}
	}

	node, folder := cutLast(parent)
	chunk, isChunk := parseChunk(last)
	if folder != "out" || !isChunk {
		return Key{}
	}
	return Key{Dispatch: dispatch, Node: node, Kind: Output, Chunk: chunk}
}

// cutDispatch removes the leading "<dispatch>/<session>/" from the key of a later dispatch. No node has
// the session's ID in its name, so a key that does not begin this way belongs to the first dispatch.
func cutDispatch(key, session string) (dispatch, rest string) {
	dispatch, rest, _ = strings.Cut(key, "/")
	rest, hasSession := strings.CutPrefix(rest, session+"/")
	if dispatch == "" || !hasSession {
		return "", key
	}
	return dispatch, rest
}

// cutLast cuts key at its last slash. Both parts are empty if key has no slash, or if nothing
// precedes that slash.
func cutLast(key string) (parent, last string) {
	i := strings.LastIndexByte(key, '/')
	if i <= 0 {
		return "", ""
	}
	return key[:i], key[i+1:]
}

// parseChunk parses a chunk number as agents write it, with the format %05x. It rejects every other
// spelling of the number, because otherwise two keys could stand for the same chunk.
func parseChunk(digits string) (chunk int, ok bool) {
	const (
		minDigits = 5
		maxBits   = 28 // 1 TB of output, in chunks of 4 KiB
	)

	n, err := strconv.ParseUint(digits, 16, maxBits)
	if err != nil || len(digits) < minDigits {
		return 0, false
	}

	hasExtraZero := len(digits) > minDigits && digits[0] == '0'
	if hasExtraZero || digits != strings.ToLower(digits) {
		return 0, false
	}
	return int(n), true
}

// ParseExit parses the value of an Exit key. The code is -1 if a signal ended the
// process.
func ParseExit(value []byte) (int, error) {
	code, err := strconv.Atoi(string(value))
	if err != nil {
		return 0, fmt.Errorf("exit status %.32q is not a number", value)
	}
	return code, nil
}
