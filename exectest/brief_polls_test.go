package exectest

// This file has the parts of TestConformance on which brief polls for health rely. Such a poll reads only
// the failing checks, and learns from an index whether a node or a service has come or gone.

import (
	"net/url"
	"strconv"

	"github.com/hashicorp/consul/api"
)

// moved says which indexes a change has moved.
type moved struct {
	registrations bool // that of catalog/services with node-meta
	checks        bool // that of health/state
}

// An indexWatch remembers the indexes that it has read last.
type indexWatch struct {
	c             apiTester
	registrations string
	checks        string
}

func watchIndexes(c apiTester) *indexWatch {
	return &indexWatch{
		c:             c,
		registrations: c.send("GET catalog/services?consistent&node-meta=unused:unused#X-Consul-Index"),
		checks:        c.send(checksOf("== `unused`", api.HealthWarning) + "#X-Consul-Index"),
	}
}

// expect checks which indexes have moved since they were last read, and that the lists of warning and of
// critical checks have the same one.
func (w *indexWatch) expect(change string, want moved) {
	w.c.t.Helper()
	now := watchIndexes(w.c)

	got := moved{registrations: now.registrations != w.registrations, checks: now.checks != w.checks}
	if got != want {
		w.c.t.Errorf("%s: the indexes that have moved are %+v, want %+v", change, got, want)
	}
	w.c.expect("GET health/state/critical?consistent#X-Consul-Index", now.checks)
	*w = *now
}

// checksOf returns a request for the checks with a status that belong to a node or to one service.
// test is the operator and the value that the name of the service must satisfy.
func checksOf(test, status string) string {
	filter := `ServiceID == "" or ServiceName ` + test
	return "GET health/state/" + status + "?consistent&filter=" + url.QueryEscape(filter)
}

func conformIndexes(c apiTester, control controls) {
	control.setInstances(c)
	indexes := watchIndexes(c)

	c.save("session", "PUT session/create#ID")
	c.expect("PUT kv/key?acquire=$session", "true")
	c.expect("PUT session/destroy/$session", "true")
	indexes.expect("a session and a key were written", moved{})

	control.setInstances(c, "cache-1")
	indexes.expect("a service's first instance was registered", moved{registrations: true, checks: true})
	control.setInstances(c)
	indexes.expect("a service's last instance was deregistered", moved{registrations: true, checks: true})

	// The node "old" has this service too.
	control.addService(c, "web", "web")
	indexes.expect("a second instance was registered", moved{registrations: true, checks: true})
	for _, status := range []string{api.HealthWarning, api.HealthCritical, api.HealthPassing} {
		control.setStatus(c, "web", status)
		indexes.expect("a check has become "+status, moved{checks: true})
	}

	control.setMaintenance(c, "web", true)
	indexes.expect("an instance's maintenance has begun", moved{checks: true})
	control.setMaintenance(c, "web", false)
	indexes.expect("an instance's maintenance has ended", moved{checks: true})

	control.setMaintenance(c, "", true)
	indexes.expect("a node's maintenance has begun", moved{checks: true})
	control.setMaintenance(c, "", false)
	indexes.expect("a node's maintenance has ended", moved{registrations: true, checks: true})

	control.setInstances(c)
	indexes.expect("one of two instances was deregistered", moved{registrations: true, checks: true})
}

func conformFailingChecks(c apiTester, control controls) {
	const (
		fields = "#Node,CheckID"
		isWeb  = "matches `(?i)^Web$`"
	)
	control.setInstances(c)

	control.addService(c, "w", "web")
	c.expect(checksOf(isWeb, api.HealthWarning), "[]")
	c.expect(checksOf(isWeb, api.HealthCritical)+fields, "old serfHealth; web-1 service:w")
	c.expect(checksOf("== `WEB`", api.HealthCritical)+fields, "old serfHealth")

	control.setStatus(c, "w", api.HealthWarning)
	control.setMaintenance(c, "w", true)
	c.expect(checksOf(isWeb, api.HealthWarning)+fields, "web-1 service:w")
	c.expect(checksOf(isWeb, api.HealthCritical)+fields, "old serfHealth; web-1 _service_maintenance:w")
}

// Strings in a filter are those of Go, except that even an escaped double quote ends one.
func conformQuotedNames(c apiTester, control controls) {
	const (
		name    = "a\"b`c\\d"
		refusal = "500 …Failed to create boolean expression evaluator…"
	)
	control.setInstances(c)
	control.addService(c, "odd", name)

	c.expect(checksOf("== \"a\\x22b`c\\\\d\"", api.HealthCritical)+"#CheckID", "serfHealth; service:odd")
	c.expect(checksOf("== "+strconv.Quote(name), api.HealthCritical), refusal)
	c.expect(checksOf("== `"+name+"`", api.HealthCritical), refusal)
}

// registerExtra begins a request that registers the node "extra". It lacks the closing brace.
const registerExtra = `PUT catalog/register {"Node":"extra","Address":"127.0.0.8"`

// checkIndexesOfCatalogWrites is only for real agents.
func checkIndexesOfCatalogWrites(c apiTester) {
	const (
		deregister = `PUT catalog/deregister {"Node":"extra"`
		service    = `,"Service":{"Service":"web"}`
	)
	indexes := watchIndexes(c)
	write := func(request string, want moved) {
		c.t.Helper()
		c.expect(request, "true")
		indexes.expect(request, want)
	}

	write(registerExtra+`}`, moved{registrations: true})
	write(deregister+`}`, moved{registrations: true})

	// Whenever an agent syncs a check, it registers the node and the service again.
	write(registerExtra+service+`}`, moved{registrations: true})
	write(registerExtra+service+`}`, moved{})
	write(registerExtra+service+`,"Check":{"Name":"a","ServiceID":"web"}}`, moved{checks: true})
	write(registerExtra+service+`,"Check":{"Name":"a","ServiceID":"web","Output":"x"}}`, moved{checks: true})
	write(deregister+`,"CheckID":"a"}`, moved{checks: true})

	write(registerExtra+`,"Check":{"Name":"serfHealth"}}`, moved{checks: true})
	write(deregister+`,"CheckID":"serfHealth"}`, moved{registrations: true, checks: true})
}

// checkListsOfUnusualChecks shows which failing checks a brief poll can miss. It is only for real agents.
func checkListsOfUnusualChecks(c apiTester) {
	const ofExtra = "?filter=Node==extra#CheckID"

	c.expect(registerExtra+`,"Check":{"Name":"unknown","Status":"unknown"}}`, "true")
	c.expect(registerExtra+`,"Check":{"Name":"capitals","Status":"CRITICAL"}}`, "true")
	c.expect("GET health/state/warning"+ofExtra, "")
	c.expect("GET health/state/critical"+ofExtra, "capitals", "")

	// A check keeps the old name of its service until it is written again.
	c.expect(registerExtra+`,"Service":{"ID":"s","Service":"before"}}`, "true")
	c.expect(registerExtra+`,"Check":{"Name":"renamed","ServiceID":"s"}}`, "true")
	c.expect(registerExtra+`,"Service":{"ID":"s","Service":"after"}}`, "true")
	c.expect("GET health/state/critical?filter=CheckID==renamed#ServiceName", "before")
}
