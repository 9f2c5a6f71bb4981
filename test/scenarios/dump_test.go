package scenarios

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/caller"
	"github.com/consulexec/consulexec/internal/recordstore"
)

// This file moves records between a cluster and the files of released_records_test.go.

var addRecords = flag.Bool("add-records", false, "write the released records that have no file yet")

// A dump is what Consul has of runID: its record, the entries in the indexes, the acks that are not in
// the record yet, and the sessions of its callers. It also has the deploy group, and its other runs.
type dump struct {
	Sessions []dumpedSession `json:",omitempty"`
	Keys     []dumpedKey     // in the order of their creation
}

type dumpedSession struct {
	ID       string
	Name     string
	Behavior string
	TTL      string
}

type dumpedKey struct {
	Key     string
	Session string          `json:",omitempty"` // that holds it
	JSON    json.RawMessage `json:",omitempty"` // the value
	Text    string          `json:",omitempty"` // the value, if it is not JSON
}

// In a dump, these stand for whoever has taken it.
const (
	dumpUser    = "deploy@ops-1"
	dumpProcess = "ops-1[4242] 0123456789abcdef"
)

var (
	userPattern = regexp.MustCompile(`"[^"@]*@` + regexp.QuoteMeta(caller.Hostname()))
	uuidPattern = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)
)

// realIterations is the cost of a checksum before TestMain lowers it.
var realIterations = recordstore.Iterations

// realChecksums caches checksums by their payload and salt. Several tests load each stored record.
var realChecksums sync.Map

// useRealChecksums restores realIterations for a test, which must not be parallel.
func useRealChecksums(t *testing.T) {
	lowered := recordstore.Iterations
	compute := recordstore.ChecksumOf
	t.Cleanup(func() {
		recordstore.Iterations = lowered
		recordstore.ChecksumOf = compute
	})

	recordstore.Iterations = realIterations
	recordstore.ChecksumOf = func(payload, salt []byte) []byte {
		key := [2]string{string(payload), string(salt)}
		if sum, isCached := realChecksums.Load(key); isCached {
			return sum.([]byte)
		}

		sum := compute(payload, salt)
		realChecksums.Store(key, sum)
		return sum
	}
}

// must stops a test that cannot be set up.
func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// belongsToRecord reports whether a key is of a run in a dump.
func belongsToRecord(key string) bool {
	isOf := func(id string) bool { return strings.Contains(key, path.Base(recordFolderOf(id))) }
	return isOf(runID) || isOf(earlierID) || isOf(undoID) || strings.HasSuffix(key, "/ack")
}

// takeDump returns what the cluster has of runID.
func (c *cluster) takeDump() dump {
	var d dump

	sessions, _, err := c.Client().Session().List(nil)
	must(c.t, err)
	for _, s := range sessions {
		name := strings.Replace(s.Name, caller.Name(), dumpProcess, 1)
		d.Sessions = append(d.Sessions, dumpedSession{ID: s.ID, Name: name, Behavior: s.Behavior, TTL: s.TTL})
	}

	pairs, _, err := c.Client().KV().List("", nil)
	must(c.t, err)
	slices.SortStableFunc(pairs, func(a, b *api.KVPair) int {
		return cmp.Compare(a.CreateIndex, b.CreateIndex)
	})
	for _, pair := range pairs {
		if !belongsToRecord(pair.Key) && !strings.HasPrefix(pair.Key, "_rexec/ids/groups/") {
			continue
		}

		key := dumpedKey{Key: pair.Key, Session: pair.Session}
		if json.Valid(pair.Value) {
			key.JSON = userPattern.ReplaceAll(pair.Value, []byte(`"`+dumpUser))
		} else {
			key.Text = string(pair.Value)
		}
		d.Keys = append(d.Keys, key)
	}
	return d
}

// restoreDump replaces all sessions and keys of the cluster. It has to change two kinds of UUID: Consul
// chooses those of sessions, and the nodes know each run by the name in the cluster's own record.
func (c *cluster) restoreDump(d dump) {
	var oldAndNew []string
	ownNames := c.takeDump().runNames(c.t)
	for head, name := range d.runNames(c.t) {
		oldAndNew = append(oldAndNew, name, ownNames[head])
	}

	c.destroySessions()
	c.deleteKeys()
	time.Sleep(time.Second) // for the lock delay of those sessions

	client := c.Client()
	for _, s := range d.Sessions {
		entry := &api.SessionEntry{Name: s.Name, Behavior: s.Behavior, TTL: s.TTL, LockDelay: time.Nanosecond}
		id, _, err := client.Session().Create(entry, nil)
		must(c.t, err)
		oldAndNew = append(oldAndNew, s.ID, id)
	}
	rename := strings.NewReplacer(oldAndNew...).Replace

	for _, key := range d.Keys {
		value := []byte(rename(string(key.JSON) + key.Text))
		if key.Session == "" {
			c.Put(rename(key.Key), value)
			continue
		}

		pair := &api.KVPair{Key: rename(key.Key), Value: value, Session: rename(key.Session)}
		isLocked, _, err := client.KV().Acquire(pair, nil)
		if !isLocked {
			c.t.Fatalf("cannot lock %s: %v", pair.Key, err)
		}
	}
}

