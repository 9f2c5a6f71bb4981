package devcluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"regexp"

	"github.com/hashicorp/consul/api"
)

// antiEntropyRules are the ACL rules that an agent needs to keep the catalog up to date. They let
// the agent read other nodes and register its own services.
const antiEntropyRules = `
node_prefix "" { policy = "read" }
service_prefix "" { policy = "write" }
`

// defaultAgentPolicy lets an agent take part in remote exec, during which the agent writes its ack,
// output and exit status to keys below "_rexec".
const defaultAgentPolicy = `key_prefix "_rexec" { policy = "write" }`

// identityName matches the names that Consul accepts in a node identity. It accepts more for nodes.
var identityName = regexp.MustCompile(`^[a-z0-9]([a-z0-9_-]*[a-z0-9])?$`)

// Token creates an ACL token with the given rules and returns its secret. It waits up to five
// minutes for every running server in every datacenter to know the token.
func (c *Cluster) Token(rules string) (secret string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()

	secret = newUUID()
	if err := c.createToken(ctx, secret, rules, nil); err != nil {
		return "", wrapError("token", err)
	}
	return secret, nil
}

// bootstrapACL creates a token for each agent and makes the agent use it.
func (c *Cluster) bootstrapACL(ctx context.Context) error {
	// Agents of some versions need a moment before they accept the management token.
	err := c.pollAgents(ctx, "read the management token", func(ctx context.Context, a *agent) error {
		_, _, err := a.client.ACL().TokenReadSelf(queryOptions(ctx))
		return err
	})
	if err != nil {
		return err
	}

	for _, a := range c.agents {
		rules := antiEntropyRules + cmp.Or(a.node.AgentPolicy, defaultAgentPolicy)

		var identities []*api.ACLNodeIdentity
		if identityName.MatchString(a.node.Name) {
			identities = []*api.ACLNodeIdentity{{NodeName: a.node.Name, Datacenter: a.node.Datacenter}}
		} else {
			rules += fmt.Sprintf("\nnode %q { policy = \"write\" }", a.node.Name)
		}

		if err := c.createToken(ctx, a.token, rules, identities); err != nil {
			return fmt.Errorf("token of %s: %w", a.node.Name, err)
		}
	}

	return c.pollAgents(ctx, "set the agent's token", func(ctx context.Context, a *agent) error {
		_, err := a.client.Agent().UpdateAgentACLToken(a.token, writeOptions(ctx))
		return err
	})
}

// createToken creates a policy and a token, and waits until every running server knows both.
// If an agent used the token any earlier, it could cache the answer "not found" for
// acl.token_ttl, which is 30 seconds.
func (c *Cluster) createToken(
	ctx context.Context, secret, rules string, identities []*api.ACLNodeIdentity,
) error {
	server := c.runningServer(c.primaryDatacenter())
	if server == nil {
		return errors.New("the primary datacenter has no running server")
	}
	acl := server.client.ACL()

	policy, _, err := acl.PolicyCreate(&api.ACLPolicy{
		Name:  "devcluster-" + newUUID(),
		Rules: rules,
	}, writeOptions(ctx))
	if err != nil {
		return fmt.Errorf("create policy: %w", err)
	}

	token, _, err := acl.TokenCreate(&api.ACLToken{
		SecretID:       secret,
		Policies:       []*api.ACLTokenPolicyLink{{ID: policy.ID}},
		NodeIdentities: identities,
	}, writeOptions(ctx))
	if err != nil {
		return fmt.Errorf("create token: %w", err)
	}

	return c.pollAgents(ctx, "replicate token", func(ctx context.Context, a *agent) error {
		if !a.node.Server || !a.isResponsive() {
			return nil
		}

		// Use stale reads, which each server answers from its own state instead of the leader's.
		stale := queryOptions(ctx)
		stale.AllowStale = true
		if _, _, err := a.client.ACL().PolicyRead(policy.ID, stale); err != nil {
			return err
		}
		_, _, err := a.client.ACL().TokenRead(token.AccessorID, stale)
		return err
	})
}

// newUUID returns a random UUID. Consul requires tokens to have this form.
func newUUID() string {
	var b [16]byte
	rand.Read(b[:])
	b[6] = b[6]&0x0f | 0x40 // version 4
	b[8] = b[8]&0x3f | 0x80 // variant 10
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}
