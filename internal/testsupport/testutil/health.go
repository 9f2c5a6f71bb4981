package testutil

import (
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/exectest"
)

// EditChecks returns a fault that changes the checks in answers about the health of a service. The
// services of exectest always have a check, without an interval, so tests need this to get others.
// edit may modify a check, or return false to remove it.
func EditChecks(edit func(check *api.HealthCheck) (keep bool)) exectest.Fault {
	rewrite := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		answer := httptest.NewRecorder()
		next.ServeHTTP(answer, r)

		body := answer.Body.Bytes()
		var entries []api.ServiceEntry
		if json.Unmarshal(body, &entries) == nil {
			isRemoved := func(check *api.HealthCheck) bool { return !edit(check) }
			for i := range entries {
				entries[i].Checks = slices.DeleteFunc(entries[i].Checks, isRemoved)
			}
			body, _ = json.Marshal(entries)
		}

		maps.Copy(w.Header(), answer.Header())
		w.Header().Del("Content-Length")
		w.WriteHeader(answer.Code)
		w.Write(body)
	}
	return exectest.Fault{Match: exectest.Path(http.MethodGet, "/v1/health/service/"), Do: rewrite}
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
			check.Definition.IntervalDuration = interval
		}
		return true
	})
}

func isServiceCheckOn(check *api.HealthCheck, nodes []string) bool {
	return check.CheckID == "service:"+check.ServiceID && (nodes == nil || slices.Contains(nodes, check.Node))
}
