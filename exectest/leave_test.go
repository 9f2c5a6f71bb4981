package exectest

import (
	"testing"
	"time"

	"github.com/consulexec/consulexec/test/devcluster"
)

// TestLeaveConformance lets a node leave and start again, in exectest and among real
// agents.
func TestLeaveConformance(t *testing.T) {
	t.Run("exectest", func(t *testing.T) {
		srv := NewServer(Node("stays"), Node("leaves", WithService("web", "v1")))
		defer srv.Close()

		c := consul{T: t, url: srv.URL, values: map[string]string{}}
		conformLeave(c, func() { srv.Leave("leaves") }, func() { srv.Start("leaves") })
	})

	t.Run("consul", func(t *testing.T) {
		if testing.Short() {
			t.Skip("needs a real Consul, which -short leaves out")
		}
		agents := devcluster.Start(t, devcluster.Config{Nodes: []devcluster.Node{
			{Name: "stays", Server: true},
			{Name: "leaves", Services: []devcluster.Service{{Name: "web", Tags: []string{"v1"}}}},
		}})
		leave := func() {
			if err := agents.Stop("leaves"); err != nil {
				t.Fatal(err)
			}
		}
		start := func() {
			if err := agents.Restart("leaves"); err != nil {
				t.Fatal(err)
			}
		}

		c := consul{T: t, url: "http://" + agents.Address("stays"), values: map[string]string{}}
		conformLeave(c, leave, start)
	})
}

func conformLeave(c consul, leave, start func()) {
	runJob := func(node string) {
		c.let("job", `PUT session/create#ID`)
		c.says(`PUT kv/_rexec/$job/job?acquire=$job {"Command":"exit 0","Wait":60000000000}`, "true")
		c.says(`PUT event/fire/_rexec#Name {"Prefix":"_rexec","Session":"$job"}`, "_rexec")
		for began := time.Now(); c.ask("GET kv/_rexec/$job/"+node+"/exit?raw") != "0"; {
			if time.Since(began) > time.Minute {
				c.Fatalf("%s has not run the job", node)
			}
			time.Sleep(10 * time.Millisecond)
		}
	}

	c.let("checked", `PUT session/create#ID {"Node":"leaves"}`)
	c.let("unchecked", `PUT session/create#ID {"Node":"leaves","Checks":[],"Behavior":"delete"}`)
	c.let("other", `PUT session/create#ID`)
	c.says("PUT kv/released?acquire=$checked", "true")
	c.says("PUT kv/deleted?acquire=$unchecked", "true")
	c.let("index", "GET catalog/nodes#X-Consul-Index")

	leave()
	c.says("GET catalog/nodes?index=$index#Node", "stays")
	c.says("GET catalog/services", `{"consul":[]}`)
	c.says("GET catalog/service/web", "[]")
	c.says("GET catalog/node-services/leaves", `{"Node":null,"Services":null}`)
	c.says("GET internal/ui/nodes#Node", "stays")
	c.says("GET health/state/any#Node", "stays")
	c.says("GET health/node/leaves", "[]")
	c.says("GET health/service/web", "[]")
	c.says("GET session/list#ID", "$other")
	c.says("GET kv/?recurse#Key,Session", "released")
	c.says(`PUT session/create {"Node":"leaves","Checks":[]}`, "500 …Missing node registration")
	runJob("stays")
	c.says("GET kv/_rexec/$job/leaves/?keys", "404")

	start()
	c.says("GET catalog/nodes#Node", "leaves; stays")
	c.says("GET catalog/service/web?tag=v1#Node", "leaves")
	c.says("GET health/node/leaves#CheckID,Status", "serfHealth passing")
	c.says("GET session/node/leaves", "[]")
	c.says(`PUT session/create {"Node":"leaves"}`, `{"ID":…`)
	runJob("leaves")
}
