package exectest

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"
)

func TestEventFiltersMatchNameServiceIDAndTag(t *testing.T) {
	web := &node{name: "web-1", consulServer: true, services: []service{
		{id: "api-1", name: "api", tags: []string{"blue", "v1"}},
		{id: "db-1", name: "postgres"},
	}}

	tests := []struct {
		name               string
		node, service, tag string // the event's filters
		want               bool
	}{
		{name: "no filter", want: true},
		{name: "part of the name", node: "eb", want: true},
		{name: "anchored part of the name", node: "^eb", want: false},
		{name: "one of two names", node: "^(web-1|web-2)$", want: true},
		{name: "part of a service ID", service: "api", want: true},
		{name: "whole service ID", service: "^api-1$", want: true},
		{name: "service name instead of ID", service: "postgres", want: false},
		{name: "service that is only in the catalog", service: "consul", want: false},
		{name: "part of a tag", service: "api", tag: "bl", want: true},
		{name: "missing tag", service: "api", tag: "green", want: false},
		{name: "tag of another service", service: "db", tag: "blue", want: false},
		{name: "tag of one of two services", service: "-1", tag: "v1", want: true},
		{name: "right service on the wrong node", node: "db", service: "api", tag: "blue", want: false},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			e := &event{NodeFilter: test.node, ServiceFilter: test.service, TagFilter: test.tag}
			matches, err := e.filter()
			if err != nil {
				t.Fatalf("compile the filters: %v", err)
			}
			if got := matches(web); got != test.want {
				t.Errorf("matches the node: got %v, want %v", got, test.want)
			}
		})
	}
}

// filler returns a text of n bytes.
func filler(n int) string {
	return strings.Repeat("x", n)
}

func conformInvalidEvents(c apiTester) {
	c.expect("PUT event/fire/", "400 …Missing name")

	c.expect("PUT event/fire/a#Name "+filler(300), "a")
	c.expect("PUT event/fire/a#Name "+filler(301), "413 Event payload too large…", "a")

	c.expect("PUT event/fire/a?tag=x", "500 Cannot provide tag filter without service filter")
	c.expect("PUT event/fire/a?node=(", "500 Invalid node filter…")
	c.expect("PUT event/fire/a?service=(", "500 Invalid service filter…")
	c.expect("PUT event/fire/a?service=x&tag=(", "500 Invalid tag filter…")
}

// conformEventSize fires events whose last filter is as long as gossip allows, and one
// byte longer. The sizes are around those at which MessagePack needs a longer header.
func conformEventSize(c apiTester) {
	const jobPayloadSize = 68

	tests := []struct {
		name        string
		event       string // its name and filters
		payloadSize int
	}{
		{name: "no payload", event: "foo?node=" + filler(409)},
		{name: "shortest str 8", event: "foo?node=" + filler(373), payloadSize: 32},
		{name: "longest str 8", event: "foo?node=" + filler(151), payloadSize: 255},
		{name: "shortest str 16", event: "foo?node=" + filler(149), payloadSize: 256},
		{name: "job for nodes", event: "_rexec?node=" + filler(331), payloadSize: jobPayloadSize},
		{
			name:        "job for nodes and a service",
			event:       "_rexec?node=" + filler(40) + "&service=" + filler(286),
			payloadSize: jobPayloadSize,
		},
		{
			name:        "job for a service and a tag",
			event:       "_rexec?service=" + filler(10) + "&tag=" + filler(317),
			payloadSize: jobPayloadSize,
		},
	}
	for _, test := range tests {
		c.run(test.name, func(c apiTester) {
			payload := filler(test.payloadSize)
			c.expect("PUT event/fire/"+test.event+" "+payload, `{"ID":…`)
			c.expect("PUT event/fire/"+test.event+"x "+payload,
				"500 …encoded user event exceeds configured limit of 512 bytes…")
		})
	}
}

