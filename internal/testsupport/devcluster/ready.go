package devcluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"
)

const (
	// The interval between poll's attempts grows with the time that has passed, because constant
	// polling slows down the start of a large cluster, such as one of forty agents.
	minPollInterval = 50 * time.Millisecond
	maxPollInterval = time.Second

	// checkTimeout bounds one readiness check, so that a request that hangs is retried.
	checkTimeout = 20 * time.Second

	// gossipTimeout is how long waitReady allows for gossip to tell one agent about another. After
	// that time, the message was probably lost, so waitReady tells the agent to join the other.
	gossipTimeout = 20 * time.Second

	// serfHealth is the ID of the health check in which the leader records whether gossip
	// considers a node alive.
	serfHealth = "serfHealth"
)

// poll calls f until f returns nil. If ctx ends first, poll returns an error that wraps both the
// context's cause and the last error from f.
func poll(ctx context.Context, f func() error) error {
	start := time.Now()
	var lastErr error
	for {
		err := f()
		if err == nil {
			return nil
		}
		// Prefer an error from before ctx ended. It says more than an error that the end of ctx caused.
		if ctx.Err() == nil || lastErr == nil {
			lastErr = err
		}

		interval := min(minPollInterval+time.Since(start)/10, maxPollInterval)
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", context.Cause(ctx), lastErr)
		case <-time.After(interval):
		}
	}
}

// pollAgents polls f concurrently for every agent that should answer (see agent.shouldAnswer). If one
// of those agents exits by itself, pollAgents gives up on all of them. Its errors begin with label.
func (c *Cluster) pollAgents(
	ctx context.Context, label string, f func(context.Context, *agent) error,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	var wg sync.WaitGroup
	errs := make([]error, len(c.agents))
	for i, a := range c.agents {
		if !a.shouldAnswer() {
			continue
		}
		wg.Go(func() {
			err := poll(ctx, func() error {
				err := a.checkRunning()

				// Another goroutine may kill the agent on purpose at any time. Check for that after
				// checkRunning, so that such an exit is not mistaken for a crash.
				if !a.shouldAnswer() {
					return nil
				}
				if err != nil {
					cancel(fmt.Errorf("%s: node %s: %w", label, a.node.Name, err))
					return err
				}
				return f(ctx, a)
			})
			if err != nil {
				errs[i] = fmt.Errorf("%s: node %s: %w", label, a.node.Name, err)
			}
		})
	}
	wg.Wait()

	// If an agent exited, report only that. The other agents' errors are merely a consequence.
	if cause := context.Cause(ctx); cause != nil && !errors.Is(cause, ctx.Err()) {
		return cause
	}
	return errors.Join(errs...)
}

func (c *Cluster) registerServices(ctx context.Context) error {
	return c.pollAgents(ctx, "register services", func(ctx context.Context, a *agent) error {
		// The agent keeps the token with the service and uses it to update the catalog.
		opts := api.ServiceRegisterOpts{Token: a.token}.WithContext(ctx)
		for _, s := range a.node.Services {
			service := &api.AgentServiceRegistration{ID: s.ID, Name: s.Name, Tags: s.Tags}
			if s.HasCheck {
				service.Check = &api.AgentServiceCheck{TTL: "24h", Status: api.HealthPassing}
			}
			if err := a.client.Agent().ServiceRegisterOpts(service, opts); err != nil {
				return err
			}
		}
		return nil
	})
}

// waitReady waits until all agents that should answer are ready, as New defines it.
func (c *Cluster) waitReady(ctx context.Context) error {
	start := time.Now()
	return c.pollAgents(ctx, "not ready", func(ctx context.Context, a *agent) error {
		ctx, cancel := context.WithTimeout(ctx, checkTimeout)
		defer cancel()

		err := c.checkReady(ctx, a)

		// If gossip has not told this agent about another one in time, make it join that agent.
		var unknown *unknownMemberError
		if errors.As(err, &unknown) && time.Since(start) > gossipTimeout {
			path := "/v1/agent/join/" + unknown.member.clusterAddr(portSerfLAN)
			_, joinErr := a.client.Raw().Write(path, nil, nil, writeOptions(ctx))
			return errors.Join(err, joinErr)
		}
		return err
	})
}

// checkReady returns nil if the agent is ready, and otherwise an error that says what is missing.
func (c *Cluster) checkReady(ctx context.Context, a *agent) error {
	// The members matter because an event is delivered promptly only to the nodes that its sender
	// knows through gossip. Check them first, because an agent that does not know a server yet logs
	// an error for each of the other requests.
	if err := c.checkMembers(ctx, a); err != nil {
		return fmt.Errorf("members: %w", err)
	}

	leader, err := a.client.Status().LeaderWithQueryOptions(queryOptions(ctx))
	if err != nil {
		return fmt.Errorf("leader: %w", err)
	}
	if leader == "" {
		return errors.New("no leader")
	}

	if err := checkCatalog(ctx, a); err != nil {
		return fmt.Errorf("catalog: %w", err)
	}
	if err := checkWrites(ctx, a); err != nil {
		return err
	}
	return c.checkRemoteReads(ctx, a)
}

