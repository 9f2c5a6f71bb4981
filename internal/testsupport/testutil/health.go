package testutil

import (
	"bytes"
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/exectest"
)

// RewriteChecks returns a fault that replaces the checks of each entry in the answers that list
// services with their checks. The services of exectest always have one check, without a type or an
// interval, so tests need this to get others.
func RewriteChecks(rewrite func(api.HealthChecks) api.HealthChecks) exectest.Fault {
	return rewriteServices(func(body []byte) []byte {
		var entries []map[string]json.RawMessage
		if json.Unmarshal(body, &entries) != nil {
			return body
		}

		for _, entry := range entries {
			var checks api.HealthChecks
			if json.Unmarshal(entry["Checks"], &checks) == nil {
				entry["Checks"], _ = json.Marshal(rewrite(checks))
			}
		}
		body, _ = json.Marshal(entries)
		return body
	})
}

// EditChecks is like RewriteChecks. edit may modify a check, or return false to remove it.
func EditChecks(edit func(check *api.HealthCheck) (keep bool)) exectest.Fault {
	return RewriteChecks(func(checks api.HealthChecks) api.HealthChecks {
		return slices.DeleteFunc(checks, func(check *api.HealthCheck) bool { return !edit(check) })
	})
}

// ChecksWithFields is like RewriteChecks, for the fields that package api does not know. It replaces
// the type of every check with fields, such as `"Type":"ttl","Interval":""`.
func ChecksWithFields(fields string) exectest.Fault {
	return rewriteServices(func(body []byte) []byte {
		return bytes.ReplaceAll(body, []byte(`"Type":""`), []byte(fields))
	})
}

func rewriteServices(rewrite func(body []byte) []byte) exectest.Fault {
	do := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		answer := httptest.NewRecorder()
		next.ServeHTTP(answer, r)

		maps.Copy(w.Header(), answer.Header())
		w.Header().Del("Content-Length")
		w.WriteHeader(answer.Code)
		w.Write(rewrite(answer.Body.Bytes()))
	}
	return exectest.Fault{Match: ListsServices, Do: do}
}

// ListsServices reports whether a request reads services together with their checks.
func ListsServices(r *http.Request) bool {
	return strings.HasPrefix(r.URL.Path, "/v1/health/service/") || r.URL.Path == "/v1/internal/ui/nodes"
}

// SecondCheck returns a fault that gives each service on these nodes, or on all if there are none,
// another HTTP check. Like a check that has not run yet, it has no output.
func SecondCheck(id string, interval time.Duration, status string, nodes ...string) exectest.Fault {
	return RewriteChecks(func(checks api.HealthChecks) api.HealthChecks {
		for _, check := range checks {
			if isServiceCheckOn(check, nodes) {
				second := *check
				second.CheckID = id
				second.Type = "http"
				second.Status = status
				second.Definition.IntervalDuration = interval
				checks = append(checks, &second)
			}
		}
		return checks
	})
}

// WithoutChecks returns a fault that removes the checks of the services on these nodes, or on all if
// there are none. A service can still be in maintenance.
func WithoutChecks(nodes ...string) exectest.Fault {
	return EditChecks(func(check *api.HealthCheck) bool { return !isServiceCheckOn(check, nodes) })
}

// ChecksEvery returns a fault that gives an interval to the checks of the services on these nodes,
// or on all if there are none. The checks have Consul's default timeout of 10 s.
func ChecksEvery(interval time.Duration, nodes ...string) exectest.Fault {
	return EditChecks(func(check *api.HealthCheck) bool {
		if isServiceCheckOn(check, nodes) {
			check.Type = "http"
			check.Definition.IntervalDuration = interval
		}
		return true
	})
}

func isServiceCheckOn(check *api.HealthCheck, nodes []string) bool {
	return check.CheckID == "service:"+check.ServiceID && (nodes == nil || slices.Contains(nodes, check.Node))
}
