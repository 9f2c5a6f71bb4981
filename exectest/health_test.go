package exectest

import (
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
)

func TestSetHealth(t *testing.T) {
	srv := NewServer(
		Node("a", WithNamedService("web-1", "web"), WithNamedService("web-2", "web"), WithService("api")),
		Node("b", WithNamedService("web-3", "web")),
	)
	defer srv.Close()
	c := consul{T: t, url: srv.URL}
	for _, step := range []struct{ node, service, status, want string }{
		{"a", "web-1", api.HealthWarning, "web-2; web-3"}, // an ID
		{"a", "web", api.HealthCritical, "web-3"},         // a name
		{"a", "web-2", api.HealthPassing, "web-2; web-3"},
		{"a", "api", api.HealthCritical, "web-2; web-3"}, // another service
		{"b", "", api.HealthCritical, "web-2"},           // the node itself
		{"b", "", api.HealthPassing, "web-2; web-3"},
	} {
		srv.SetHealth(step.node, step.service, step.status)
		c.says("GET health/service/web?passing#Service.ID", step.want)
	}
	c.says("GET health/node/a#CheckID,Status", "serfHealth passing; service:api critical; service:web-1 critical; service:web-2 passing")

	index := c.ask("GET health/node/b#X-Consul-Index")
	time.AfterFunc(20*time.Millisecond, func() { srv.SetHealth("b", "", api.HealthWarning) })
	c.says("GET health/node/b?index="+index+"#Status", "warning; passing")
}

func TestSetHealthRefuses(t *testing.T) {
	srv := catalogServer()
	defer srv.Close()
	for _, bad := range [][3]string{{"nope", "", "passing"}, {"web-1", "nope", "passing"}, {"web-1", "web", "fine"}, {"web-1", "serfHealth", "passing"}} {
		func() {
			defer func() {
				if recover() == nil {
					t.Errorf("SetHealth takes %q", bad)
				}
			}()
			srv.SetHealth(bad[0], bad[1], bad[2])
		}()
	}
	srv.SetHealth("web-1", "web", "warning") // the lock is free again
}
