package exectest

import (
	"slices"
	"strings"
	"testing"
)

// conformKill kills the agent of the node "old". The node stays in the catalog, and
// only its sessions that depend on the check serfHealth are destroyed.
func conformKill(c apiTester, kill func(node string) error) {
	c.expect(`PUT session/create {"Name":"checked","Node":"old"}`, `{"ID":…`)
	c.expect(`PUT session/create {"Name":"unchecked","Node":"old","Checks":[]}`, `{"ID":…`)

	indexes := watchIndexes(c)
	if err := kill("old"); err != nil {
		c.t.Fatalf("kill the agent: %v", err)
	}
	c.waitFor("GET health/node/old?filter=CheckID==serfHealth#Status", "critical")
	indexes.expect("an agent has failed", moved{checks: true})

	c.expect("GET session/node/old#Name", "unchecked")
	c.expect(`PUT session/create {"Node":"old"}`, "500 …Check 'serfHealth' is in critical state")
}

func conformCatalog(c apiTester) {
	c.expect("GET catalog/datacenters", `["dc1"]`)
	c.expect("GET catalog/nodes#Node,Datacenter", "db dc1; old dc1; web-1 dc1")
	c.expect("GET catalog/services", `{"api":[],"consul":[],"postgres":[],"web":["v1"]}`)
	c.expect("GET catalog/services?node-meta=rack:a", `{"web":[]}`)
	c.expect("GET catalog/services?node-meta=rack:b", "{}")
	c.expect("GET catalog/services?node-meta=rack:a&node-meta=row:", "{}")

	c.expect("GET catalog/service/api#Node,ServiceID", "web-1 api-1")
	c.expect("GET catalog/service/WEB#Node", "old; web-1")
	c.expect("GET catalog/service/web?tag=v1#Node", "web-1")
	c.expect("GET catalog/service/nope", "[]")
	c.expect("GET catalog/service/", "400 …Missing service name")

	c.expect("GET catalog/node-services/web-1#Services.ID", "api-1; consul; web")
	c.expect("GET catalog/node-services/web-1?filter=Service==api#Services.ID", "api-1")
	c.expect("GET catalog/node-services/nope", `{"Node":null,"Services":null}`)

	c.expect("GET internal/ui/nodes#Services.ID", "postgres; web; api-1; consul; web")
	c.expect("GET internal/ui/nodes?filter=Node+matches+`(?i)^OLD$`#Node", "old")
	c.expect("GET internal/ui/nodes", `…"Node":"old"…"Meta":{…"rack":"a"}…`)
	c.expect("GET coordinate/datacenters#Coordinates.Node", "web-1")
}

func conformStatus(c apiTester) {
	c.expect("GET status/leader", `"127.0.0.…`)
	c.expect("GET status/peers", "["+c.send("GET status/leader")+"]")

	// The members are in no order, and the external node is none.
	c.save("id", "GET catalog/nodes?filter=Node==old#ID")
	members := strings.Split(c.send("GET agent/members#Name,Status"), "; ")
	slices.Sort(members)
	if want := []string{"old 4", "web-1 1"}; !slices.Equal(members, want) {
		c.t.Errorf("got the members %q, want %q", members, want)
	}
	c.expect("GET agent/members#Tags.id", "…$id…")
	c.expect("GET agent/members#Tags.dc", "dc1; dc1")
	c.expect("GET agent/members#Tags.role", "…consul…")
}

func TestDatacentersHaveTheirOwnNodesAndServers(t *testing.T) {
	srv := startServer(t,
		LocalDatacenter("east"),
		Node("a"),
		Datacenter("west", Node("b"), Node("c", ConsulServer()), Node("d", ConsulServer())),
	)
	c := newAPITester(t, srv.URL)

	c.expect("GET catalog/datacenters", `["east","west"]`)
	c.expect("GET agent/self#Config.NodeName,Datacenter", "a east")
	c.expect("GET catalog/service/consul?dc=west#Node,Datacenter", "c west; d west")

	// By default, a session is on the agent's own node, which west does not have.
	c.expect("PUT session/create?dc=west", "500 …Missing node registration")
}
