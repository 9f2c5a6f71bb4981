package completion

import (
	"testing"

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
		"":             "words\n\nhelp\nversion\ncompletion\n",
		"completion z": "words\nz\nzsh\n",
		"-conc":        "words\n-conc\n-concurrency\t…\n",
		"--conc":       "words\n--conc\n--concurrency\t…\n",
		"-format=g":    "words\n-format=g\n-format=group\n",
		"-format j":    "words\nj\njson\n",
		"-env-file=x":  "files\n-env-file=x\n",
		"uptime -form": "words\n-form\n",
		"-- -form":     "words\n-form\n",
		"-nodes=w":     "words\n-nodes=w\n", // Consul is not reachable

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
