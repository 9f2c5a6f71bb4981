package app

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
)

// elsewhere has the flags that say where a run is.
const elsewhere = "-http-addr=agent:8500 -datacenter=dc2 -prefix=ops "

// A suggestion is a situation in which the program suggests a new command.
type suggestion struct {
	name string

	// These happen in this order, and each command line gets the flags of elsewhere.
	earlier []string // calls that end, or are interrupted
	atWork  string   // a call that keeps running
	crashed string   // a node whose agent is killed
	call    string   // the call that makes the suggestion

	want       string // the suggested command, after the flags of elsewhere
	wantOutput string // a part of what that prints
}

const (
	hangingDeploy = "-deploy-group=shop -nodes=far-1 -id=a hang"
	nextDeploy    = "-deploy-group=shop -nodes=far-1 -id=b x"
	killedFar1    = "killed:         far-1"
)

var suggestions = []suggestion{
	{
		name: "the call is interrupted", call: hangingDeploy,
		want: "-stop=a", wantOutput: killedFar1,
	},
	{
		name: "the previous deploy is at work", atWork: hangingDeploy, call: nextDeploy,
		want: "-stop=a", wantOutput: killedFar1,
	},
	{
		name: "the same in JSON", atWork: hangingDeploy, call: "-format=json " + nextDeploy,
		want: "-stop=a", wantOutput: killedFar1,
	},
	{
		name: "the deploy to roll back is at work", atWork: hangingDeploy,
		call: "-rollback-of=a " + nextDeploy,
		want: "-stop=a", wantOutput: killedFar1,
	},
	{
		name: "the previous command is running", earlier: []string{hangingDeploy}, call: nextDeploy,
		want: "-stop=a", wantOutput: killedFar1,
	},
	{
		name:    "a stopped command may be running",
		earlier: []string{hangingDeploy, "-stop=a -exclude=far-1"}, crashed: "far-1", call: hangingDeploy,
		want: "-stop=a", wantOutput: "lost:           far-1",
	},
	{
		name: "another call has the lock", atWork: hangingDeploy, call: hangingDeploy,
		want: "-follow=a", wantOutput: "far-1",
	},
	{
		name: "the output is not complete", atWork: hangingDeploy, call: "-output-of=a",
		want: "-follow=a", wantOutput: "far-1",
	},
	{
		name:    "a dry run assumes health",
		earlier: []string{"-id=a -batches=1 -min-healthy-time=1h x"},
		call:    "-id=a -batches=1 -min-healthy-time=1h -dry-run x",
		want:    "-status=a", wantOutput: "far-1",
	},
	{
		name: "the ID to stop is unknown", earlier: []string{"-id=meant x"}, call: "-stop=typo",
		want: "-list-runs", wantOutput: "meant",
	},
	{
		name: "there are older runs", earlier: []string{"-id=older x", "-id=newer x"}, call: "-list-runs=1",
		want: "-list-runs=all", wantOutput: "older",
	},
}

func TestSuggestedCommandsReachTheSameRunAndHaveNoCredentials(t *testing.T) {
	const credentials = "-token=secret -token-file=secret.token -client-key=secret.pem "

	for _, test := range suggestions {
		t.Run(test.name, func(t *testing.T) {
			withSecondDatacenter(t, func(t *testing.T, p program) {
				p.timeout = 3 * time.Minute
				for _, line := range test.earlier {
					p.run(t, strings.Fields(elsewhere+line)...)
				}
				if test.atWork != "" {
					patient := p
					patient.timeout = 10 * time.Minute
					defer patient.start(t, elsewhere+test.atWork)()
					time.Sleep(time.Minute) // for the record to show its node
				}
				if test.crashed != "" {
					p.cluster.KillAgent(test.crashed)
				}

				got := p.onTerminal().run(t, strings.Fields(credentials+elsewhere+test.call)...)
				output := got.stdout + got.stderr
				fixture.CheckContains(t, "the output", output, "consul-exec "+elsewhere+test.want)
				fixture.CheckOmits(t, "the output", output, "secret")

				pasted := p.run(t, strings.Fields(elsewhere+test.want)...)
				fixture.CheckContains(t, "the suggested command's output", pasted.stdout, test.wantOutput)
			})
		})
	}
}

// Consul's own commands take other flags, so this advice has the datacenter in words.
func TestAdviceToUseConsulNamesTheDatacenter(t *testing.T) {
	const deploy = elsewhere + "-service-name=web -batches=1 -min-healthy-time=1s -min-available=50% "

	withSecondDatacenter(t, func(t *testing.T, p program) {
		p.mustEndWith(t, statusOK, deploy+"-id=a x")

		p.cluster.KillAgent("far-2")
		time.Sleep(time.Minute) // for Consul to notice
		got := p.mustEndWith(t, statusIncomplete, deploy+"-id=b x")
		fixture.CheckContains(t, "stderr", got.stderr, `-prune NODE" through an agent in datacenter "dc2"`)

		kv := p.cluster.Client().KV()
		keys, _, err := kv.Keys("ops/ids/groups/", "", &api.QueryOptions{Datacenter: "dc2"})
		if len(keys) != 1 {
			t.Fatalf("got the keys %q and the error %v, want the key of the group", keys, err)
		}
		damaged := &api.KVPair{Key: keys[0], Value: []byte("{")}
		if _, err := kv.Put(damaged, &api.WriteOptions{Datacenter: "dc2"}); err != nil {
			t.Fatal(err)
		}
		got = p.mustEndWith(t, statusError, deploy+"-id=c x")
		fixture.CheckContains(t, "stderr", got.stderr, `delete the key "`+keys[0]+`" in datacenter "dc2"`)
	})
}

// withSecondDatacenter is withFleet with the nodes far-[1-2] in dc2, on which the command "hang" never ends.
func withSecondDatacenter(t *testing.T, test func(*testing.T, program)) {
	mayHang := exectest.Run(func(ctx context.Context, job *exectest.Job) int {
		if job.Command == "hang" {
			return exectest.NeverExit(ctx, job)
		}
		return 0
	})
	withFleet(t, test, exectest.Datacenter("dc2",
		exectest.Node("far-1", mayHang, exectest.WithService("web")),
		exectest.Node("far-2", mayHang, exectest.WithService("web")),
		exectest.Node("far-server", mayHang, exectest.ConsulServer())))
}
