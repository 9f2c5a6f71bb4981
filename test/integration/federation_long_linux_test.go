//go:build long

package integration

import (
	"errors"
	"maps"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/testsupport/devcluster"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// otherDatacenter maps each datacenter of a federation to the other one.
var otherDatacenter = map[string]string{"dc1": "dc2", "dc2": "dc1"}

// webNodeIn has the node of each datacenter that runs commands.
var webNodeIn = map[string]string{"dc1": "web-01", "dc2": "web-02"}

// TestGuidesKeepDatacentersApart runs the guides' blocks for ACLs on two federated datacenters.
func TestGuidesKeepDatacentersApart(t *testing.T) {
	needsConsul(t)
	f := startFederation(t)

	t.Run("an agent's token stays in its datacenter", f.checkAgentTokens)
	t.Run("so do the other tokens", f.checkOtherTokens)
	t.Run("one token can call both", f.checkCalls)
	t.Run("a token that is not valid there gets the blame", f.checkRefusedCalls)
	t.Run("pasted advice stops the run of its own datacenter", f.checkAdvice)
	t.Run("an existing service identity can be limited", f.checkLimitingAServiceIdentity)

	// This comes last, because it replaces the agents' policies.
	t.Run("an existing policy can be limited", f.checkLimitingAnExistingPolicy)
}

// A federation has srv-1, ops-1 and web-01 in dc1, and srv-2 and web-02 in dc2.
type federation struct {
	*hardenedCluster

	anonymous guideShell
	admin     guideShell
	caller    guideShell // has followed "Call another datacenter"

	userToken   string            // that of "Your token"
	agentTokens map[string]string // those of the web nodes, by datacenter
}

func startFederation(t *testing.T) *federation {
	c := &hardenedCluster{dir: sharedDir(t)}
	clientTLS, agentConfig := setUpEncryption(t, c.dir)

	var nodes []devcluster.Node
	for _, name := range []string{"srv-1", "ops-1", "web-01", "srv-2", "web-02"} {
		node := c.newNode(t, name)
		node.Config = agentConfig + `gossip_wan { probe_interval = "10m" }` // see startCluster
		if name == "srv-2" || name == "web-02" {
			node.Datacenter = "dc2"
		}
		nodes = append(nodes, node)
	}
	c.agents = startCluster(t, devcluster.Config{Nodes: nodes, TLS: clientTLS})
	c.enableRemoteExec(t)

	f := &federation{hardenedCluster: c, anonymous: c.newShell(t)}
	f.admin = f.anonymous.withToken(t, c.newAdminToken(t))
	f.userToken = createUserToken(t, f.admin)
	f.createAgentTokens(t)

	token := secretID(t, f.administer(t, productionBlock(t, "-name=consulexec-federation")))
	f.caller = f.throughServer(t, token)
	return f
}

// createAgentTokens gives the web nodes tokens that have only what the guide grants.
func (f *federation) createAgentTokens(t *testing.T) {
	f.administer(t, productionBlock(t, "create -name=consulexec-agent "))
	f.administer(t, productionBlock(t, "create -name=consulexec-agent-dc2 "))

	create := productionBlock(t, "-node-identity=web-02")
	inDC2 := strings.NewReplacer("dc1", "dc2", "consulexec-agent", "consulexec-agent-dc2")
	f.agentTokens = map[string]string{
		"dc1": secretID(t, f.administer(t, strings.ReplaceAll(create, "web-02", "web-01"))),
		"dc2": secretID(t, f.administer(t, inDC2.Replace(create))),
	}

	for dc, token := range f.agentTokens {
		if _, err := f.agents.Client(webNodeIn[dc]).Agent().UpdateAgentACLToken(token, nil); err != nil {
			t.Fatal(err)
		}
	}
}

// administer runs a script as the administrator, and returns its output once dc2 knows of the changes.
func (f *federation) administer(t *testing.T, script string) string {
	t.Helper()

	output := f.admin.run(t, script, 0)
	want, err := f.aclHashes("srv-1")
	if err != nil {
		t.Fatal(err)
	}
	waitUntil(t, "dc2 has the policies and tokens of dc1", func() bool {
		got, err := f.aclHashes("srv-2")
		return err == nil && maps.Equal(got, want)
	})
	return output
}

// aclHashes returns the hashes of a server's policies and global tokens, by their IDs.
func (f *federation) aclHashes(server string) (map[string]string, error) {
	acl := f.agents.Client(server).ACL()
	policies, _, policiesErr := acl.PolicyList(nil)
	tokens, _, tokensErr := acl.TokenList(nil)

	hashes := make(map[string]string)
	for _, policy := range policies {
		hashes[policy.ID] = string(policy.Hash)
	}
	for _, token := range tokens {
		if !token.Local {
			hashes[token.AccessorID] = string(token.Hash)
		}
	}
	return hashes, errors.Join(policiesErr, tokensErr)
}

func (f *federation) readToken(t *testing.T, secret string) *api.ACLToken {
	t.Helper()

	token, _, err := f.agents.Client("srv-1").ACL().TokenReadSelf(&api.QueryOptions{Token: secret})
	if err != nil {
		t.Fatal(err)
	}
	return token
}

// callBlock returns the block that connects to srv-1, and runs a command in dc2.
func (f *federation) callBlock(t *testing.T) string {
	return strings.Replace(productionBlock(t, "srv-1:8501"), "srv-1:8501", f.agents.Address("srv-1"), 1)
}

// throughServer returns a shell that has a token, and the variables of callBlock.
func (f *federation) throughServer(t *testing.T, token string) guideShell {
	variables, _, _ := strings.Cut(f.callBlock(t), "consul-exec")

	shell := f.anonymous.withToken(t, token)
	shell.profile += variables
	return shell
}

// An access is a request with a token to a datacenter.
type access func(client *api.Client, dc, token string) error

func readKey(key string) access {
	return func(client *api.Client, dc, token string) error {
		_, _, err := client.KV().Get(key, &api.QueryOptions{Datacenter: dc, Token: token})
		return err
	}
}

func writeKey(key string) access {
	return func(client *api.Client, dc, token string) error {
		_, err := client.KV().Put(&api.KVPair{Key: key}, &api.WriteOptions{Datacenter: dc, Token: token})
		return err
	}
}

func deleteInTransaction(key string) access {
	return func(client *api.Client, dc, token string) error {
		ops := api.KVTxnOps{{Verb: api.KVDelete, Key: key}}
		applied, response, _, err := client.KV().Txn(ops, &api.QueryOptions{Datacenter: dc, Token: token})
		if err == nil && !applied {
			return errors.New(response.Errors[0].What)
		}
		return err
	}
}

func fireExecEvent(client *api.Client, dc, token string) error {
	event := &api.UserEvent{Name: "_rexec", NodeFilter: "nobody"}
	_, _, err := client.Event().Fire(event, &api.WriteOptions{Datacenter: dc, Token: token})
	return err
}

func inventInstance(client *api.Client, dc, token string) error {
	registration := &api.CatalogRegistration{
		Datacenter:     dc,
		Node:           webNodeIn[dc],
		SkipNodeUpdate: true,
		Service:        &api.AgentService{ID: "invented", Service: "web"},
	}
	_, err := client.Catalog().Register(registration, &api.WriteOptions{Token: token})
	return err
}

// readService uses a list that Consul refuses without service:read. Most others are only empty then.
func readService(client *api.Client, dc, token string) error {
	_, _, err := client.Catalog().GatewayServices("web", &api.QueryOptions{Datacenter: dc, Token: token})
	return err
}

// checkOnlyIn checks that from the web node of home, an access works there, and is denied elsewhere.
func (f *federation) checkOnlyIn(t *testing.T, home, token, what string, try access) {
	t.Helper()
	client := f.agents.Client(webNodeIn[home])

	if err := try(client, home, token); err != nil {
		t.Errorf("%s in its own %s: %v", what, home, err)
	}
	if err := try(client, otherDatacenter[home], token); !errorContains(err, "Permission denied") {
		t.Errorf("%s from %s in the other datacenter: got the error %v, want it denied", what, home, err)
	}
}

func (f *federation) checkAgentTokens(t *testing.T) {
	const job = "_rexec/session/job"

	for dc, token := range f.agentTokens {
		f.checkOnlyIn(t, dc, token, "an agent replaces a job", writeKey(job))
		f.checkOnlyIn(t, dc, token, "an agent reads a job", readKey(job))
		f.checkOnlyIn(t, dc, token, "an agent deletes a job", deleteInTransaction(job))
		f.checkOnlyIn(t, dc, token, "an agent reads a service", readService)
	}
	f.checkLimitAsInGuide(t, "403")
}

// checkLimitAsInGuide runs the guide's check with both tokens. The other datacenter has to answer with want.
func (f *federation) checkLimitAsInGuide(t *testing.T, want string) {
	t.Helper()

	for dc, token := range f.agentTokens {
		check := strings.Replace(productionBlock(t, "_rexec/check"), "AGENT_SECRET_ID", token, 1)
		output := f.admin.run(t, check, 0)
		checkEachNodePrinted(t, output, []string{dc}, ": .*No key exists")
		checkEachNodePrinted(t, output, []string{otherDatacenter[dc]}, ": .*"+want)
	}
}

func (f *federation) checkOtherTokens(t *testing.T) {
	block := func(text string) string { return testutil.DocBlock(t, rollingPage, text) }

	reader := createReaderToken(t, f.admin)
	service := secretID(t, f.administer(t, block("-name=web-service")))
	dns := secretID(t, f.administer(t, block("-name=web-dns")))
	userID := f.readToken(t, f.userToken).AccessorID
	f.administer(t, strings.Replace(block("-name=web-release"), "-id=ID", "-id="+userID, 1))

	f.checkOnlyIn(t, "dc1", reader, "the reader reads a record", readKey("_rexec/ids/a"))
	f.checkOnlyIn(t, "dc1", service, "the service invents an instance", inventInstance)
	f.checkOnlyIn(t, "dc1", dns, "DNS reads the service", readService)
	f.checkOnlyIn(t, "dc1", f.userToken, "the user writes a job", writeKey("_rexec/session/job"))
	f.checkOnlyIn(t, "dc1", f.userToken, "the user fires an event", fireExecEvent)
	f.checkOnlyIn(t, "dc1", f.userToken, "the user stores a release", writeKey("releases/web"))
}

func (f *federation) checkCalls(t *testing.T) {
	f.checkBothRunCommands(t)

	// The guide advises -datacenter even for the agent's own.
	output := f.anonymous.withToken(t, f.userToken).run(t, "consul-exec -datacenter=dc1 -nodes=web-01 id", 0)
	checkEachNodePrinted(t, output, []string{"web-01"}, ": uid=")

	testenv.RequireProgram(t, "uptime")
	output = f.caller.run(t, `go -C "$REPOSITORY" run ./examples/datacenters`, 0)
	checkEachNodePrinted(t, output, []string{"dc1: web-01", "dc2: web-02"}, ": .* up ")
}

func (f *federation) checkBothRunCommands(t *testing.T) {
	t.Helper()

	for dc, node := range webNodeIn {
		output := f.caller.run(t, strings.Replace(f.callBlock(t), "=dc2", "="+dc, 1), 0)
		checkEachNodePrinted(t, output, []string{node}, `: \S+`)
	}
}

func (f *federation) checkRefusedCalls(t *testing.T) {
	const createLocal = "consul acl token create -local -policy-name=consulexec-federation"
	tokens := map[string]string{"local": secretID(t, f.administer(t, createLocal)), "limited": f.userToken}
	calls := []string{
		"true", "-nodes=web-02 true", "-id=a -service-name=web true", "-dry-run true",
		"-list", "-list-runs", "-status=a", "-follow=a", "-output-of=a", "-stop=a",
	}

	for kind, token := range tokens {
		for _, call := range calls {
			output := f.throughServer(t, token).run(t, "consul-exec -datacenter=dc2 "+call, 1)
			if !strings.Contains(output, "a token that is valid there and not local to another") {
				t.Errorf("%s with a %s token: want the token as a cause, got:\n%s", call, kind, output)
			}
		}
	}
}

func (f *federation) checkAdvice(t *testing.T) {
	const deploy = "consul-exec -deploy-group=web -service-name=web "

	for dc, node := range webNodeIn {
		first := f.caller.start(t, deploy+"-datacenter="+dc+" -id=first 'echo started; sleep 4321'")
		first.waitForOutput(t, node+": started")
		if err := first.cmd.Process.Signal(syscall.SIGTERM); err != nil {
			t.Fatal(err)
		}
		first.checkEnd(t, 143, "Interrupted")
	}

	second := f.caller.start(t, deploy+"-datacenter=dc2 -id=second true")
	second.waitForOutput(t, " would kill it)")
	advice := regexp.MustCompile(`\((.*) would kill it\)`).FindStringSubmatch(second.output(t))[1]
	f.caller.run(t, advice, 0)
	second.checkEnd(t, 0, "web-02")

	processes, err := f.agents.Processes()
	if err != nil {
		t.Fatal(err)
	}
	var sleeping []string
	for _, process := range processes {
		if slices.Equal(process.Args, []string{"sleep", "4321"}) {
			sleeping = append(sleeping, process.Node)
		}
	}
	if !slices.Equal(sleeping, []string{"web-01"}) {
		t.Errorf("after %q, the command is running on %q, want only web-01", advice, sleeping)
	}
}

func (f *federation) checkLimitingAServiceIdentity(t *testing.T) {
	token := secretID(t, f.administer(t, "consul acl token create -service-identity=web"))
	id := f.readToken(t, token).AccessorID

	f.administer(t, strings.Replace(productionBlock(t, "-service-identity=web:dc2"), "-id=ID", "-id="+id, 1))

	f.checkOnlyIn(t, "dc2", token, "the service invents an instance", inventInstance)
}

func (f *federation) checkLimitingAnExistingPolicy(t *testing.T) {
	testenv.RequireProgram(t, "jq")
	idInDC1 := f.readToken(t, f.agentTokens["dc1"]).AccessorID
	idInDC2 := f.readToken(t, f.agentTokens["dc2"]).AccessorID

	// All agents get one policy without a limit, and an unrelated one, which they have to keep.
	create := productionBlock(t, "create -name=consulexec-agent ")
	attach := strings.Replace(productionBlock(t, "-merge-policies"), "ID1 ID2", idInDC1+" "+idInDC2, 1)
	f.administer(t, "consul acl policy delete -name=consulexec-agent")
	f.administer(t, "consul acl policy delete -name=consulexec-agent-dc2")
	f.administer(t, strings.Replace(create, "-valid-datacenter=dc1", "", 1)+attach)
	f.administer(t, "consul acl policy create -name=unrelated")
	f.administer(t, strings.Replace(attach, "consulexec-agent", "unrelated", 1))
	f.checkLimitAsInGuide(t, "No key exists")

	steps := []string{
		productionBlock(t, "create -name=consulexec-agent-dc2 "),
		f.tlsVariables(t, "srv-2") + strings.Replace(productionBlock(t, "others="), "ID1 ID2", idInDC2, 1),
		productionBlock(t, "policy update"),
	}
	for _, step := range steps {
		f.administer(t, step)
		f.checkBothRunCommands(t)
	}
	f.checkAgentTokens(t)

	token := f.readToken(t, f.agentTokens["dc2"])
	if len(token.NodeIdentities) != 1 || len(token.Policies) != 2 {
		t.Errorf("the agent's token has %d node identities and %d policies, want 1 and 2",
			len(token.NodeIdentities), len(token.Policies))
	}
}
