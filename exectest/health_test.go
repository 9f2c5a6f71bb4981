package exectest

import (
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
)

func conformHealth(c apiTester) {
	c.expect("GET health/state/any#Node,CheckID,Status",
		"old serfHealth critical; web-1 serfHealth passing")
	c.expect("GET health/state/passing?filter=CheckID==serfHealth#Node", "web-1")
	c.expect("GET health/state/", "400 …Missing check state")

	c.expect("GET health/node/db", "[]")
	c.expect("GET health/node/", "400 …Missing node name")

	c.expect("GET health/service/web#Checks.Node,Status", "old critical; web-1 passing")
	c.expect("GET health/service/web?passing#Node.Node", "web-1")
	c.expect("GET health/service/consul#Node.Node", "web-1")
}

func TestSetHealthChangesWhichInstancesPass(t *testing.T) {
	srv := startServer(t,
		Node("a",
			WithServiceInstance("web-1", "web"), WithServiceInstance("web-2", "web"), WithService("api")),
		Node("b", WithServiceInstance("web-3", "web")),
	)

	// Each step builds on those before it.
	steps := []struct {
		name          string
		node, service string
		status        string
		wantPassing   string // the instances of the service web
	}{
		{
			name: "an ID selects one instance",
			node: "a", service: "web-1", status: api.HealthWarning,
			wantPassing: "web-2; web-3",
		},
		{
			name: "a name selects all instances on the node",
			node: "a", service: "web", status: api.HealthCritical,
			wantPassing: "web-3",
		},
		{
			name: "an instance recovers",
			node: "a", service: "web-2", status: api.HealthPassing,
			wantPassing: "web-2; web-3",
		},
		{
			name: "another service has no effect",
			node: "a", service: "api", status: api.HealthCritical,
			wantPassing: "web-2; web-3",
		},
		{
			name: "a critical node fails its instances",
			node: "b", status: api.HealthCritical,
			wantPassing: "web-2",
		},
		{
			name: "a node recovers",
			node: "b", status: api.HealthPassing,
			wantPassing: "web-2; web-3",
		},
	}
	for _, step := range steps {
		srv.SetHealth(step.node, step.service, step.status)
		t.Run(step.name, func(t *testing.T) {
			newAPITester(t, srv.URL).expect("GET health/service/web?passing#Service.ID", step.wantPassing)
		})
	}

	newAPITester(t, srv.URL).expect("GET health/node/a#CheckID,Status",
		"serfHealth passing; service:api critical; service:web-1 critical; service:web-2 passing")
}

func TestSetHealthEndsBlockingQuery(t *testing.T) {
	srv := startServer(t, Node("a"))
	c := newAPITester(t, srv.URL)
	c.save("index", "GET health/node/a#X-Consul-Index")

	// If the query arrives after the change, it gets the same response.
	time.AfterFunc(20*time.Millisecond, func() { srv.SetHealth("a", "", api.HealthWarning) })
	c.expect("GET health/node/a?index=$index#CheckID,Status", "node warning; serfHealth passing")
}

func TestSetHealthPanicsOnUnknownArguments(t *testing.T) {
	srv := startConformanceServer(t)

	tests := []struct{ name, node, service, status string }{
		{name: "unknown node", node: "nope", status: "passing"},
		{name: "unknown service", node: "web-1", service: "nope", status: "passing"},
		{name: "unknown status", node: "web-1", service: "web", status: "fine"},
		{name: "a check is no service", node: "web-1", service: "serfHealth", status: "passing"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if recoverFrom(func() { srv.SetHealth(test.node, test.service, test.status) }) == nil {
				t.Errorf("SetHealth(%q, %q, %q) returned, want a panic", test.node, test.service, test.status)
			}
		})
	}

	srv.SetHealth("web-1", "web", "warning") // blocks if a panic has left the mutex locked
}