// An unknownMemberError means that an agent has not learned through gossip that member is alive.
type unknownMemberError struct {
	member *agent
}

func (e *unknownMemberError) Error() string {
	return e.member.node.Name + " is not known as alive"
}

// checkMembers returns an error unless a has learned through gossip that its peers are alive. Its
// peers are the agents in the same datacenter that should answer.
func (c *Cluster) checkMembers(ctx context.Context, a *agent) error {
	// Member states, as in package serf.
	const (
		statusAlive   = 1
		statusLeaving = 2
	)

	// Use a raw query, because api.Agent.Members does not accept a context.
	var members []api.AgentMember
	_, err := a.client.Raw().Query("/v1/agent/members", &members, queryOptions(ctx))
	if err != nil {
		return err
	}

	// Count a leaving member as alive. An agent may be listed as leaving for minutes after it has
	// rejoined, although events reach it.
	alive := make(map[string]bool)
	for _, member := range members {
		alive[member.Name] = member.Status == statusAlive || member.Status == statusLeaving
	}

	for _, other := range c.agents {
		isPeer := other.node.Datacenter == a.node.Datacenter
		if isPeer && other.shouldAnswer() && !alive[other.node.Name] {
			return &unknownMemberError{member: other}
		}
	}
	return nil
}

// checkCatalog returns an error unless the agent's node is in the catalog with its
// services and its metadata, and its serfHealth check passes.
func checkCatalog(ctx context.Context, a *agent) error {
	checks, _, err := a.client.Health().Node(a.node.Name, queryOptions(ctx))
	if err != nil {
		return err
	}
	i := slices.IndexFunc(checks, func(c *api.HealthCheck) bool { return c.CheckID == serfHealth })
	if i < 0 {
		return fmt.Errorf("no %s check for the node", serfHealth)
	}
	if status := checks[i].Status; status != api.HealthPassing {
		return fmt.Errorf("%s is %s", serfHealth, status)
	}

	entry, _, err := a.client.Catalog().Node(a.node.Name, queryOptions(ctx))
	if err != nil {
		return err
	}
	if entry == nil {
		return errors.New("the node is missing")
	}

	// Both the leader and the agent write the node's entry, but the leader's version lacks tagged
	// addresses and metadata. If that version overwrites the agent's, the agent takes a minute to
	// restore its own. So wait for the agent's version only if the node is configured with metadata.
	writtenByLeader := len(entry.Node.TaggedAddresses) == 0
	if writtenByLeader && strings.Contains(a.node.Config, "node_meta") {
		return errors.New("the agent has not registered its metadata yet")
	}

	for _, service := range a.node.Services {
		id := cmp.Or(service.ID, service.Name)
		if entry.Services[id] == nil {
			return fmt.Errorf("service %q is missing", id)
		}
	}
	return nil
}

// checkWrites returns an error unless the agent can write keys and create sessions.
func checkWrites(ctx context.Context, a *agent) error {
	opts := writeOptions(ctx)

	if _, err := a.client.KV().Put(&api.KVPair{Key: readinessKey(a)}, opts); err != nil {
		return fmt.Errorf("write a key: %w", err)
	}
	if _, err := a.client.KV().Delete(readinessKey(a), opts); err != nil {
		return fmt.Errorf("delete a key: %w", err)
	}

	entry := &api.SessionEntry{Checks: []string{serfHealth}, TTL: "10s"}
	session, _, err := a.client.Session().CreateNoChecks(entry, opts)
	if err != nil {
		return fmt.Errorf("create a session: %w", err)
	}
	if _, err := a.client.Session().Destroy(session, opts); err != nil {
		return fmt.Errorf("destroy a session: %w", err)
	}
	return nil
}

// checkRemoteReads returns an error unless the agent can read keys in the other
// datacenters.
func (c *Cluster) checkRemoteReads(ctx context.Context, a *agent) error {
	for _, node := range c.nodes {
		if !node.Server || node.Datacenter == a.node.Datacenter {
			continue
		}

		opts := queryOptions(ctx)
		opts.Datacenter = node.Datacenter
		if _, _, err := a.client.KV().Get(readinessKey(a), opts); err != nil {
			return fmt.Errorf("read a key in %s: %w", node.Datacenter, err)
		}
	}
	return nil
}

// readinessKey returns the key that the readiness checks of an agent use.
func readinessKey(a *agent) string {
	return "_devcluster/" + a.node.Name
}
