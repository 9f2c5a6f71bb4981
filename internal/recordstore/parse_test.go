package recordstore

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode"

	"github.com/hashicorp/consul/api"
)

const (
	sampleUUID   = "b0366596-e2a0-171c-ef02-4ae5490f6a53"
	sampleDigest = "529f606c9f728235"
	sampleTime   = "2000-01-01T00:00:00Z"
)

// failedRecord returns the values of an intact record by their keys. Its run has succeeded on the node "a",
// and has failed on "b".
func failedRecord() map[string]string {
	return map[string]string{
		headKey: `{"Version":6,"ID":"` + testID + `","User":"alice","RunName":"` + sampleUUID + `",` +
			`"Salt":"AA==","Checksum":"AA==","Created":"` + sampleTime + `","TTL":3600000000000}`,
		lockKey: "",
		summaryKey: `{"Updated":"` + sampleTime + `","Counts":{"failed":1,"succeeded":1},` +
			`"Batch":1,"Batches":2}`,
		callsFolder + sampleDigest: `{"Options":[{"Name":"WithBatches","Values":["1","2"]}],` +
			`"Selection":"` + sampleDigest + `","Service":"web","InstanceIDs":"^w","Group":"g"}`,
		targetsFolder + "0": `[{"Selections":["` + sampleDigest + `"],"State":"down","MaxNodes":2,` +
			`"Reason":{"Code":"agent_down"},"Baseline":{"Passing":1},"WasListed":true,"Names":["a","b"]},` +
			`{"WasExcluded":true,"Names":["c"]}]`,
		nodeKey("a"): `{"State":"exited","AlsoVerified":true,"Acked":1,"Call":"` + sampleDigest + `"}`,
		nodeKey("b"): `{"State":"exited","ExitCode":3,"Reasons":[{"Code":"survivors","Detail":"x"}]}`,
	}
}

// parseValues parses a record that has these values by their keys, as Consul would list them. A session holds
// each key under gates/.
func parseValues(values map[string]string) (Contents, error) {
	l := layout{prefix: testPrefix, name: recordName(testID)}

	var pairs api.KVPairs
	for i, key := range slices.Sorted(maps.Keys(values)) {
		pair := &api.KVPair{
			Key:         l.key(key),
			Value:       []byte(values[key]),
			CreateIndex: uint64(i + 1),
			ModifyIndex: uint64(i + 1),
		}
		if strings.HasPrefix(key, gatesFolder) {
			pair.Session = sampleUUID
		}
		pairs = append(pairs, pair)
	}
	return parseContents(l, pairs)
}

