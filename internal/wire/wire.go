// Package wire defines what a run sends to the agents: the job, the user event that announces the
// job, and the event's filters. It does no I/O. docs/internals/protocol.md describes the protocol,
// and package keys builds the keys.
package wire

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"regexp/syntax"
	"slices"
	"sort"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/keys"
	"github.com/consulexec/consulexec/internal/runner"
)

const (
	// DefaultPrefix is the folder that `consul exec` uses. ACL policies for remote exec
	// usually name it.
	DefaultPrefix = "_rexec"

	// EventName is the name of the user event that starts remote execution. Agents
	// react to no other name.
	EventName = "_rexec"

	// MinHeartbeat is the shortest allowed Job.Wait. After each such interval without output, an
	// agent writes an empty chunk through Raft, so a shorter interval would flood the servers.
	MinHeartbeat = 100 * time.Millisecond

	// maxEventPayload is the largest body, in bytes, that PUT /v1/event/fire accepts.
	maxEventPayload = 300

	// MaxEventSize is the size in bytes of the largest event that gossip carries, including the event's
	// filters. It is the default of Serf's UserEventSizeLimit, which Consul does not change.
	MaxEventSize = 512

	// maxLamportSize is the largest size, in bytes, of the Lamport time that Serf adds to each
	// event. The Lamport time counts the cluster's events, so it takes one byte in a new cluster
	// and grows from there.
	maxLamportSize = 5

	// anySession stands in for the ID of a session or an event where only its length
	// matters.
	anySession = "00000000-0000-0000-0000-000000000000"
)

// A Job is the JSON document in the key "job". An agent reads the job before it writes its ack.
type Job struct {
	runner.Job               // embedded, because agents expect its fields at the top level
	Wait       time.Duration // the heartbeat interval, encoded in nanoseconds
}

// An eventPayload is the JSON body of the user event. It tells an agent where to find
// the job.
type eventPayload struct {
	Prefix  string
	Session string
}

// Marshal encodes a document, such as a Job, as JSON. It does not escape the characters that are
// special in HTML, because a shell program contains hundreds of them. The checksum in the record of
// an ID depends on the bytes that Marshal returns, so the encoding must not change.
func Marshal(document any) []byte {
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(document) // strings, bytes and numbers always encode
	return bytes.TrimSuffix(out.Bytes(), []byte("\n"))
}

// NewEvent returns the event that announces the job of a session to all nodes that pass
// the filter.
func NewEvent(prefix string, filter Filter, session string) *api.UserEvent {
	return &api.UserEvent{
		Name:          EventName,
		Payload:       Marshal(eventPayload{Prefix: prefix, Session: session}),
		NodeFilter:    regexpText(filter.Node),
		ServiceFilter: regexpText(filter.Service),
		TagFilter:     regexpText(filter.Tag),
	}
}

// FirstEventSize estimates the size in bytes of the first event of a run. names lists the nodes
// passed to WithNodes, or is nil. If the event will name nodes that still have to be looked up in
// the catalog, the estimate is a lower bound.
func FirstEventSize(prefix string, filter Filter, names []string) int {
	const maxNames = 20 // enough to fill an event, and cheap to turn into a filter

	event := NewEvent(prefix, filter, anySession)
	if names != nil {
		event.NodeFilter = NameFilter(names[:min(len(names), maxNames)])
	}
	return min(EventSize(event), MaxEventSize)
}

// EventSize returns the largest size in bytes that e can have in gossip. The agent encodes the
// event as MessagePack, and Serf wraps the result in a message of its own, also in MessagePack. The
// string literals in the code are the bytes that never vary.
func EventSize(e *api.UserEvent) int {
	agentEvent := len("\x84") + // the header of a map
		msgpackFieldSize("ID", len(anySession)) +
		msgpackFieldSize("n", len(e.Name)) +
		msgpackFieldSize("p", len(e.Payload)) +
		msgpackFieldSize("nf", len(e.NodeFilter)) +
		msgpackFieldSize("sf", len(e.ServiceFilter)) +
		msgpackFieldSize("tf", len(e.TagFilter)) +
		len("\xa1v\x01") // version 1

	serfMessage := len("\x03\x84") + // the type of the message, and the header of a map
		len("\xa5LTime") + maxLamportSize +
		len("\xa4Name\xb3consul:event:") + len(e.Name) +
		len("\xa7Payload\xda\x00\x00") + agentEvent +
		len("\xa2CC\xc2") // coalescing is off

	return serfMessage
}

// BroadcastExcess returns the number of bytes by which a run's first event exceeds MaxEventSize, if
// that event goes to all nodes that pass the filter. The event fits if the result is zero or negative.
func BroadcastExcess(prefix string, filter Filter) int {
	return EventSize(NewEvent(prefix, filter, anySession)) - MaxEventSize
}

