package integration

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/test/devcluster"
	"github.com/consulexec/consulexec/test/testutil"
)

// TestConformance runs one suite on exectest and on real agents. If only one of
// them passes a test, that is a bug of exectest or of the library.
//
// In both, dc1 has the nodes web-1 and web-2 with a service each, and db-1 with
// another. Web-1 and web-2 have metadata. The agent of off-1 has remote exec
// disabled. Dc2 has far-1 and far-2. The servers are web-1 and far-1. The service
// of web-1 is ill.
func TestConformance(t *testing.T) {
	t.Parallel()
	t.Run("exectest", func(t *testing.T) {
		t.Parallel()
		srv := exectest.NewServer(
			exectest.Node("web-1", exectest.WithNamedService("web-a", "web", "blue", "v1"), exectest.WithMeta(map[string]string{"rack": "a", "zone-id": "z1"})),
			exectest.Node("web-2", exectest.WithNamedService("web-b", "web", "green", "v1"), exectest.WithMeta(map[string]string{"rack": "b"})),
			exectest.Node("db-1", exectest.WithNamedService("pg", "postgres", "primary")),
			exectest.Node("off-1", exectest.ExecDisabled()),
			exectest.Datacenter("dc2", exectest.Node("far-1"), exectest.Node("far-2")),
		)
		t.Cleanup(srv.Close)
		srv.SetHealth("web-1", "web-a", api.HealthCritical)
		conform(t, cluster{srv.Client()})
	})
	t.Run("consul", func(t *testing.T) {
		needsConsul(t)
		service := func(id, name string, tags ...string) []devcluster.Service {
			return []devcluster.Service{{ID: id, Name: name, Tags: tags}}
		}
		agents := startCluster(t, devcluster.Config{Nodes: []devcluster.Node{
			{Name: "web-1", Server: true, Services: service("web-a", "web", "blue", "v1"), Config: `node_meta { rack = "a", "zone-id" = "z1" }`},
			{Name: "web-2", Services: service("web-b", "web", "green", "v1"), Config: `node_meta { rack = "b" }`},
			{Name: "db-1", Services: service("pg", "postgres", "primary"), Config: "node_meta {}"},
			{Name: "off-1", ExecDisabled: true, Config: "node_meta {}"}, // so that Start waits for its complete entry,
			{Name: "far-1", Datacenter: "dc2", Server: true},
			{Name: "far-2", Datacenter: "dc2"},
		}})
		client := agents.Client("web-1")
		ill := &api.AgentCheckRegistration{Name: "ill", ServiceID: "web-a", AgentServiceCheck: api.AgentServiceCheck{TTL: "1h"}}
		if err := client.Agent().CheckRegister(ill); err != nil {
			t.Fatal(err)
		}
		await(t, "critical check", func() bool {
			checks, _, _ := client.Health().State(api.HealthCritical, nil)
			return len(checks) > 0
		})
		conform(t, cluster{client})
	})
}

// A cluster is what the suite runs on.
type cluster struct{ client *api.Client }

// execute runs the command with a new recorder.
func (c cluster) execute(t *testing.T, command string, options ...consulexec.Option) (*testutil.Recorder, *consulexec.Result, error) {
	t.Helper()
	return testutil.Execute(t, c.client, command, append([]consulexec.Option{patient}, options...)...)
}

// answering selects the nodes of dc1 that answer.
var answering = consulexec.WithNodeRegexp("^(web|db)-")

// conform runs the suite, all tests in parallel.
func conform(t *testing.T, c cluster) {
	for name, test := range map[string]func(*testing.T, cluster){
		"Commands":    conformCommands,
		"MuchOutput":  conformMuchOutput,
		"Selections":  conformSelections,
		"Expressions": conformExpressions,
		"LongFilter":  conformLongFilter,
		"Prefix":      conformPrefix,
		"SessionLost": conformSessionLost,
		"Events":      conformEvents,
		"ID":          conformID,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, c)
		})
	}
}

// conformCommands runs commands, a program and a script. Arguments and output arrive
// byte by byte.
func conformCommands(t *testing.T, c cluster) {
	args := consulexec.WithArgs
	long := strings.Repeat("it's \xff", 30_000) // no process takes so much
	for _, test := range []struct {
		command string
		options options
		output  string
		status  int
	}{
		{"true", nil, "", 0},
		{`echo a   "b   c" '$HOME' | cat; echo '<&>' >&2; echo 3`, nil, "a b   c $HOME\n<&>\n3\n", 0},
		{`printf 'a\000b\377\r\n'`, nil, "a\x00b\xff\r\n", 0},
		{`printf 'caf\303'; sleep 1; printf '\251'`, nil, "café", 0}, // two chunks: an agent flushes after 0.5 s
		{`printf '%s|' "$2" "$@"`, options{args("a  b", "$HOME", "", "*", "ü")}, "$HOME|a  b|$HOME||*|ü|", 0},
		{`exec "$@"`, options{args("printf", "%s|", "a  b", "$HOME", "", "*", "ü")}, "a  b|$HOME||*|ü|", 0},
		{`printf %s "$1"`, options{args(long)}, long, 0},
		{`printf '%s|' "$0" "$@"`, options{consulexec.WithShell("sh"), args("a  b")}, "sh|a  b|", 0},
		{"#!/bin/sh\nfor i in 1 2 3; do\n\techo $i $1\ndone\n", options{args("a b")}, "1 a b\n2 a b\n3 a b\n", 0},
		{"echo x; exit 3", nil, "x\n", 3},
		{"exit 255", nil, "", 255},
		{"kill -9 $$", nil, "", -1},
		{"no-such-command-here 2>/dev/null", nil, "", 127},
	} {
		_, result, _ := c.execute(t, test.command, append(test.options, consulexec.WithNodeRegexp("^web-2$"))...)
		n, _ := result.Node("web-2")
		if n.State != consulexec.StateExited || n.ExitCode != test.status || string(n.Output) != test.output || (result.Err() == nil) != (test.status == 0) {
			t.Errorf("%s: %s, error %v, output %.200q, want %.200q", test.command, testutil.States(result), result.Err(), n.Output, test.output)
		}
	}
}

