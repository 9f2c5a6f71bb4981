//go:build long

package integration

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/consul/api"
)

// This file has those tests of TestRecipesAndAdviceProtectADamagedFleet that name their service.

// The service answers 503 after its restart, and Consul repeats the check's URL in the check's output.
func (d damagedFleet) testSecretsOfACheck(t *testing.T) {
	const service, password, key = "guarded", "hunter2", "opensesame"

	var isBroken atomic.Bool
	endpoint := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if isBroken.Load() {
			http.Error(w, "starting", http.StatusServiceUnavailable)
		}
	}))
	defer endpoint.Close()
	address := endpoint.Listener.Addr().String()

	client := d.cluster.Client("app-1")
	check := &api.AgentServiceCheck{
		HTTP:     "http://monitor:" + password + "@" + address + "/health?key=" + key,
		Interval: "1s",
		Timeout:  "2s",
	}
	err := client.Agent().ServiceRegister(&api.AgentServiceRegistration{Name: service, Check: check})
	if err != nil {
		t.Fatal(err)
	}
	defer d.deregister(t, service, "app-1") // before the endpoint gives up its port
	waitForCheckStatus(t, client, "app-1", "service:"+service, api.HealthPassing)

	script := pooledService{name: service}.readCall(t, "-id=deploy-57", "-id="+service, "v2", patchDeadline)
	deploy := d.newPatchOf(t, replaceOnce(t, script, "-min-available=50%", "-min-available=0"))
	deploy.effect = func(node string) {
		isBroken.Store(true)
		waitForCheckStatus(t, client, node, "service:"+service, api.HealthCritical)
	}

	quoted := "http://***@" + address + "/health?***"
	texts := map[string]string{"the log": deploy.call(t, "-verbose").check(t, 2, quoted)}
	pairs, _, err := client.KV().List("_rexec/ids/", nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, pair := range pairs {
		texts["the record"] += string(pair.Value)
	}

	for name, text := range texts {
		hasSecret := strings.Contains(text, password) || strings.Contains(text, key)
		if hasSecret || !strings.Contains(text, quoted) {
			t.Errorf("want %s to quote %s, and no secret, got:\n%s", name, quoted, text)
		}
	}
}

// Without app-3, the catalog shows the service as an intact pair, of which a floor of 50% would spare one.
func (d damagedFleet) testRollbackAfterDeregistration(t *testing.T) {
	s := pooledService{damagedFleet: d, name: "transient"}
	nodes := []string{"app-1", "app-2", "app-3"}
	d.register(t, s.name, nodes...)
	d.newPatchOf(t, s.readCall(t, "-id=deploy-57", "-id="+s.name, "v2", patchDeadline)).call(t).check(t, 0)

	d.deregister(t, s.name, "app-3")
	undo := d.newPatchOf(t, s.readRollback(t, patchDeadline))
	undo.effect = func(node string) { d.register(t, s.name, node) }

	undo.call(t).check(t, 0, "batch 1 of 3: app-3\n", "batch 2 of 3: app-1\n")
	undo.starts.checkStartedOnceOn(t, nodes...)
}
