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
	// rexec is the event name that makes agents run a job.
	rexec = "_rexec"

	// maxPayload is the HTTP API's limit for an event's payload, in bytes.
	maxPayload = 300

	// maxEvent is Serf's limit for a whole encoded event, in bytes.
	maxEvent = 512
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

func eventFire(c *call) (any, error) {
	if len(c.body) > maxPayload {
		return nil, &httpError{http.StatusRequestEntityTooLarge, fmt.Sprintf(
			"Event payload too large, received %d bytes, max size: %d bytes.", len(c.body), maxPayload)}
	}
	e := &event{
		ID: newID(), Name: c.id, Payload: c.body, Version: 1,
		NodeFilter: c.params.Get("node"), ServiceFilter: c.params.Get("service"), TagFilter: c.params.Get("tag"),
	}
	matches, err := e.filter()
	switch {
	case err != nil:
		return nil, err
	case e.encodedSize() > maxEvent:
		return nil, fmt.Errorf("error broadcasting event: encoded user event exceeds configured limit of %d bytes after encoding", maxEvent)
	}
	var job payload
	if e.Name != rexec || json.Unmarshal(e.Payload, &job) != nil {
		return e, nil
	}
	for _, a := range c.reach(job, matches) {
		c.srv.start(a.execute)
	}
	return e, nil
}

// reach returns an agent for each copy of an event that reaches a node.
func (c *call) reach(job payload, matches func(*node) bool) (agents []*agent) {
	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()
	for _, n := range c.dc.nodes {
		switch {
		case !n.alive || n.external || n.execDisabled || !matches(n):
		case n.misses > 0:
			n.misses--
		default:
			for i := range 1 + n.repeats {
				agents = append(agents, &agent{
					srv: c.srv, node: n, generation: n.generation, job: job, delay: time.Duration(1+i) * n.ackDelay,
					writes: make(chan []byte), done: make(chan struct{}),
				})
			}
		}
	}
	return agents
}

// filter returns a function that reports whether a node accepts the event. Its three
// unanchored regular expressions match the node's name, the IDs of its services, and the
// tags of a matching service.
func (e *event) filter() (matches func(*node) bool, err error) {
	if e.TagFilter != "" && e.ServiceFilter == "" {
		return nil, errors.New("Cannot provide tag filter without service filter")
	}
	nodeRE, err1 := regexp.Compile(e.NodeFilter)
	serviceRE, err2 := regexp.Compile(e.ServiceFilter)
	tagRE, err3 := regexp.Compile(e.TagFilter)
	for i, err := range []error{err1, err2, err3} {
		if err != nil {
			return nil, fmt.Errorf("Invalid %s filter: %w", []string{"node", "service", "tag"}[i], err)
		}
	}
	matchesService := func(s service) bool {
		return serviceRE.MatchString(s.id) && (e.TagFilter == "" || slices.ContainsFunc(s.tags, tagRE.MatchString))
	}
	return func(n *node) bool {
		return nodeRE.MatchString(n.name) && (e.ServiceFilter == "" || slices.ContainsFunc(n.services, matchesService))
	}, nil
}

// encodedSize returns the size of a job's event in gossip, in bytes, while the cluster has had
// fewer than 128 events. An event is MessagePack within MessagePack.
func (e *event) encodedSize() int {
	field := func(key string, length int) int {
		switch {
		case length == 0:
			return 0
		case length < 32:
			return len("\xa0") + len(key) + len("\xa0") + length
		case length < 256:
			return len("\xa0") + len(key) + len("\xd9\x00") + length
		}
		return len("\xa0") + len(key) + len("\xda\x00\x00") + length
	}
	inner := len("\x84") + field("ID", len(e.ID)) + field("n", len(e.Name)) + field("p", len(e.Payload)) +
		field("nf", len(e.NodeFilter)) + field("sf", len(e.ServiceFilter)) + field("tf", len(e.TagFilter)) + len("\xa1v\x01")
	return len("\x03\x84\xa5LTime\x01\xa4Name\xb3consul:event:") + len(e.Name) + len("\xa7Payload\xda\x00\x00") + inner + len("\xa2CC\xc2")
}

// A payload is the JSON payload of a job's event.
type payload struct {
	Prefix  string
	Session string
}