// NameExcess is like [BroadcastExcess], but for the largest event that a run may address to the
// named node alone.
func NameExcess(prefix string, filter Filter, name string) int {
	event := NewEvent(longestEventPrefix(prefix), filter, anySession)
	event.NodeFilter = NameFilter([]string{name})
	return EventSize(event) - MaxEventSize
}

// CheckPrefixSize returns an error if prefix is so long that the payload of some event of a run
// could exceed Consul's limit.
func CheckPrefixSize(prefix string) error {
	payload := Marshal(eventPayload{Prefix: longestEventPrefix(prefix), Session: anySession})
	if excess := len(payload) - maxEventPayload; excess > 0 {
		return fmt.Errorf("is %d bytes too long: the event that carries it may have %d",
			excess, maxEventPayload)
	}
	return nil
}

// longestEventPrefix returns a stand-in for the longest prefix that an event of a run
// may carry. The prefix of a later dispatch includes the session and the dispatch.
func longestEventPrefix(prefix string) string {
	layout := keys.Layout{Prefix: prefix, Session: anySession}
	return layout.EventPrefix(keys.LongestDispatch)
}

// msgpackFieldSize returns the size of a MessagePack map entry that has a short key, and whose value is
// a string of the given length. The size is 0 for an empty string, because agents omit empty fields.
func msgpackFieldSize(key string, length int) int {
	keySize := 1 + len(key)

	switch {
	case length == 0:
		return 0
	case length < 32:
		return keySize + 1 + length // fixstr
	case length < 256:
		return keySize + 2 + length // str 8
	default:
		return keySize + 3 + length // str 16
	}
}

// A Filter holds the three filters of a user event, and evaluates them as agents do. Each
// expression is unanchored. A nil expression matches everything.
type Filter struct {
	Node    *regexp.Regexp // for the node's name
	Service *regexp.Regexp // for the ID of a service that is registered with the agent
	Tag     *regexp.Regexp // for a tag of a service whose ID matches
}

// MatchNode reports whether a node's name passes the filter.
func (f Filter) MatchNode(name string) bool {
	return f.Node == nil || f.Node.MatchString(name)
}

// regexpText returns re as an event carries it, which is "" for nil.
func regexpText(re *regexp.Regexp) string {
	if re == nil {
		return ""
	}
	return re.String()
}

// NameFilter returns a short regular expression that matches these names and no others,
// such as `^web-[1-3]\.example\.com$`. There must be at least one name, and all must be
// valid UTF-8.
func NameFilter(names []string) string {
	if len(names) == 1 {
		return "^" + regexp.QuoteMeta(names[0]) + "$"
	}

	// The parser in regexp/syntax factors out the common prefixes of adjacent alternatives, so sort
	// the alternatives. The parser does not factor out a common suffix, so remove the suffix first,
	// and append it to the result.
	suffix := commonSuffix(names)
	alternatives := make([]string, len(names))
	for i, name := range names {
		alternatives[i] = regexp.QuoteMeta(strings.TrimSuffix(name, suffix))
	}
	slices.Sort(alternatives)

	re, err := syntax.Parse(strings.Join(alternatives, "|"), syntax.Perl)
	if err != nil {
		panic(err) // unreachable: every alternative is quoted
	}

	// A capturing group is two bytes shorter than a non-capturing one. The replacement cannot alter
	// a name, because "(" and "?" are escaped in names.
	text := strings.ReplaceAll(re.String(), "(?:", "(")
	if re.Op == syntax.OpAlternate {
		text = "(" + text + ")"
	}
	return "^" + text + regexp.QuoteMeta(suffix) + "$"
}

// commonSuffix returns the longest suffix of whole characters that all names share.
func commonSuffix(names []string) string {
	suffix := names[0]
	for _, name := range names[1:] {
		for !strings.HasSuffix(name, suffix) {
			_, size := utf8.DecodeRuneInString(suffix)
			suffix = suffix[size:]
		}
	}
	return suffix
}

// GroupNames splits names into groups, each as large as possible, such that fits returns true for the
// [NameFilter] of each group. A name that does not fit even by itself is put in a group of its own.
func GroupNames(names []string, fits func(filter string) bool) [][]string {
	// Similar names make a shorter filter, so keep them together.
	rest := slices.Sorted(slices.Values(names))

	var groups [][]string
	for len(rest) > 0 {
		n := max(countFitting(rest, fits), 1)
		groups = append(groups, rest[:n])
		rest = rest[n:]
	}
	return groups
}

// countFitting returns how many of the leading names fit into one filter.
func countFitting(names []string, fits func(filter string) bool) int {
	firstFit := func(n int) bool { return fits(NameFilter(names[:n])) }

	// Find an upper bound by doubling. A binary search over all names would build filters for
	// thousands of names, and would do so again for each group.
	bound := 1
	for bound < len(names) && firstFit(bound) {
		bound = min(2*bound, len(names))
	}
	return sort.Search(bound, func(i int) bool { return !firstFit(i + 1) })
}
