package exectest

import (
	"testing"
	"time"
)

// conformCatalog has an agent die. Its node stays in the catalog, and sessions end if
// they depend on its check.
func conformCatalog(c consul, kill func(node string) error) {
	c.says(`PUT session/create {"Name":"checked","Node":"old"}`, `{"ID":…`)
	c.says(`PUT session/create {"Name":"unchecked","Node":"old","Checks":[]}`, `{"ID":…`)
	if err := kill("old"); err != nil {
		c.Fatal(err)
	}
	for began := time.Now(); c.ask("GET health/node/old#Status") != "critical" && time.Since(began) < 2*time.Minute; {
		time.Sleep(50 * time.Millisecond)
	}
	c.says("GET session/node/old#Name", "unchecked")
	c.says(`PUT session/create {"Node":"old"}`, "500 …Check 'serfHealth' is in critical state")

	c.says("GET catalog/datacenters", `["dc1"]`)
	c.says("GET catalog/nodes#Node,Datacenter", "db dc1; old dc1; web-1 dc1")
	c.says("GET catalog/services", `{"api":[],"consul":[],"postgres":[],"web":["v1"]}`)
	c.says("GET catalog/service/api#Node,ServiceID", "web-1 api-1")
	c.says("GET catalog/service/WEB#Node", "old; web-1")
	c.says("GET catalog/service/web?tag=v1#Node", "web-1")
	c.says("GET catalog/service/nope", "[]")
	c.says("GET catalog/service/", "400 …Missing service name")
	c.says("GET catalog/node-services/web-1#Services.ID", "api-1; consul; web")
	c.says("GET catalog/node-services/web-1?filter=Service==api#Services.ID", "api-1")
	c.says("GET catalog/node-services/nope", `{"Node":null,"Services":null}`)
	c.says("GET internal/ui/nodes#Services.ID", "postgres; web; api-1; consul; web")
	c.says("GET coordinate/datacenters#Coordinates.Node", "web-1")

	c.says("GET health/state/any#Node,CheckID,Status", "old serfHealth critical; web-1 serfHealth passing")
	c.says("GET health/state/passing?filter=CheckID==serfHealth#Node", "web-1")
	c.says("GET health/state/", "400 …Missing check state")
	c.says("GET health/node/db", "[]")
	c.says("GET health/node/", "400 …Missing node name")
	c.says("GET health/service/web#Checks.Node,Status", "old critical; web-1 passing")
	c.says("GET health/service/web?passing#Node.Node", "web-1")
	c.says("GET health/service/consul#Node.Node", "web-1")
	c.says("GET status/leader", `"127.0.0.…`)
	c.says("GET status/peers", "["+c.ask("GET status/leader")+"]")
}

// TestDatacenters names datacenters and their servers.
func TestDatacenters(t *testing.T) {
	srv := NewServer(LocalDatacenter("east"), Node("a"), Datacenter("west", Node("b"), Node("c", ConsulServer()), Node("d", ConsulServer())))
	defer srv.Close()
	c := consul{T: t, url: srv.URL}
	c.says("GET catalog/datacenters", `["east","west"]`)
	c.says("GET agent/self#Config.NodeName,Datacenter", "a east")
	c.says("GET catalog/service/consul?dc=west#Node,Datacenter", "c west; d west")
	c.says("PUT session/create?dc=west", "500 …Missing node registration") // it lacks the agent's own node
}
