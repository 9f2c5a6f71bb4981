package recordstore

import (
	"crypto/rand"
	"math"
	"regexp"
	"time"
)

// A Call describes one call with an ID.
type Call struct {
	Prefix      string         // the prefix of all keys, without a trailing slash
	ID          string         // the ID, exactly as the caller passed it
	Payload     []byte         // what all calls with the ID must agree on; nil if there is no command
	Options     []Option       // the safeguards, in an order that is the same for all calls
	Service     string         // the argument of WithService, or empty
	InstanceIDs *regexp.Regexp // matches the instances of Service that count; nil means all
	Group       string         // the deploy group, or empty
	Successor   string         // the ID of the run's successor if this call acts on its behalf, or empty
	OnlyResumes bool           // whether the call is refused if it would be the first
	MaxNodes    int            // the argument of WithMaxNodes, or 0
	MaxFailures int            // the failure limit, or 0
	HasFloor    bool           // whether the floor for Service is at least one node
	User        string         // who makes the call, as "user@host"
	Reason      string         // why the call is made, or empty
	RunName     string         // a UUID, which becomes Head.RunName if this is the first call
	TTL         time.Duration  // becomes Head.TTL if this is the first call
	RetryFor    time.Duration  // how long an outage may last while the call waits

	WatchesServices bool // whether the call would wait for all services; see [View.WatchesServices]
}

// onlyCollects reports whether the call acts on behalf of the run's successor. Such a call has no
// command. It saves the outcomes of nodes that have already started, and may kill their commands.
// Neither the safeguards nor the TTL apply to it.
func (c Call) onlyCollects() bool { return c.Successor != "" }

// saltSize is the size of Head.Salt in bytes. It is the minimum that NIST SP 800-132 allows.
const saltSize = 16

// newHead returns the head for a record whose first call is c.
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

// newAcceptedCall returns what the record stores about c.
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