// Whatever is written to one key of a record, no node gets the command twice, and a failed run does not look
// like a success. Damage gives ErrInvalid, texts stay within their limits, and calls can write what they have
// read.
func FuzzForgedKeyLosesNoNodeAndHidesNoFailure(f *testing.F) {
	const check = `{"ID":"web","Status":"critical","Output":"no"}`

	seeds := failedRecord()
	seeds[lockKey] = `{"Session":"` + sampleUUID + `","Call":"` + sampleDigest + `","Successor":"YQ=="}`
	seeds[stopKey] = `{"User":"bob","Reason":"why","At":"` + sampleTime + `","Successor":"YQ=="}`
	seeds[gatesFolder+"x"] = `{"For":"health","Node":"a","Check":` + check + `,"Until":"` + sampleTime + `"}`
	seeds[nodeKey("B")] = `{"State":"exited","Unhealthy":` + check + `}`
	seeds[nodesFolder+"\x1b[2J"] = `{}`
	for _, key := range slices.Sorted(maps.Keys(seeds)) {
		f.Add(key, seeds[key])
		f.Add(key, "null")
		f.Add(key, "[null]")
	}
	f.Add(nodeKey("b"), `{"State":"exited"}`)
	f.Add(headKey, strings.Replace(seeds[headKey], sampleUUID, "$(reboot)", 1))
	f.Add(headKey, strings.Replace(seeds[headKey], `"TTL"`, `"KeepUntil":"`+sampleTime+`","TTL"`, 1))
	f.Add(headKey, strings.Replace(seeds[headKey], "alice", longText, 1))
	f.Add(stopKey, strings.Replace(seeds[stopKey], "why", longText, 1))
	f.Add(stopKey, `{"At":"2000-01-01T00:00:00+24:00"}`) // JSON decodes these zones, but does not encode them
	f.Add(stopKey, `{"At":"2000-01-01T00:00:00-23:60"}`)
	f.Add(summaryKey, strings.Replace(seeds[summaryKey], `"failed":1`, `"failed":-1,"later":1`, 1))
	f.Add(targetsFolder+"1", strings.Replace(seeds[targetsFolder+"0"], `"MaxNodes":2`, `"Names":["d"]`, 1))

	intact, err := parseValues(failedRecord())
	if err := errors.Join(err, intact.checkIntact()); err != nil {
		f.Fatalf("got the error %v without a forged key, want none", err)
	}

	f.Fuzz(func(t *testing.T, key, value string) {
		values := failedRecord()
		values[key] = value

		c, err := parseValues(values)
		if err != nil {
			checkEqual(t, "the key that makes the record unusable", key, headKey)
			checkDamageError(t, err)
			return
		}

		checkEqual(t, "a has acked", c.HasAcked("a"), true)
		checkEqual(t, "b has acked", c.HasAcked("b"), true)
		checkEqual(t, "is stopped", c.IsStopped(), key == stopKey)
		checkEqual(t, "the name of the run is a UUID", uuidPattern.MatchString(c.Head.RunName), true)

		status := fullStatus(&c)
		checkTextsAreWithinLimits(t, status)
		if err := c.checkIntact(); err != nil {
			checkDamageError(t, err)
		} else {
			status.Conclude()
			checkEqual(t, "all nodes have succeeded", status.Counts.haveAllSucceeded(), false)
		}

		checkCanBeWrittenAgain(t, &c)
	})
}

// checkDamageError checks that err is ErrInvalid, with a text that is safe to print.
func checkDamageError(t *testing.T, err error) {
	t.Helper()

	checkError(t, err, ErrInvalid)
	checkAtMost(t, "the length of the error", len(err.Error()), 5*maxTextLength) // an escape takes four bytes
	if strings.ContainsFunc(err.Error(), unicode.IsControl) {
		t.Errorf("got the error %q, want no control characters", err)
	}
}

// checkTextsAreWithinLimits checks the texts that a reader shows.
func checkTextsAreWithinLimits(t *testing.T, status *Status) {
	t.Helper()

	texts := []string{status.User, status.Reason, status.Wait.Node}
	if stop := status.Stop; stop != nil {
		texts = append(texts, stop.User, stop.Reason, string(stop.Successor))
	}
	if check := status.Wait.Check; check != nil {
		texts = append(texts, check.ID, check.Status, check.Output)
	}
	for _, n := range status.Nodes {
		for _, reason := range n.Reasons {
			texts = append(texts, string(reason.Code), reason.Detail)
		}
		if check := n.Verdict.Check; check != nil {
			texts = append(texts, check.ID, check.Status, check.Output)
		}
	}

	for _, text := range texts {
		checkAtMost(t, fmt.Sprintf("the length of %.20q", text), len(text), maxTextLength)
	}
}

// checkCanBeWrittenAgain builds the values that calls derive from what they have read, and checks that
// a reader would find the same nodes in them.
func checkCanBeWrittenAgain(t *testing.T, c *Contents) {
	t.Helper()

	values := map[string]string{
		headKey:    string(marshal(c.Head)),
		summaryKey: string(marshal(c.summarize(time.Now()))),
	}
	for _, n := range c.Acked {
		values[n.key()] = string(n.value())
	}
	for _, p := range c.targets.pages {
		values[p.key] = string(p.value())
	}
	for digest, call := range c.calls {
		values[callsFolder+digest] = string(marshal(call))
	}
	for _, op := range supersedeOps(&Predecessor{ID: testID, Contents: c}, Call{ID: "next"}) {
		if op.Key == c.layout.key(stopKey) {
			values[stopKey] = string(op.Value)
		}
	}

	again, err := parseValues(values)
	must(t, err)
	checkEqual(t, "the nodes, written again", again.AckedNames(), c.AckedNames())
	checkEqual(t, "the successor", string(again.StoppedBy.Successor), "next")
	if c.damagedKey == "" {
		checkEqual(t, "the counts, written again", again.count(), c.count())
	}
}
