package exectest

import (
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
)

func conformHealth(c apiTester) {
	c.expect("GET health/state/any#Node,CheckID,Status",
		"db service:postgres passing; old serfHealth critical; old service:web passing; "+
			"web-1 serfHealth passing; web-1 service:api-1 passing; web-1 service:web passing")
	c.expect("GET health/state/passing?filter=CheckID==serfHealth#Node", "web-1")
	c.expect("GET health/state/", "400 …Missing check state")

	c.expect("GET health/node/db#CheckID", "service:postgres")
	c.expect("GET health/node/", "400 …Missing node name")

	c.expect("GET health/service/web#Checks.Node,Status",
		"old critical; old passing; web-1 passing; web-1 passing")
	c.expect("GET health/service/web?passing#Node.Node", "web-1")
	c.expect("GET health/service/consul#Node.Node", "web-1")
}

// maintenanceChecks is a request for the checks of the type maintenance.
const maintenanceChecks = "GET health/state/any?filter=Type==maintenance"

func conformNodeMaintenance(c apiTester, control controls) {
	control.setMaintenance(c, "", true)
	c.expect(maintenanceChecks+"#Node,CheckID,Status,Name,ServiceTags,ServiceID,Output",
		"web-1 _node_maintenance critical Node Maintenance Mode []")
	c.expect(maintenanceChecks+"#Notes",
		"Maintenance mode is enabled for this node, but no reason was provided. This is a default message.")
	c.expect("GET health/state/maintenance", "[]")
	c.expect("GET health/service/api#Checks.CheckID", "_node_maintenance; serfHealth; service:api-1")
	c.expect("GET health/service/api?passing", "[]")

	control.setMaintenance(c, "", false)
	c.expect(maintenanceChecks, "[]")
	c.expect("GET health/service/api?passing#Service.ID", "api-1")
}

func conformServiceMaintenance(c apiTester, control controls) {
	control.setInstances(c, "cache-1", "cache-2")

	control.setMaintenance(c, "cache-2", true)
	c.expect(maintenanceChecks+"#CheckID,Status,Name,ServiceID,ServiceName,ServiceTags,Output",
		"_service_maintenance:cache-2 critical Service Maintenance Mode cache-2 cache [v2]")
	c.expect(maintenanceChecks+"#Notes", "Maintenance mode is enabled for this service, "+
		"but no reason was provided. This is a default message.")
	c.expect("GET health/node/web-1#CheckID",
		"_service_maintenance:cache-2; …serfHealth; service:cache-1; service:cache-2")
	c.expect("GET health/service/cache#Checks.CheckID",
		"…serfHealth; _service_maintenance:cache-2; service:cache-2")
	c.expect("GET health/service/cache?passing#Service.ID", "cache-1")

	control.setMaintenance(c, "cache-2", false)
	c.expect(maintenanceChecks, "[]")
	c.expect("GET health/service/cache?passing#Service.ID", "cache-1; cache-2")
}

func TestMaintenanceLastsUntilAnotherStatusIsSet(t *testing.T) {
	srv := startServer(t, Node("a", WithService("web")))
	c := newAPITester(t, srv.URL)
	const checks = "GET health/node/a?filter=CheckID!=serfHealth#CheckID,Status"

	srv.SetHealth("a", "web", api.HealthWarning)
	srv.SetHealth("a", "web", api.HealthMaint)
	srv.SetHealth("a", "", api.HealthMaint)
	srv.Reboot("a")
	c.expect(checks, "_node_maintenance critical; _service_maintenance:web critical; service:web warning")

	srv.SetHealth("a", "web", api.HealthCritical)
	c.expect(checks, "_node_maintenance critical; service:web critical")

	srv.SetHealth("a", "", api.HealthWarning)
	c.expect(checks, "node warning; service:web critical")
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
