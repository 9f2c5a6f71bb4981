// Handler is a web service that restarts a program on every node that runs it.
// Try it on two embedded nodes, on this machine, where nothing is restarted:
//
//	go run ./examples/handler -demo
//	curl -X POST -H 'Idempotency-Key: deploy-42' 'localhost:8080/restart?service=web'
//
// A client that gets no answer sends the same request again. With the same key, no node
// restarts the program twice, even if this service was restarted in between. Nodes that
// were down restart it then.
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

func main() {
	demo := flag.Bool("demo", false, "run on an embedded cluster, on this machine")
	flag.Parse()
	log.Fatal(run(*demo))
}

func run(demo bool) error {
	if demo {
		web, answer := exectest.WithService("web"), exectest.Run(exectest.Answer("restarted\n", 0))
		srv := exectest.NewServer(exectest.Node("web-1", web, answer), exectest.Node("web-2", web, answer))
		defer srv.Close()
		os.Setenv("CONSUL_HTTP_ADDR", srv.URL)
		os.Setenv("CONSUL_HTTP_SSL", "false")
		fmt.Println("two embedded nodes, on this machine:")
	} else if os.Getenv("CONSUL_HTTP_ADDR") == "" {
		return errors.New("set CONSUL_HTTP_ADDR, for example to http://127.0.0.1:8500, or use -demo")
	}

	fmt.Println("http://localhost:8080/restart")
	http.HandleFunc("POST /restart", restart)
	return http.ListenAndServe("localhost:8080", nil)
}

func restart(w http.ResponseWriter, r *http.Request) {
	key, service := r.Header.Get("Idempotency-Key"), r.FormValue("service")
	if key == "" || service == "" {
		http.Error(w, "want the header Idempotency-Key and the parameter service", http.StatusBadRequest)
		return
	}
	result, err := consulexec.Run(r.Context(), `sudo -n /usr/bin/systemctl restart "$1"`,
		consulexec.WithID(key, 24*time.Hour),
		consulexec.WithArgs(service), // needs no quoting
		consulexec.WithService(service),
		consulexec.WithConcurrency(1),
		consulexec.WithMaxFailures(1),
	)
	w.Header().Set("Content-Type", "application/json")
	switch {
	case errors.Is(err, consulexec.ErrIDConflict): // the key belongs to another request
		w.WriteHeader(http.StatusUnprocessableEntity)
	case err != nil && !result.Done: // the client can continue the run with the same request
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	if err := json.NewEncoder(w).Encode(result); err != nil { // the result says what went wrong on each node
		log.Print(err)
	}
}
