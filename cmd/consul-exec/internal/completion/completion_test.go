package completion

import (
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/exectest"
)

func TestReplyCompletesTheLastWord(t *testing.T) {
	cluster := fixture.NewCluster(t,
		exectest.Node("web-1", exectest.WithService("shop")),
		exectest.Node("web-2"),
		exectest.Node("web-$(reboot)"))
	t.Setenv("CONSUL_HTTP_ADDR", "127.0.0.1:1")
	connected := "-http-addr " + cluster.URL + " "

	replies := map[string]string{ // by the arguments before the cursor
		"":                  "words\n\nhelp\nversion\ncompletion\n",
		"completion z":      "words\nz\nzsh\n",
		"-conc":             "words\n-conc\n-concurrency\t…\n",
		"--conc":            "words\n--conc\n--concurrency\t…\n",
		"-format=g":         "words\n-format=g\n-format=group\n",
		"-format j":         "words\nj\njson\n",
		"-env-file=x":       "files\n-env-file=x\n",
		"uptime -form":      "words\n-form\n",
		"-- -form":          "words\n-form\n",
		"- <de":             "files\nde\n",
		"- < ":              "files\n\n",
		"-<de":              "files\nde\n",
		"'a b' 2>>lo":       "files\nlo\n",
		"grep '<' a":        "words\na\n",
		"<a 2>&1 -format=g": "words\n-format=g\n-format=group\n",
		"-nodes=w":          "words\n-nodes=w\n", // Consul is not reachable

		connected + "-nodes=w":              "words\n-nodes=w\n-nodes=web-1\n-nodes=web-2\n",
		connected + "-nodes 'db,web-2":      "words\ndb,web-2\ndb,web-2\n",
		connected + "-list -service-name s": "words\ns\nshop\n",
	}
	for args, want := range replies {
		fixture.CheckMatches(t, "the reply for "+args, Reply(t.Context(), "consul-exec "+args), want)
	}

	for _, request := range cluster.Requests() {
		if request.Method != "GET" {
			t.Errorf("completion sent %s %s, want only reads", request.Method, request.Path)
		}
	}
}

func TestReplyCompletesIDs(t *testing.T) {
	cluster := exectest.NewServer(fixture.AnsweringNode("web-1", "", 0))
	defer cluster.Close()
	for _, id := range []string{"deploy-1", "deploy:2", "d $(reboot)", "d\nforged", "d\tx", "d\u202e"} {
		fixture.RunWithID(t, cluster, id)
	}
	fixture.RunWithID(t, cluster, "db-1", consulexec.WithPrefix("ops"))
	t.Setenv("CONSUL_HTTP_ADDR", cluster.URL)
	earlierRequests := len(cluster.Requests())

	replies := map[string]string{ // by the arguments before the cursor
		"-status=d":                  "words\n-status=d\n-status=deploy-1\n-status=deploy:2\n",
		"-follow ":                   "words\n\ndeploy-1\ndeploy:2\n",
		"-output-of deploy-":         "words\ndeploy-\ndeploy-1\n",
		"-prefix ops -stop d":        "words\nd\ndb-1\n",
		"-prefix ops -rollback-of d": "words\nd\ndb-1\n",
		"-prefix=../x -stop d":       "words\nd\n",
		"-datacenter=none -stop d":   "words\nd\n",
		"-list-runs=":                "words\n-list-runs=\n-list-runs=all\n",
		"journalctl --follow ":       "words\n\n",
	}
	for args, want := range replies {
		fixture.CheckMatches(t, "the reply for "+args, Reply(t.Context(), "consul-exec "+args), want)
	}
	fixture.CheckOnlyReads(t, cluster.Requests()[earlierRequests:])
}
