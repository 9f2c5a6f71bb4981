package recordstore

import (
	"encoding/json"
	"regexp"
	"time"
)

// version is the version of the record's format. A program refuses a record of any other one, so it
// changes only if an older release would act unsafely. docs/internals/maintaining.md has the rules.
const version = 6

// The keys of a record.
const (
	// headKey and its field Version must keep their names in all versions. A program that did not
	// find them would take the ID for unused, and run the command again.
	headKey = "head"

	lockKey     = "lock"
	stopKey     = "stop"
	summaryKey  = "summary"
	newKey      = "new"
	takeoverKey = "takeover"

	nodesFolder   = "nodes/"
	targetsFolder = "targets/"
	callsFolder   = "calls/"
	gatesFolder   = "gates/"
)

// maxTextLength limits each text that a caller has written into the record, in bytes. No valid one
// is longer, but a forged one may be.
const maxTextLength = 500

// No call writes larger values than these, in bytes. Readers take a larger one for damaged.
const (
	maxValueSize = 32 << 10

	// maxListSize is for targets/ and calls/. In base64, more does not fit into the 512 KB that Consul
	// accepts in a transaction by default.
	maxListSize = 384 << 10
)

// uuidPattern matches the IDs of sessions and the names of runs.
var uuidPattern = regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)

// digestPattern matches what digestOf returns.
var digestPattern = regexp.MustCompile(`^[0-9a-f]{16}$`)

// isPlausible reports whether a clock could have shown a time. Such a time can be encoded as JSON in
// any time zone, even with a duration added.
func isPlausible(t time.Time) bool {
	// JSON decodes a zone such as +24:00, but does not encode it.
	if _, err := t.MarshalJSON(); err != nil {
		return false
	}
	return t.Year() >= 1970 && t.Year() < 9000
}

// marshal returns the value of a key as JSON.
func marshal(v any) []byte {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err) // the types of this package can't fail
	}
	return text
}
