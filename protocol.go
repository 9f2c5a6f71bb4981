package consulexec

import (
	"bytes"
	"encoding/json"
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

const (
	// defaultPrefix is the folder of `consul exec`. ACL policies for remote exec
	// usually name it.
	defaultPrefix = "_rexec"

	// eventName is the user event that starts remote execution. Agents listen
	// to no other name.
	eventName = "_rexec"

	// minHeartbeat is the shortest Wait. An agent writes an empty chunk through Raft
	// after each Wait without output, so a shorter one floods the servers.
	minHeartbeat = 100 * time.Millisecond

	// maxEventPayload is the largest body that PUT /v1/event/fire takes.
	maxEventPayload = 300

	// maxEventSize is the largest event that gossip takes, filters included.
	// Consul keeps the default of Serf's UserEventSizeLimit.
	maxEventSize = 512

	// Each event carries Serf's Lamport time, the number of events before it.
	// It takes one byte in a young cluster, and five at most.
	maxLamportSize = 5

	// anySession is as long as the ID of a session or an event.
	anySession = "00000000-0000-0000-0000-000000000000"
)

// jobSpec is the document in the key "job". Each agent reads it before it
// acknowledges.
type jobSpec struct {
	runner.Job
	Wait time.Duration // nanoseconds
}

// eventPayload is the body of the event. It says where an agent finds its job.
type eventPayload struct {
	Prefix  string
	Session string
}

// newEvent returns the event for the job of a session, for all nodes that pass
// the filter.
func newEvent(prefix string, filter nodeFilter, session string) *api.UserEvent {
	return &api.UserEvent{
		Name:          eventName,
		Payload:       marshal(eventPayload{prefix, session}),
		NodeFilter:    expression(filter.node),
		ServiceFilter: expression(filter.service),
		TagFilter:     expression(filter.tag),
	}
}

// firstEventSize returns the size of the first event of a run. If the event will have
// names that only the catalog knows, this is a lower bound.
func firstEventSize(prefix string, filter nodeFilter, names []string) int {
	const most = 20 // more names than an event carries
	e := newEvent(prefix, filter, anySession)
	if names != nil {
		e.NodeFilter = nameFilter(names[:min(len(names), most)])
	}
	return min(eventSize(e), maxEventSize)
}

// eventSize returns the largest size of an event in gossip. Agents encode it as
// MessagePack within MessagePack.
func eventSize(e *api.UserEvent) int {
	field := func(key string, length int) int {
		switch {
		case length == 0:
			return 0
		case length < 32:
			return 1 + len(key) + 1 + length
		case length < 256:
			return 1 + len(key) + 2 + length
		}
		return 1 + len(key) + 3 + length
	}
	inner := len("\x84") + field("ID", len(anySession)) + field("n", len(e.Name)) + field("p", len(e.Payload)) +
		field("nf", len(e.NodeFilter)) + field("sf", len(e.ServiceFilter)) + field("tf", len(e.TagFilter)) + len("\xa1v\x01")
	outer := len("\x03\x84") + len("\xa5LTime") + maxLamportSize + len("\xa4Name\xb3consul:event:") + len(e.Name) +
		len("\xa7Payload\xda\x00\x00") + len("\xa2CC\xc2")
	return outer + inner
}

// encode returns a value as JSON, without escapes for HTML. The encoder that called
// MarshalJSON adds them if it wants them.
func encode(value any) ([]byte, error) {
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(value)
	return bytes.TrimSuffix(out.Bytes(), []byte("\n")), err
}

// marshal encodes one of the documents above, which always succeeds. What is special in
// HTML stays as it is: a shell program has hundreds of such characters.
func marshal(document any) []byte {
	text, _ := encode(document)
	return text
}

// nodeFilter decides which nodes take a job, as their agents do: each
// expression is unanchored, and nil if it was not given.
type nodeFilter struct {
	node    *regexp.Regexp // for the node's name
	service *regexp.Regexp // for the ID of a service registered with the agent
	tag     *regexp.Regexp // for a tag of a service whose ID matches
}

func (f nodeFilter) matchNode(name string) bool {
	return f.node == nil || f.node.MatchString(name)
}

// matchService reports whether one service passes the filters for services.
func (f nodeFilter) matchService(id string, tags []string) bool {
	return (f.service == nil || f.service.MatchString(id)) &&
		(f.tag == nil || slices.ContainsFunc(tags, f.tag.MatchString))
}

// expression returns re's text as the event carries it: empty for none.
func expression(re *regexp.Regexp) string {
	if re == nil {
		return ""
	}
	return re.String()
}

// nameFilter returns the node filter that matches these names and no others. To keep it
// short, regexp/syntax factors out each common beginning, and a common end is cut off
// before that.
func nameFilter(names []string) string {
	if len(names) == 1 {
		return "^" + regexp.QuoteMeta(names[0]) + "$"
	}
	end := commonEnd(names)
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = regexp.QuoteMeta(strings.TrimSuffix(name, end))
	}
	slices.Sort(quoted)
	re, err := syntax.Parse(strings.Join(quoted, "|"), syntax.Perl)
	if err != nil {
		panic(err) // each part is quoted
	}
	// A group that captures is shorter. Names have their brackets escaped.
	text := strings.ReplaceAll(re.String(), "(?:", "(")
	if re.Op == syntax.OpAlternate {
		text = "(" + text + ")"
	}
	return "^" + text + regexp.QuoteMeta(end) + "$"
}

// commonEnd returns the longest common end of all names.
func commonEnd(names []string) string {
	end := names[0]
	for _, name := range names[1:] {
		for !strings.HasSuffix(name, end) {
			_, size := utf8.DecodeRuneInString(end)
			end = end[size:]
		}
	}
	return end
}

// groupNames splits names into groups whose filters fit, as many names in each
// as possible. It sorts them first, so that similar names share a group. A name
// that does not fit alone has a group of its own.
func groupNames(names []string, fits func(filter string) bool) [][]string {
	names = slices.Sorted(slices.Values(names))
	var groups [][]string
	for len(names) > 0 {
		most := 1
		for most < len(names) && fits(nameFilter(names[:most])) {
			most = min(2*most, len(names))
		}
		n := sort.Search(most, func(i int) bool { return !fits(nameFilter(names[:i+1])) })
		n = max(n, 1)
		groups = append(groups, names[:n])
		names = names[n:]
	}
	return groups
}
