// Package catalogfault alters what the catalog and health endpoints of an exectest server report
// about a node, so that tests can reproduce the inconsistencies that a real catalog sometimes has.
// Each function returns a fault for [exectest.Server.Fault].
package catalogfault

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"

	"github.com/consulexec/consulexec/exectest"
)

// OldEntry simulates a renamed node whose catalog entry still shows the name old, while its health
// checks already show the new name.
func OldEntry(name, old string) exectest.Fault {
	const format = `"Node":%q,"Address"`
	return replace(fmt.Sprintf(format, name), fmt.Sprintf(format, old))
}

// OldName replaces a node's name with old in every catalog and health response.
func OldName(name, old string) exectest.Fault {
	const format = `"Node":%q`
	return replace(fmt.Sprintf(format, name), fmt.Sprintf(format, old))
}

// NoIDs removes the IDs of all nodes. In a real catalog, an external node (one that is registered
// without an agent) may have no ID.
func NoIDs() exectest.Fault {
	return replace(`{"ID":`, `{"Unknown":`)
}

// MarkedExternal marks the nodes whose metadata contains the given key and value as external. It
// replaces that pair with "external-node": "true".
func MarkedExternal(key, value string) exectest.Fault {
	return replace(fmt.Sprintf("%q:%q", key, value), `"external-node":"true"`)
}

// SyncedKey is the key of the metadata that marks a node as synced for [Unsynced].
const SyncedKey = "has-synced"

// Unsynced makes the nodes without [SyncedKey] look like agents that have just joined, whose metadata
// the catalog lacks. It does so by using that key in place of Consul's own, consul-network-segment.
func Unsynced() exectest.Fault {
	const segmentKey = "consul-network-segment"
	swap := strings.NewReplacer(segmentKey, SyncedKey, SyncedKey, segmentKey).Replace

	fault := rewrite(func(body []byte) []byte { return []byte(swap(string(body))) })
	swapAnswer := fault.Do
	fault.Do = func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		r = r.Clone(r.Context())
		r.URL.RawQuery = swap(r.URL.RawQuery)
		swapAnswer(w, r, next)
	}
	return fault
}

// NoAgentCheck removes the serfHealth check of the named nodes from every list in a response. That
// check shows whether a node's agent is alive.
func NoAgentCheck(names ...string) exectest.Fault {
	isRemoved := func(item any) bool {
		fields, _ := item.(map[string]any)
		node, _ := fields["Node"].(string)
		return fields["CheckID"] == "serfHealth" && slices.Contains(names, node)
	}

	return rewrite(func(body []byte) []byte {
		var list []any
		if json.Unmarshal(body, &list) != nil {
			return body // the body is not a JSON array
		}

		for _, item := range list {
			fields, _ := item.(map[string]any)
			if checks, hasChecks := fields["Checks"].([]any); hasChecks {
				fields["Checks"] = slices.DeleteFunc(checks, isRemoved)
			}
		}
		body, _ = json.Marshal(slices.DeleteFunc(list, isRemoved)) // cannot fail for parsed JSON
		return body
	})
}

func replace(old, replacement string) exectest.Fault {
	return rewrite(func(body []byte) []byte {
		return bytes.ReplaceAll(body, []byte(old), []byte(replacement))
	})
}

// rewrite returns a fault that applies edit to the response body of each request that matches isList.
func rewrite(edit func(body []byte) []byte) exectest.Fault {
	do := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		answer := httptest.NewRecorder()
		next.ServeHTTP(answer, r)

		maps.Copy(w.Header(), answer.Header())
		w.Header().Del("Content-Length")
		w.WriteHeader(answer.Code)
		w.Write(edit(answer.Body.Bytes()))
	}
	return exectest.Fault{Match: isList, Do: do}
}

func isList(r *http.Request) bool {
	section, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/v1/"), "/")
	return section == "catalog" || section == "health" || section == "internal"
}
