// Live is a web page that runs `uptime` on every node of a Consul cluster, and
// shows what happens as it happens. Try it on two embedded nodes, on this machine:
//
//	go run ./examples/live -demo
//
// Without -demo it runs on the cluster of the agent that CONSUL_HTTP_ADDR names. It
// does not check permissions: put it behind something that does.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"net/http"
	"os"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// page sends a POST, which an EventSource can't. What nodes print stays text.
const page = `<!doctype html><title>live</title>
<button onclick="this.disabled = true; run()">run uptime</button><pre></pre><script>
function run() {
	const post = new XMLHttpRequest()
	post.onprogress = () => document.querySelector('pre').textContent = post.responseText.replace(/data: (.*)\n\n/g,
		(_, data) => Object.values({node: '', ...JSON.parse(data), time: ''}).join(' ').trim() + '\n')
	post.open('POST', '')
	post.send()
}</script>`

func main() {
	demo := flag.Bool("demo", false, "run on an embedded cluster, on this machine")
	flag.Parse()
	log.Fatal(run(*demo))
}

func run(demo bool) error {
	if demo {
		up := exectest.Run(exectest.Answer("up 3 days\n", 0))
		srv := exectest.NewServer(exectest.Node("web-1", up), exectest.Node("web-2", up, exectest.AckAfter(time.Second)))
		defer srv.Close()
		os.Setenv("CONSUL_HTTP_ADDR", srv.URL)
		os.Setenv("CONSUL_HTTP_SSL", "false")
		fmt.Println("two embedded nodes, on this machine:")
	} else if os.Getenv("CONSUL_HTTP_ADDR") == "" {
		return errors.New("set CONSUL_HTTP_ADDR, for example to http://127.0.0.1:8500, or use -demo")
	}
	fmt.Println("http://localhost:8080")
	return http.ListenAndServe("localhost:8080", http.HandlerFunc(live))
}

func live(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodPost {
		fmt.Fprint(w, page)
		return
	}
	e, err := consulexec.New("uptime", consulexec.WithLiveOutput())
	if err = errors.Join(err, http.NewCrossOriginProtection().Check(r)); err != nil {
		http.Error(w, err.Error(), http.StatusForbidden)
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	send := func(event any) error {
		data, err := json.Marshal(event)
		fmt.Fprintf(w, "data: %s\n\n", data)
		return errors.Join(err, http.NewResponseController(w).Flush())
	}
	for event := range e.Events(r.Context()) {
		if send(event) != nil {
			break // the page is closed, and leaving the loop ends the run
		}
	}
	if _, err := e.Wait(); err != nil && send(consulexec.Event{Err: err}) != nil {
		log.Print(err) // the page did not get it
	}
}
