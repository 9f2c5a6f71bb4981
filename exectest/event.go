package exectest

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"time"
)

const (
	// jobEventName is the name of the events that make agents run a job.
	jobEventName = "_rexec"

	// maxPayloadSize is the HTTP API's limit for an event's payload, in bytes.
	maxPayloadSize = 300

	// maxEventSize is Serf's limit for a whole encoded event, in bytes.
	maxEventSize = 512
)

// An event is a user event in the HTTP API's JSON form.
type event struct {
	ID            string
	Name          string
	Payload       []byte
	NodeFilter    string
	ServiceFilter string
	TagFilter     string
	Version       int
	LTime         int
}

// An eventPayload is the JSON payload of an event that announces a job. The job is stored in the KV
// store under <Prefix>/<Session>/job.
type eventPayload struct {
	Prefix  string
	Session string
}

// eventFire serves PUT /v1/event/fire/<name>. An event has no effect unless it announces a job.
func eventFire(c *call) (any, error) {
	if len(c.body) > maxPayloadSize {
		return nil, httpErrorf(http.StatusRequestEntityTooLarge,
			"Event payload too large, received %d bytes, max size: %d bytes.",
			len(c.body), maxPayloadSize)
	}

	e := &event{
		ID:            newID(),
		Name:          c.arg,
		Payload:       c.body,
		NodeFilter:    c.params.Get("node"),
		ServiceFilter: c.params.Get("service"),
		TagFilter:     c.params.Get("tag"),
		Version:       1,
	}
	matches, err := e.filter()
	if err != nil {
		return nil, err
	}
	if e.encodedSize() > maxEventSize {
		return nil, fmt.Errorf("error broadcasting event: "+
			"encoded user event exceeds configured limit of %d bytes after encoding", maxEventSize)
	}

	if payload, ok := e.jobPayload(); ok {
		for _, a := range c.srv.gossip(c.dc, payload, matches) {
			c.srv.start(a.execute)
		}
	}
	return e, nil
}

// jobPayload decodes the payload. ok is false if the event does not announce a job.
func (e *event) jobPayload() (payload eventPayload, ok bool) {
	if e.Name != jobEventName {
		return eventPayload{}, false
	}
	err := json.Unmarshal(e.Payload, &payload)
	return payload, err == nil
}

// gossip decides which nodes a job's event reaches. It returns an agent for each copy of the event
// that arrives at a node. The caller must start those agents.
func (s *Server) gossip(dc *datacenter, payload eventPayload, matches func(*node) bool) []*agent {
	s.mu.Lock()
	defer s.mu.Unlock()

	var agents []*agent
	for _, n := range dc.nodes {
		if !n.acceptsJobs() || !matches(n) {
			continue
		}
		if n.eventsToMiss > 0 {
			n.eventsToMiss--
			continue
		}

		for i := range 1 + n.extraCopies {
			agents = append(agents, &agent{
				srv:        s,
				node:       n,
				generation: n.generation,
				payload:    payload,
				delay:      time.Duration(1+i) * n.ackDelay,
				output:     make(chan []byte),
				done:       make(chan struct{}),
			})
		}
	}
	return agents
}

// filter returns a function that reports whether the event is meant for a node. The event's three
// filters are unanchored regular expressions. NodeFilter is matched against the node's name,
// ServiceFilter against the IDs of the node's services, and TagFilter against the tags of a service
// that matched.
func (e *event) filter() (matches func(*node) bool, err error) {
	if e.TagFilter != "" && e.ServiceFilter == "" {
		return nil, errors.New("Cannot provide tag filter without service filter")
	}
	nodeRegexp, err := regexp.Compile(e.NodeFilter)
	if err != nil {
		return nil, fmt.Errorf("Invalid node filter: %w", err)
	}
	serviceRegexp, err := regexp.Compile(e.ServiceFilter)
	if err != nil {
		return nil, fmt.Errorf("Invalid service filter: %w", err)
	}
	tagRegexp, err := regexp.Compile(e.TagFilter)
	if err != nil {
		return nil, fmt.Errorf("Invalid tag filter: %w", err)
	}

	matchesService := func(s service) bool {
		if !serviceRegexp.MatchString(s.id) {
			return false
		}
		return e.TagFilter == "" || slices.ContainsFunc(s.tags, tagRegexp.MatchString)
	}
	matches = func(n *node) bool {
		if !nodeRegexp.MatchString(n.name) {
			return false
		}
		return e.ServiceFilter == "" || slices.ContainsFunc(n.services, matchesService)
	}
	return matches, nil
}

// encodedSize returns the size of the event as a gossip message, in bytes. The size is exact as
// long as Serf's Lamport time fits in one byte, that is, for a cluster that has seen fewer than 128
// events.
//
// Consul encodes the event as MessagePack, and Serf wraps the result in a MessagePack message of
// its own. The string literals below are the constant bytes of both encodings.
func (e *event) encodedSize() int {
	consulEvent := len("\x84") +
		encodedFieldSize("ID", len(e.ID)) +
		encodedFieldSize("n", len(e.Name)) +
		encodedFieldSize("p", len(e.Payload)) +
		encodedFieldSize("nf", len(e.NodeFilter)) +
		encodedFieldSize("sf", len(e.ServiceFilter)) +
		encodedFieldSize("tf", len(e.TagFilter)) +
		len("\xa1v\x01")

	return len("\x03\x84\xa5LTime\x01") +
		len("\xa4Name\xb3consul:event:") + len(e.Name) +
		len("\xa7Payload\xda\x00\x00") + consulEvent +
		len("\xa2CC\xc2")
}

// encodedFieldSize returns the size in MessagePack of a field with a short key and a string value
// of the given length. The size is 0 for an empty value, because Consul omits such fields.
func encodedFieldSize(key string, length int) int {
	if length == 0 {
		return 0
	}

	var valueHeader int
	switch {
	case length < 32:
		valueHeader = 1 // fixstr
	case length < 256:
		valueHeader = 2 // str 8
	default:
		valueHeader = 3 // str 16
	}

	const keyHeader = 1 // fixstr
	return keyHeader + len(key) + valueHeader + length
}