func TestMissEventsCountsOnlyEventsThatWouldArrive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := startServer(t,
			Node("a", Run(Answer("", 0))),
			Node("b", Run(Answer("", 0)), MissEvents(2), Down()),
			Node("external", Run(NeverExit), External()),
		)

		steps := []struct {
			name         string
			nodeFilter   string
			wantA, wantB int // the executions so far
		}{
			{name: "b is down", nodeFilter: "b", wantA: 0, wantB: 0},
			{name: "first event for a", nodeFilter: "^a$", wantA: 1, wantB: 0},
			{name: "second event for a", nodeFilter: "^a$", wantA: 2, wantB: 0},
			{name: "third event for a", nodeFilter: "^a$", wantA: 3, wantB: 0},
			{name: "b misses an event for all", nodeFilter: allNodes, wantA: 4, wantB: 0},
			{name: "b misses an event of its own", nodeFilter: "b", wantA: 4, wantB: 0},
			{name: "b gets an event for all", nodeFilter: allNodes, wantA: 5, wantB: 1},
			{name: "b gets an event of its own", nodeFilter: "b", wantA: 5, wantB: 2},
		}
		for _, step := range steps {
			submitJob(t, srv, step.nodeFilter, shellJob("true"))
			synctest.Wait()

			if got := srv.Executions("a"); got != step.wantA {
				t.Errorf("%s: executions on a: got %d, want %d", step.name, got, step.wantA)
			}
			if got := srv.Executions("b"); got != step.wantB {
				t.Errorf("%s: executions on b: got %d, want %d", step.name, got, step.wantB)
			}
			srv.StartAgent("b") // it is down only during the first step
		}

		if got := srv.Executions("external"); got != 0 {
			t.Errorf("executions on a node without an agent: got %d, want 0", got)
		}
	})
}

// TestRepeatedEventRunsCommandAgainWhileJobExists delivers three copies of an event,
// one second apart.
func TestRepeatedEventRunsCommandAgainWhileJobExists(t *testing.T) {
	tests := []struct {
		name           string
		afterFirstCopy func(srv *Server, job submittedJob)
		wantExecutions []int // after each second
	}{
		{
			name:           "job stays",
			afterFirstCopy: func(*Server, submittedJob) {},
			wantExecutions: []int{1, 2, 3, 3},
		},
		{
			name:           "job is deleted",
			afterFirstCopy: func(srv *Server, job submittedJob) { srv.Delete(job.folder + "job") },
			wantExecutions: []int{1, 1, 1, 1},
		},
		{
			name:           "session is destroyed",
			afterFirstCopy: func(srv *Server, job submittedJob) { srv.DestroySession(job.session) },
			wantExecutions: []int{1, 1, 1, 1},
		},
		{
			name:           "agent is restarted",
			afterFirstCopy: func(srv *Server, _ submittedJob) { restartAgent(srv, "web-1") },
			wantExecutions: []int{1, 1, 1, 1},
		},
	}
	for _, test := range tests {
		runInBubble(t, test.name, func(t *testing.T) {
			srv := startServer(t,
				Node("consul"),
				Node("web-1", Run(Answer("x", 0)), AckAfter(time.Second), RepeatEvents(2)),
			)
			job := submitJob(t, srv, "web", shellJob("true"))

			var wantIndex uint64
			for i, want := range test.wantExecutions {
				time.Sleep(time.Second)
				synctest.Wait()
				if got := srv.Executions("web-1"); got != want {
					t.Errorf("executions after %d s: got %d, want %d", i+1, got, want)
				}

				if i == 0 {
					test.afterFirstCopy(srv, job)
					_, wantIndex = job.list(0)
				}
			}

			// Later copies write the same values, which is no change.
			if _, got := job.list(0); got != wantIndex {
				t.Errorf("index of the job's keys: got %d, want it to stay %d", got, wantIndex)
			}
		})
	}
}

func TestEventWithoutValidJobRunsNothing(t *testing.T) {
	tests := []struct{ name, payload string }{
		{name: "empty payload", payload: ""},
		{name: "malformed payload", payload: "nonsense"},
		{name: "payload without fields", payload: `{}`},
		{name: "missing job", payload: `{"Prefix":"_rexec","Session":"x"}`},
		{name: "malformed job", payload: `{"Prefix":"_rexec","Session":"$session"}`},
	}
	for _, test := range tests {
		runInBubble(t, test.name, func(t *testing.T) {
			srv := startServer(t, Node("web-1", Run(NeverExit)))
			client := srv.Client()
			session := createSession(t, client)
			srv.Put("_rexec/"+session+"/job", []byte("{nonsense"))

			payload := strings.ReplaceAll(test.payload, "$session", session)
			event := &api.UserEvent{Name: "_rexec", Payload: []byte(payload)}
			if _, _, err := client.Event().Fire(event, nil); err != nil {
				t.Fatalf("fire the event: %v", err)
			}
			synctest.Wait()

			if got := srv.Executions("web-1"); got != 0 {
				t.Errorf("executions: got %d, want 0", got)
			}
			if keys := srv.Keys(""); len(keys) != 1 {
				t.Errorf("keys: got %q, want only the job", keys)
			}
		})
	}
}
