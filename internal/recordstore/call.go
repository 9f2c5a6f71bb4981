package recordstore

import (
	"crypto/rand"
	"math"
	"regexp"
	"time"
)

// A Call describes one call with an ID.
type Call struct {
	Prefix      string         // of all keys, without a trailing slash
	ID          string         // as the caller gave it
	Payload     []byte         // what all calls with the ID must agree on; nil without a command
	Options     []Option       // the safeguards, in an order that all calls share
	Service     string         // of WithService, or empty
	InstanceIDs *regexp.Regexp // the instances of Service that count, or nil for all
	Group       string         // the deploy group, or empty
	Successor   string         // the ID of the run for which the call only collects outcomes, or empty
	MaxNodes    int            // of WithMaxNodes, or 0
	MaxFailures int            // the failure limit, or 0
	HasFloor    bool           // the floor of Service is at least one node
	User        string         // who makes the call, as "user@host"
	Reason      string         // why, or empty
	RunName     string         // a UUID; it becomes Head.RunName if this is the first call
	TTL         time.Duration  // it becomes Head.TTL if this is the first call
	RetryFor    time.Duration  // how long an outage may last while the call waits
}

// onlyCollects reports whether the call works for the run's successor. It has no command, and only saves the
// outcomes of nodes that have started. Neither the safeguards nor the TTL apply to it.
func (c Call) onlyCollects() bool { return c.Successor != "" }

// saltSize is in bytes. It is the minimum of NIST SP 800-132.
const saltSize = 16

// newHead returns the head of a record whose first call this is.
func newHead(c Call) Head {
	salt := make([]byte, saltSize)
	rand.Read(salt) // it never fails
	return Head{
		Version:  version,
		ID:       c.ID,
		RawID:    rawID(c.ID),
		User:     c.User,
		Reason:   c.Reason,
		RunName:  c.RunName,
		Salt:     salt,
		Created:  time.Now(),
		TTL:      c.TTL,
		Checksum: ChecksumOf(c.Payload, salt),
	}
}

// newAcceptedCall returns what the record keeps of a call.
func newAcceptedCall(c Call) acceptedCall {
	call := acceptedCall{
		Service:     c.Service,
		Group:       c.Group,
		MaxFailures: c.MaxFailures,
		HasFloor:    c.HasFloor,
		index:       math.MaxUint64,
	}
	if c.InstanceIDs != nil {
		call.InstanceIDs = c.InstanceIDs.String()
	}

	for _, option := range c.Options {
		call.Options = append(call.Options, option.truncated())
	}
	call.Selection = digestOf(only(c.Options, selectors))
	return call
}
