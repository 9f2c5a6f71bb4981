package exectest

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"
)

func conformReplacedServices(c apiTester, control controls) {
	control.setInstances(c, "cache-2", "cache-1")
	c.expect("GET catalog/node-services/web-1#Services.ID", "cache-1; cache-2; consul")
	c.expect("GET catalog/service/web#Node", "old")
	c.expect("GET health/service/cache?passing#Service.ID,Tags", "cache-1 [v2]; cache-2 [v2]")

	control.setMaintenance(c, "cache-1", true)
	c.save("index", "GET health/service/cache#X-Consul-Index")
	control.setInstances(c)
	c.expect("GET health/service/cache?index=$index", "[]")
	c.expect("GET catalog/node-services/web-1#Services.ID", "consul")
	c.expect(maintenanceChecks, "[]")
}

func TestSetServicesResetsOnlyTheHealthOfServices(t *testing.T) {
	srv := startServer(t, Node("a", WithService("web")))
	srv.SetHealth("a", "web", api.HealthCritical)
	srv.SetHealth("a", "web", api.HealthMaint)
	srv.SetHealth("a", "", api.HealthMaint)

	srv.SetServices("a", WithService("web"))
	newAPITester(t, srv.URL).expect("GET health/service/web#Checks.CheckID,Status",
		"_node_maintenance critical; serfHealth passing; service:web passing")
}

func TestSetServicesInHandlerEndsBlockingQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var srv *Server
		deregister := func(_ context.Context, j *Job) int {
			srv.SetServices(j.Node)
			return 0
		}
		srv = startServer(t, Node("a", WithService("web"), AckAfter(time.Second), Run(deregister)))
		endpoint := srv.Client().Health()
		_, meta, err := endpoint.Service("web", "", false, nil)
		if err != nil {
			t.Fatalf("read the service: %v", err)
		}

		start := time.Now()
		job := submitJob(t, srv, allNodes, shellJob("release"))
		instances, _, err := endpoint.Service("web", "", false, &api.QueryOptions{WaitIndex: meta.LastIndex})
		if err != nil {
			t.Fatalf("watch the service: %v", err)
		}
		if elapsed := time.Since(start); len(instances) != 0 || elapsed != time.Second {
			t.Errorf("got %d instances after %v, want none after 1s", len(instances), elapsed)
		}
		job.expectExit("a", "0")
	})
}

func TestSetServicesChangesWhichEventsMatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		succeed := Run(Answer("", 0))
		srv := startServer(t, Node("a", WithService("web", "v1"), succeed), Node("b", succeed))
		srv.SetServices("a")
		srv.SetServices("b", WithService("web", "v1"))

		job := submitJob(t, srv, "^nobody$", shellJob("release"))
		event := &api.UserEvent{
			Name:          "_rexec",
			ServiceFilter: "web",
			TagFilter:     "v1",
			Payload:       []byte(`{"Prefix":"_rexec","Session":"` + job.session + `"}`),
		}
		if _, _, err := srv.Client().Event().Fire(event, nil); err != nil {
			t.Fatalf("fire the event: %v", err)
		}
		synctest.Wait()

		for node, want := range map[string]int{"a": 0, "b": 1} {
			if got := srv.Executions(node); got != want {
				t.Errorf("executions on %s: got %d, want %d", node, got, want)
			}
		}
	})
}

func TestSetServicesPanicsOnInvalidArguments(t *testing.T) {
	srv := startServer(t, Node("a", WithService("web")))

	if recoverFrom(func() { srv.SetServices("nope") }) == nil {
		t.Error("SetServices returned for an unknown node, want a panic")
	}
	if recoverFrom(func() { srv.SetServices("a", WithService("api"), Down()) }) == nil {
		t.Error("SetServices returned for the option Down, want a panic")
	}

	newAPITester(t, srv.URL).expect("GET health/service/web?passing#Service.ID", "web")
}
