// Package catalogfault makes the lists of exectest's catalog disagree about a node, as those of a real one
// do at times. Each function returns a fault for [exectest.Server.Fault].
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

// OldEntry leaves an old name in a node's entry, while its checks have the new one.
func OldEntry(name, old string) exectest.Fault {
	const format = `"Node":%q,"Address"`
	return replace(fmt.Sprintf(format, name), fmt.Sprintf(format, old))
}

// OldName gives a node an old name in all lists.
func OldName(name, old string) exectest.Fault {
	const format = `"Node":%q`
	return replace(fmt.Sprintf(format, name), fmt.Sprintf(format, old))
}

// NoIDs removes the IDs of all nodes, which external ones need not have.
func NoIDs() exectest.Fault {
	return replace(`{"ID":`, `{"Unknown":`)
}

// MarkedExternal replaces a pair of the metadata of nodes by the one that marks them as external.
func MarkedExternal(key, value string) exectest.Fault {
	return replace(fmt.Sprintf("%q:%q", key, value), `"external-node":"true"`)
}

// NoAgentCheck removes the check serfHealth of these nodes from all lists.
func NoAgentCheck(names ...string) exectest.Fault {
	isRemoved := func(item any) bool {
		fields, _ := item.(map[string]any)
		node, _ := fields["Node"].(string)
		return fields["CheckID"] == "serfHealth" && slices.Contains(names, node)
	}

	return rewrite(func(body []byte) []byte {
		var list []any
		if json.Unmarshal(body, &list) != nil {
			return body // it is no list
		}

		for _, item := range list {
			fields, _ := item.(map[string]any)
			if checks, hasChecks := fields["Checks"].([]any); hasChecks {
				fields["Checks"] = slices.DeleteFunc(checks, isRemoved)
			}
		}
		body, _ = json.Marshal(slices.DeleteFunc(list, isRemoved)) // it has just been parsed
		return body
	})
}

func replace(old, replacement string) exectest.Fault {
	return rewrite(func(body []byte) []byte {
		return bytes.ReplaceAll(body, []byte(old), []byte(replacement))
	})
}

// rewrite returns a fault that edits the body of each list.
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