// runNames returns the names by which the nodes know the runs, by the keys of their heads.
func (d dump) runNames(t *testing.T) map[string]string {
	names := make(map[string]string)
	for _, key := range d.Keys {
		if path.Base(key.Key) != "head" {
			continue
		}

		var head struct{ RunName string }
		must(t, json.Unmarshal(key.JSON, &head))
		names[key.Key] = head.RunName
	}
	return names
}

func dumpPath(name string) string {
	return filepath.Join("testdata", "records", "v6", name+".json")
}

func readDump(t *testing.T, name string) dump {
	text, err := os.ReadFile(dumpPath(name))
	must(t, err)

	var d dump
	must(t, json.Unmarshal(text, &d))
	return d
}

// addDump writes a file, unless it exists: a released record never changes.
func addDump(t *testing.T, name string, d dump) {
	if _, err := os.Stat(dumpPath(name)); err == nil {
		return
	}

	text, err := json.MarshalIndent(d, "", "\t")
	must(t, err)
	must(t, os.WriteFile(dumpPath(name), append(text, '\n'), 0o644))
}

// variableFields are random, or depend on the timing of requests.
var variableFields = []string{
	"Salt", "Checksum", "Session", "Process", "Write", "Detail",
	"Created", "Updated", "KeepUntil", "At", "Acked", "Ended", "Until",
}

// facts lists what is the same in each record with the same history: a line for each session, each key,
// and each value in its JSON. Of variableFields it has only the type.
func (d dump) facts(t *testing.T) []string {
	var facts []string
	for _, s := range d.Sessions {
		facts = append(facts, fmt.Sprintf("the session %q with the behavior %s", s.Name, s.Behavior))
	}

	for _, key := range d.Keys {
		facts = append(facts, fmt.Sprintf("%s = %q, held by %q", key.Key, key.Text, key.Session))
		if key.JSON == nil {
			continue
		}

		var value any
		must(t, json.Unmarshal(key.JSON, &value))
		walkJSON(key.Key, value, func(place string, value any) {
			facts = append(facts, fmt.Sprintf("%s is a %T", place, value))
			switch value.(type) {
			case string, float64, bool:
				if !slices.Contains(variableFields, path.Base(place)) {
					facts = append(facts, fmt.Sprintf("%s = %v", place, value))
				}
			}
		})
	}

	for i, fact := range facts {
		facts[i] = uuidPattern.ReplaceAllString(fact, "UUID")
	}
	return facts
}

// walkJSON visits all that is in a decoded value, and then the value. A place is a path of names and
// indexes, with slashes.
func walkJSON(place string, value any, visit func(place string, value any)) {
	switch value := value.(type) {
	case map[string]any:
		for name, field := range value {
			walkJSON(place+"/"+name, field, visit)
		}
	case []any:
		for i, element := range value {
			walkJSON(fmt.Sprint(place, "/", i), element, visit)
		}
	}
	visit(place, value)
}

// addUnknownKeysAndFields adds a field to every object of a record, a key below each of its keys, and
// some beside them.
func addUnknownKeysAndFields(t *testing.T, d *dump) {
	addField := func(place string, value any) {
		object, isObject := value.(map[string]any)
		isMap := path.Base(place) == "Counts" || path.Base(place) == "Unhealthy" // its names are data
		if isObject && !isMap {
			object["Novelty"] = map[string]any{"Of": []any{"a later release", 1}}
		}
	}

	added := []string{
		recordFolder() + "novelty", recordFolder() + "novelties/1", recordFolder() + "stopwatch",
		"_rexec/ids/novelties/1",
	}
	for i, key := range d.Keys {
		if strings.HasPrefix(key.Key, recordFolder()) {
			added = append(added, key.Key+"/novelty")
		}
		if key.JSON == nil {
			continue
		}

		var value any
		must(t, json.Unmarshal(key.JSON, &value))
		walkJSON(key.Key, value, addField)
		text, err := json.Marshal(value)
		must(t, err)
		d.Keys[i].JSON = text
	}

	for _, key := range added {
		d.Keys = append(d.Keys, dumpedKey{Key: key, Text: "of a later release"})
	}
}
