package consulexec

import (
	"regexp"
	"regexp/syntax"
	"slices"
	"sort"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/runner"
)

// This file has what a run sends to the agents: the job, the user event that announces
// it, and the event's filters. docs/protocol.md describes the protocol, and package keys
// spells the keys.

const (
	// defaultPrefix is the folder that `consul exec` uses. ACL policies for remote exec
	// usually name it.
	defaultPrefix = "_rexec"

	// eventName is the name of the user event that starts remote execution. Agents
	// react to no other name.
	eventName = "_rexec"

	// minHeartbeat is the shortest jobSpec.Wait. An agent writes an empty chunk through
	// Raft after each interval without output, so a shorter one floods the servers.
	minHeartbeat = 100 * time.Millisecond

	// maxEventPayload is the largest body, in bytes, that PUT /v1/event/fire accepts.
	maxEventPayload = 300

	// maxEventSize is the largest event, in bytes and with its filters, that gossip
	// carries. Consul keeps the default of Serf's UserEventSizeLimit.
	maxEventSize = 512

	// maxLamportSize is the largest size, in bytes, of the Lamport time that Serf adds
	// to each event. It counts the events so far, and takes one byte in a new cluster.
	maxLamportSize = 5

	// anySession stands in for the ID of a session or an event where only its length
	// matters.
	anySession = "00000000-0000-0000-0000-000000000000"
)

// A jobSpec is the JSON document in the key "job". An agent reads it before it
// acknowledges.
type jobSpec struct {
	runner.Job               // embedded, because agents expect its fields at the top level
	Wait       time.Duration // the heartbeat interval, encoded in nanoseconds
}

// An eventPayload is the JSON body of the user event. It tells an agent where to find
// the job.
type eventPayload struct {
	Prefix  string
	Session string
}

// marshal encodes a jobSpec or an eventPayload. It does not escape the characters that
// are special in HTML, of which a shell program has hundreds.
func marshal(document any) []byte {
	text, _ := encodeJSON(document) // strings, bytes and numbers always encode
	return text
}

// newEvent returns the event that announces the job of a session to all nodes that pass
// the filter.
func newEvent(prefix string, filter nodeFilter, session string) *api.UserEvent {
	return &api.UserEvent{
		Name:          eventName,
		Payload:       marshal(eventPayload{Prefix: prefix, Session: session}),
		NodeFilter:    regexpText(filter.node),
		ServiceFilter: regexpText(filter.service),
		TagFilter:     regexpText(filter.tag),
	}
}

// firstEventSize estimates the size in bytes of the first event of a run. names are
// those of WithNodes, or nil. If the event will carry names that only the catalog knows,
// the estimate is a lower bound.
func firstEventSize(prefix string, filter nodeFilter, names []string) int {
	const maxNames = 20 // enough to fill an event, and cheap to turn into a filter

	event := newEvent(prefix, filter, anySession)
	if names != nil {
		event.NodeFilter = nameFilter(names[:min(len(names), maxNames)])
	}
	return min(eventSize(event), maxEventSize)
}

// eventSize returns the largest size in bytes that an event can have in gossip. The
// agent encodes the event as MessagePack, and Serf wraps that in a message of its own,
// also in MessagePack. The string literals are the bytes that never vary.
func eventSize(e *api.UserEvent) int {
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

// msgpackFieldSize returns the size of a MessagePack map entry with a short key, and a
// string of this length as its value. Agents omit empty fields.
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

// A nodeFilter has the three filters of a user event, and evaluates them as agents do.
// Each expression is unanchored. A nil one matches everything.
type nodeFilter struct {
	node    *regexp.Regexp // for the node's name
	service *regexp.Regexp // for the ID of a service that is registered with the agent
	tag     *regexp.Regexp // for a tag of a service whose ID matches
}

// matchNode reports whether a node's name passes the filter.
func (f nodeFilter) matchNode(name string) bool {
	return f.node == nil || f.node.MatchString(name)
}

// matchService reports whether a service passes the filters for its ID and its tags.
func (f nodeFilter) matchService(id string, tags []string) bool {
	idMatches := f.service == nil || f.service.MatchString(id)
	if !idMatches {
		return false
	}
	return f.tag == nil || slices.ContainsFunc(tags, f.tag.MatchString)
}

// regexpText returns re as an event carries it, which is "" for nil.
func regexpText(re *regexp.Regexp) string {
	if re == nil {
		return ""
	}
	return re.String()
}

// nameFilter returns a short regular expression that matches these names and no others,
// such as `^web-[1-3]\.example\.com$`. There must be at least one name, and all must be
// valid UTF-8.
func nameFilter(names []string) string {
	if len(names) == 1 {
		return "^" + regexp.QuoteMeta(names[0]) + "$"
	}

	// The parser factors out the common prefixes of adjacent alternatives, so sort
	// them. It does not factor out a common suffix, so remove that first.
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

	// A capturing group is two bytes shorter. This cannot change a name, in which "("
	// and "?" are escaped.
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

// groupNames splits names into groups, each as large as possible, for whose nameFilter
// fits returns true. A name that does not fit even alone gets a group of its own.
func groupNames(names []string, fits func(filter string) bool) [][]string {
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

// countFitting returns how many names, from the first on, fit into one filter.
func countFitting(names []string, fits func(filter string) bool) int {
	firstFit := func(n int) bool { return fits(nameFilter(names[:n])) }

	// Find an upper bound by doubling. A binary search over all names would build
	// filters for thousands of them, again for each group.
	bound := 1
	for bound < len(names) && firstFit(bound) {
		bound = min(2*bound, len(names))
	}
	return sort.Search(bound, func(i int) bool { return !firstFit(i + 1) })
}
