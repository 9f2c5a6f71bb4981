package recordstore

import (
	"encoding/json"
	"regexp"
	"time"
)

// version is the version of the record's format. A program refuses a record of any other version,
// so change it only if an older release would act unsafely on the new format. See
// docs/internals/maintaining.md for the rules.
const version = 6

// The keys of a record.
const (
	// headKey and the field Head.Version must keep their names in all versions. A program that did
	// not find them might conclude that the ID is unused, and run the command again.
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

	// servicesFolder is within targetsFolder, so that every release deletes both together.
	servicesFolder = targetsFolder + "services/"
)

// maxTextLength is the maximum length in bytes of a short string in the record, such as an ID or a
// reason. A forged string may be longer.
const maxTextLength = 500

// The maximum sizes of values, in bytes. No call writes a larger value, so readers treat a larger
// value as damaged.
const (
	maxValueSize = 32 << 10

	// maxListSize applies to the keys under targets/ and calls/. Once encoded in base64, a larger
	// value would exceed the 512 KB that Consul accepts in a transaction by default.
	maxListSize = 384 << 10
)

// uuidPattern matches the IDs of sessions and the names of runs.
var uuidPattern = regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)

// digestPattern matches what digestOf returns.
var digestPattern = regexp.MustCompile(`^[0-9a-f]{16}$`)

// isPlausible reports whether t could have come from a real clock. Such a time can be encoded as
// JSON in any time zone, even after a duration is added to it.
func isPlausible(t time.Time) bool {
	// Package json decodes a zone offset such as +24:00, but refuses to encode it.
	if _, err := t.MarshalJSON(); err != nil {
		return false
	}
	return t.Year() >= 1970 && t.Year() < 9000
}

// marshal encodes v as JSON, for use as the value of a key.
func marshal(v any) []byte {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err) // encoding this package's types cannot fail
	}
	return text
}
