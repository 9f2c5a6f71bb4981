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

	"github.com/hashicorp/go-uuid"
)

const (
	// serfHealth is the ID of the check that Consul keeps for every node with
	// an agent.
	serfHealth = "serfHealth"

	// minTTL and maxTTL are Consul's limits for a session's TTL.
	minTTL = 10 * time.Second
	maxTTL = 24 * time.Hour

	// maxLockDelay is Consul's limit for a session's lock delay.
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

	lifetime time.Duration // without a renewal; 0 means for ever
	timer    *time.Timer   // nil without a lifetime
}

func newID() string {
	id, err := uuid.GenerateUUID()
	if err != nil {
		panic(fmt.Sprintf("exectest: %v", err)) // the system's random source failed
	}
	return id
}

// sessionCreate binds a session to the agent's own node and its check serfHealth,
// unless the request says otherwise. Its errors have Consul's texts.
func sessionCreate(c *call) (any, error) {
	body := struct {
		Name, Node, Behavior, TTL, LockDelay string
		Checks, NodeChecks                   []string
	}{Node: c.srv.self.name, Behavior: "release", LockDelay: "15s", Checks: []string{serfHealth}, NodeChecks: []string{serfHealth}}
	if len(c.body) > 0 {
		if err := json.Unmarshal(c.body, &body); err != nil {
			return nil, &httpError{http.StatusBadRequest, fmt.Sprintf("Request decode failed: %v", err)}
		}
	}
	delay, err := time.ParseDuration(body.LockDelay)
	if err != nil {
		return nil, &httpError{http.StatusBadRequest, fmt.Sprintf("Request decode failed: %v", err)}
	}
	ttl, err := time.ParseDuration(cmp.Or(body.TTL, "0"))
	switch {
	case err != nil:
		return nil, fmt.Errorf("Session TTL '%s' invalid: %v", body.TTL, err)
	case ttl != 0 && (ttl < minTTL || ttl > maxTTL):
		return nil, fmt.Errorf("Invalid Session TTL '%d', must be between [%v=%v]", ttl, minTTL, maxTTL)
	case body.Behavior != "release" && body.Behavior != "delete":
		return nil, fmt.Errorf("Invalid Behavior setting '%s'", body.Behavior)
	}
	checks := slices.Concat(body.Checks, body.NodeChecks)
	if len(body.Checks) == 0 || len(body.NodeChecks) == 0 {
		checks = []string{}
	}

	s, dc := c.srv, c.dc
	s.mu.Lock()
	defer s.mu.Unlock()
	n := dc.node(body.Node)
	if n == nil || n.left {
		return nil, errors.New("apply failed: Missing node registration")
	}
	for _, check := range checks {
		if check != serfHealth || n.external {
			return nil, fmt.Errorf("apply failed: Missing check '%s' registration", check)
		}
		if !n.alive {
			return nil, fmt.Errorf("apply failed: Check '%s' is in critical state", check)
		}
	}
	dc.sessionIndex = dc.next()
	sess := &session{
		ID: newID(), Name: body.Name, Node: body.Node, LockDelay: delay, Behavior: body.Behavior, TTL: body.TTL,
		NodeChecks: slices.Compact(checks), CreateIndex: dc.sessionIndex, ModifyIndex: dc.sessionIndex,
		lifetime: 2 * ttl, // Consul guarantees the TTL and may take twice as long
	}
	if sess.lifetime > 0 && !s.closed {
		sess.timer = time.AfterFunc(sess.lifetime, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			dc.destroySession(sess.ID)
		})
	}
	dc.sessions[sess.ID] = sess
	dc.changed.notify()
	return map[string]string{"ID": sess.ID}, nil
}

// destroySession ends a session and deletes or releases its keys at once.
func (dc *datacenter) destroySession(id string) {
	sess := dc.sessions[id]
	if sess == nil {
		return
	}
	if sess.timer != nil {
		sess.timer.Stop()
	}
	delete(dc.sessions, id)
	index := dc.next()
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
		dc.lockDelay[e.Key] = time.Now().Add(min(sess.LockDelay, maxLockDelay))
	}
	dc.changed.notify()
}

// sessionsOf returns the node's sessions sorted by ID. An empty name means all
// nodes.
func (dc *datacenter) sessionsOf(node string) []*session {
	list := []*session{}
	for _, sess := range dc.sessions {
		if node == "" || sess.Node == node {
			list = append(list, sess)
		}
	}
	slices.SortFunc(list, func(a, b *session) int { return strings.Compare(a.ID, b.ID) })
	return list
}

func sessionDestroy(c *call) (any, error) {
	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()
	c.dc.destroySession(c.id)
	return true, nil
}

func sessionRenew(c *call) (any, error) {
	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()
	sess := c.dc.sessions[c.id]
	if sess == nil {
		return nil, &httpError{http.StatusNotFound, fmt.Sprintf("Session id '%s' not found", c.id)}
	}
	if sess.timer != nil {
		sess.timer.Reset(sess.lifetime)
	}
	return []*session{sess}, nil
}

func sessionInfo(c *call) (any, error) {
	var list []*session
	c.read(&c.dc.changed, func() uint64 {
		list = []*session{}
		if sess := c.dc.sessions[c.id]; sess != nil {
			list = append(list, sess)
		}
		c.missing = len(list) == 0
		return max(c.dc.sessionIndex, 1)
	})
	return list, nil
}

// sessionList lists the sessions of a node, or all.
func sessionList(c *call) (any, error) {
	var list []*session
	c.read(&c.dc.changed, func() uint64 {
		list = c.dc.sessionsOf(c.id)
		return max(c.dc.sessionIndex, 1)
	})
	return list, nil
}
