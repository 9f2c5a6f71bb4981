package exectest

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"
)

const (
	// minTTL and maxTTL are Consul's limits for a session's TTL.
	minTTL = 10 * time.Second
	maxTTL = 24 * time.Hour

	// maxLockDelay is Consul's limit for a session's lock delay. Consul accepts a longer delay, but
	// applies only this much.
	maxLockDelay = 60 * time.Second
)

// A session is a session in the HTTP API's JSON form.
type session struct {
	ID          string
	Name        string
	Node        string
	LockDelay   time.Duration
	Behavior    string
	TTL         string
	NodeChecks  []string
	CreateIndex uint64
	ModifyIndex uint64

	lifetime time.Duration // how long the session lives without a renewal; 0 means forever
	timer    *time.Timer   // destroys the session when it expires; nil if lifetime is 0
}

// stopTimer keeps the session from expiring. The caller holds Server.mu.
func (s *session) stopTimer() {
	if s.timer != nil {
		s.timer.Stop()
	}
}

// sessionCreate serves PUT /v1/session/create.
func sessionCreate(c *call) (any, error) {
	sess, err := parseSession(c.body, c.srv.self.name)
	if err != nil {
		return nil, err
	}

	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()

	if err := c.dc.validateSession(sess); err != nil {
		return nil, err
	}

	c.dc.sessionIndex = c.dc.nextIndex()
	sess.ID = newID()
	sess.CreateIndex = c.dc.sessionIndex
	sess.ModifyIndex = c.dc.sessionIndex

	if sess.lifetime > 0 && !c.srv.closed {
		sess.timer = time.AfterFunc(sess.lifetime, func() {
			c.srv.mu.Lock()
			defer c.srv.mu.Unlock()
			c.dc.destroySession(sess.ID)
		})
	}

	c.dc.sessions[sess.ID] = sess
	c.dc.changed.notify()
	return map[string]string{"ID": sess.ID}, nil
}

// parseSession returns the session that a request's body describes, without an ID or indexes. By
// default, the session is bound to defaultNode and to that node's serfHealth check.
func parseSession(body []byte, defaultNode string) (*session, error) {
	request := struct {
		Name, Node, Behavior, TTL, LockDelay string
		Checks, NodeChecks                   []string
	}{
		Node:       defaultNode,
		Behavior:   "release",
		LockDelay:  "15s",
		Checks:     []string{serfHealth},
		NodeChecks: []string{serfHealth},
	}
	if len(body) > 0 {
		if err := json.Unmarshal(body, &request); err != nil {
			return nil, httpErrorf(http.StatusBadRequest, "Request decode failed: %v", err)
		}
	}

	lockDelay, err := time.ParseDuration(request.LockDelay)
	if err != nil {
		return nil, httpErrorf(http.StatusBadRequest, "Request decode failed: %v", err)
	}
	ttl, err := parseTTL(request.TTL)
	if err != nil {
		return nil, err
	}
	if request.Behavior != "release" && request.Behavior != "delete" {
		return nil, fmt.Errorf("Invalid Behavior setting '%s'", request.Behavior)
	}

	// If either Checks or NodeChecks is empty, the session has no checks at all.
	checks := []string{}
	if len(request.Checks) > 0 && len(request.NodeChecks) > 0 {
		checks = slices.Compact(slices.Concat(request.Checks, request.NodeChecks))
	}

	return &session{
		Name:       request.Name,
		Node:       request.Node,
		LockDelay:  lockDelay,
		Behavior:   request.Behavior,
		TTL:        request.TTL,
		NodeChecks: checks,
		lifetime:   2 * ttl, // Consul guarantees the TTL, and may take twice as long
	}, nil
}

// parseTTL parses a session's TTL. It returns 0 if the session has no TTL.
func parseTTL(text string) (time.Duration, error) {
	ttl, err := time.ParseDuration(cmp.Or(text, "0"))
	if err != nil {
		return 0, fmt.Errorf("Session TTL '%s' invalid: %w", text, err)
	}
	if ttl != 0 && (ttl < minTTL || ttl > maxTTL) {
		return 0, fmt.Errorf("Invalid Session TTL '%d', must be between [%v=%v]", ttl, minTTL, maxTTL)
	}
	return ttl, nil
}

// validateSession returns an error unless a new session's node and checks are in the catalog, and
// none of those checks is critical. In the fake cluster, serfHealth is the only check that a
// session can depend on.
func (dc *datacenter) validateSession(sess *session) error {
	n := dc.registeredNode(sess.Node)
	if n == nil {
		return errors.New("apply failed: Missing node registration")
	}

	for _, check := range sess.NodeChecks {
		if check != serfHealth || n.external {
			return fmt.Errorf("apply failed: Missing check '%s' registration", check)
		}
		if !n.alive {
			return fmt.Errorf("apply failed: Check '%s' is in critical state", check)
		}
	}
	return nil
}

// sessionDestroy serves PUT /v1/session/destroy/<id>. It succeeds even if there is no
// such session.
func sessionDestroy(c *call) (any, error) {
	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()

	c.dc.destroySession(c.arg)
	return true, nil
}

// destroySession destroys a session, if it exists. In the same write, it deletes or
// releases the keys that the session holds, and starts their lock delay.
func (dc *datacenter) destroySession(id string) {
	sess := dc.sessions[id]
	if sess == nil {
		return
	}
	sess.stopTimer()
	delete(dc.sessions, id)

	index := dc.nextIndex()
	dc.sessionIndex = index

	entries, _ := dc.kv.list("")
	for _, e := range entries {
		if e.Session != id {
			continue
		}

		if sess.Behavior == "delete" {
			dc.kv.delete(e.Key, index)
		} else {
			released := *e
			released.Session = ""
			dc.kv.set(released, index)
		}
		dc.lockDelayUntil[e.Key] = time.Now().Add(min(sess.LockDelay, maxLockDelay))
	}
	dc.changed.notify()
}

// sessionRenew serves PUT /v1/session/renew/<id>.
func sessionRenew(c *call) (any, error) {
	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()

	sess := c.dc.sessions[c.arg]
	if sess == nil {
		return nil, httpErrorf(http.StatusNotFound, "Session id '%s' not found", c.arg)
	}
	if sess.timer != nil {
		sess.timer.Reset(sess.lifetime)
	}
	return []*session{sess}, nil
}

// sessionInfo serves GET /v1/session/info/<id>. The response is a list of at most one
// session.
func sessionInfo(c *call) (any, error) {
	var sessions []*session
	c.read(&c.dc.changed, func() uint64 {
		sessions = []*session{} // never null in JSON
		if sess := c.dc.sessions[c.arg]; sess != nil {
			sessions = append(sessions, sess)
		}
		c.itemMissing = len(sessions) == 0
		return max(c.dc.sessionIndex, 1)
	})
	return sessions, nil
}

// sessionList serves GET /v1/session/list and GET /v1/session/node/<name>.
func sessionList(c *call) (any, error) {
	var sessions []*session
	c.read(&c.dc.changed, func() uint64 {
		sessions = c.dc.sessionsOf(c.arg)
		return max(c.dc.sessionIndex, 1)
	})
	return sessions, nil
}

// sessionsOf returns the sessions of the named node, sorted by ID. If node is empty, it returns the
// sessions of all nodes.
func (dc *datacenter) sessionsOf(node string) []*session {
	sessions := []*session{} // never null in JSON
	for _, sess := range dc.sessions {
		if node == "" || sess.Node == node {
			sessions = append(sessions, sess)
		}
	}
	slices.SortFunc(sessions, func(a, b *session) int { return strings.Compare(a.ID, b.ID) })
	return sessions
}