func conformMuchOutput(t *testing.T, c cluster) {
	result := printMuch(t, c.client, "web-1", answering)
	checkOutcome(t, result, "db-1: exit 0, web-1: exit 0, web-2: exit 0", "")
}

// printMuch has nodes print more than the Result keeps. The run deletes what it has
// read. When the first chunk of one node is gone, they print more.
func printMuch(t *testing.T, client *api.Client, node string, options ...consulexec.Option) *consulexec.Result {
	var half strings.Builder
	for i := range 150_000 {
		fmt.Fprintln(&half, i+1)
	}
	rec, deleted, printing := testutil.NewRecorder(t, client), newHold(t), make(chan struct{})
	rec.Hook = func(call string) {
		if call == "output "+node && rec.Count(call) == 1 {
			close(printing)
		}
	}
	e := rec.New("seq 150000; "+deleted.wait()+"; seq 150000", append(options, patient)...)
	if err := e.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	happens(t, "output", printing)
	await(t, "deletion of the first chunk", func() bool {
		keys, _, err := client.KV().Keys("_rexec/"+rec.Sessions()[0], "", nil)
		return err == nil && !slices.ContainsFunc(keys, func(key string) bool { return strings.HasSuffix(key, "/"+node+"/out/00000") })
	})
	deleted.release(t)
	result, _ := rec.Check(e)
	for _, n := range result.Nodes {
		if got := string(rec.Output[n.Node]); got != strings.Repeat(half.String(), 2) {
			t.Errorf("%s: %d bytes of output, not the %d that it printed", n.Node, len(got), 2*half.Len())
		}
	}
	return result
}

// conformPrefix runs under a prefix that needs escaping.
func conformPrefix(t *testing.T, c cluster) {
	const prefix = "ops/ex ec?ü#"
	var under []string
	rec := testutil.NewRecorder(t, c.client)
	rec.Hook = func(call string) {
		if call == "ack web-1" {
			under, _, _ = c.client.KV().Keys(prefix+"/", "", nil)
		}
	}
	result, err := rec.Run(t.Context(), "true", patient, consulexec.WithNodeRegexp("^web-1$"), consulexec.WithPrefix(prefix))
	if err != nil || result.Err() != nil {
		t.Fatalf("error %v, result %v", err, result.Err())
	}
	if want := prefix + "/" + rec.Sessions()[0] + "/job"; !slices.Contains(under, want) {
		t.Errorf("keys %q lack %q", under, want)
	}
}

// conformSessionLost destroys the session of a run. The run ends long before the
// command.
func conformSessionLost(t *testing.T, c cluster) {
	rec := testutil.NewRecorder(t, c.client)
	rec.Hook = func(call string) {
		if call == "output web-1" {
			if _, err := c.client.Session().Destroy(rec.Sessions()[0], nil); err != nil {
				t.Error(err)
			}
		}
	}
	result, err := rec.Run(t.Context(), "echo x; sleep 300", patient, consulexec.WithNodeRegexp("^web-1$"))
	if !says(err, "session lost") || testutil.States(result) != "web-1: running" {
		t.Errorf("error %v, states %s", err, testutil.States(result))
	}
}

// conformEvents loops over a run. The command is silent until each node has sent a
// heartbeat.
func conformEvents(t *testing.T, c cluster) {
	silence, silent := newHold(t), map[string]bool{}
	result, err := testutil.NewRecorder(t, c.client).Loop(t.Context(), "echo x; "+silence.wait()+"; exit 2", func(event consulexec.Event) bool {
		if event.Type == consulexec.EventHeartbeat {
			if silent[event.Node] = true; len(silent) == 3 {
				silence.release(t)
			}
		}
		return true
	}, patient, answering, consulexec.WithHeartbeat(300*time.Millisecond))
	if err != nil || testutil.States(result) != "db-1: exit 2, web-1: exit 2, web-2: exit 2" {
		t.Errorf("error %v, states %s", err, testutil.States(result))
	}
}

// conformID repeats a call with an ID. The nodes do not run the command again, also when the time
// of the order is over.
func conformID(t *testing.T, c cluster) {
	call := func() (printed string) {
		_, result, err := c.execute(t, "mktemp -u", answering, consulexec.WithPrefix("_ids"), consulexec.WithID("again", time.Hour))
		if err != nil || len(result.Nodes) != 3 {
			t.Errorf("error %v, %d nodes", err, len(result.Nodes))
		}
		for _, n := range result.Nodes {
			printed += n.Node + ": " + string(n.Output)
		}
		return printed
	}
	first := call()
	if again := call(); again != first {
		t.Errorf("first %q, then %q", first, again)
	}
	pairs, _, err := c.client.KV().List("_ids/ids/", nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, pair := range pairs {
		if strings.HasSuffix(pair.Key, "/head") {
			pair.Value = regexp.MustCompile(`"Created":"\d+`).ReplaceAll(pair.Value, []byte(`"Created":"2000`))
			if _, err := c.client.KV().Put(pair, nil); err != nil {
				t.Fatal(err)
			}
		}
	}
	_, result, err := c.execute(t, "mktemp -u", answering, consulexec.WithPrefix("_ids"), consulexec.WithID("again", time.Hour))
	if !says(err, "the ID has expired") || !result.Submitted {
		t.Errorf("submitted %v, error %v", result.Submitted, err)
	}
}
