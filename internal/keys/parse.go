package reader

import (
	"fmt"
	"strconv"
	"strings"
)

// A Kind says what a key under a job means.
type Kind uint8

const (
	Unknown Kind = iota
	Job          // the job itself
	Ack          // a node has read the job and is about to run it
	Output       // a chunk of output; an empty one is a heartbeat
	Exit         // the exit status, as decimal text
)

// String returns the last part of such a key, for the log.
func (k Kind) String() string {
	return [...]string{"unknown", "job", "ack", "out", "exit"}[k]
}

// A Key is a key under a run's folder.
type Key struct {
	// Dispatch is empty for the first dispatch, whose keys stand in the run's
	// folder itself. The keys of a later one stand in
	// <prefix>/<session>/<dispatch>/<session>/, as agents join a job's prefix and
	// its session.
	Dispatch string

	Node  string
	Kind  Kind
	Chunk int // the number of a chunk of Output, from 0
}

// ParseKey parses a key relative to <prefix>/<session>/. In a later dispatch, the key
// has the session once more. No node has such a name.
func ParseKey(key, session string) Key {
	var dispatch string
	if first, rest, _ := strings.Cut(key, "/"); first != "" && strings.HasPrefix(rest, session+"/") {
		dispatch, key = first, rest[len(session)+1:]
	}
	// A node may be called "job" or "out", and its name may even have a slash.
	rest, last := cutLast(key)
	switch node, dir := cutLast(rest); {
	case key == "job":
		return Key{Dispatch: dispatch, Kind: Job}
	case last == "ack":
		return Key{Dispatch: dispatch, Node: rest, Kind: Ack}
	case last == "exit":
		return Key{Dispatch: dispatch, Node: rest, Kind: Exit}
	case dir == "out":
		if chunk, ok := parseChunk(last); ok {
			return Key{dispatch, node, Output, chunk}
		}
	}
	return Key{}
}

// cutLast cuts key at its last slash. It returns nothing if nothing is before that.
func cutLast(key string) (before, last string) {
	i := strings.LastIndexByte(key, '/')
	if i <= 0 {
		return "", ""
	}
	return key[:i], key[i+1:]
}

// parseChunk parses a chunk's number as the format %05x writes it: lower-case hex, at
// least five digits. It refuses any other spelling of a number. Otherwise a chunk could
// count twice.
func parseChunk(digits string) (int, bool) {
	n, err := strconv.ParseUint(digits, 16, 28)
	padded := len(digits) == 5 || len(digits) > 5 && digits[0] != '0'
	return int(n), err == nil && padded && strings.ToLower(digits) == digits
}

// ParseExit parses the value of an Exit key: decimal text, -1 if a signal ended
// the process.
func ParseExit(value []byte) (int, error) {
	code, err := strconv.Atoi(string(value))
	if err != nil {
		return 0, fmt.Errorf("exit status %.32q is not a number", value)
	}
	return code, nil
}
