// Live serves a web page that runs `vmstat` on every node of a Consul cluster. The page has a row
// for each node, which shows the node's state and displays its output as it arrives.
//
// The page is the file index.html, which the program reads from the current directory. To embed the
// page in the program instead, copy embed.go as well.
//
// The program prints a link that contains a random token. Nobody can start a run without that
// token. The program serves plain HTTP, so put a TLS proxy in front of it before you let other
// machines connect.
//
// A run fails if a node does not respond. In a production cluster, some agents ignore commands,
// such as the Consul servers and the agent that this program talks to. Add the options
// WithoutServers and WithoutNodes to exclude those agents.
//
// By default, a client agent that is shut down cleanly leaves Consul's catalog, so a run can
// succeed without that node. To detect a missing node, add WithNodes or WithMinNodes.
//
// The program talks to the Consul agent at CONSUL_HTTP_ADDR. In a clone of the consulexec
// repository, you can try the example without Consul:
//
//	go run ./examples/live -demo
package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"flag"
	"fmt"
	"html/template"
	"io/fs"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/consulexec/consulexec"
)

// command prints a line of statistics every second, ten times. No part of the command comes from an
// HTTP request.
const command = "vmstat 1 10"

const (
	// commandTimeout makes sure that the command ends, even if nobody is watching it.
	commandTimeout = time.Minute

	// runTimeout is longer than commandTimeout, so that the nodes have time to report that the
	// command timed out.
	runTimeout = 2 * commandTimeout

	// sendTimeout limits how long a browser that has stopped reading can hold up a run.
	sendTimeout = 5 * time.Second

	// shutdownTimeout limits the wait for cancelled runs, which need up to 5 s to clean up.
	shutdownTimeout = 15 * time.Second
)

// pagePolicy is the page's Content-Security-Policy. The page cannot load other resources, can
// connect only to this program, and cannot be shown in a frame of another page.
const pagePolicy = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; " +
	"connect-src 'self'; frame-ancestors 'none'"

// pageFiles is the file system from which index.html is read.
var pageFiles = os.DirFS(".")

func main() {
	address := flag.String("listen", "127.0.0.1:8080", "the `address` to listen on")
	flag.Parse()
	if flag.NArg() > 0 || os.Getenv("CONSUL_HTTP_ADDR") == "" {
		fmt.Fprintln(os.Stderr, "usage: CONSUL_HTTP_ADDR=127.0.0.1:8500 live [flags]")
		flag.PrintDefaults()
		os.Exit(2)
	}

	if err := run(*address); err != nil {
		log.Fatal(err)
	}
}

func run(address string) error {
	page, err := renderPage(pageFiles)
	if err != nil {
		return err
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}

	// Browsers do not send what follows the "#", so the token stays out of access logs.
	token := rand.Text()
	fmt.Printf("open http://%s/#%s\n", listener.Addr(), token)

	return serve(ctx, listener, newHandler(page, token))
}

// renderPage returns the template index.html, with the command filled in.
func renderPage(files fs.FS) ([]byte, error) {
	source, err := fs.ReadFile(files, "index.html")
	if err != nil {
		return nil, fmt.Errorf("%w: copy it from consulexec's examples/live to the current directory", err)
	}
	parsed, err := template.New("index.html").Parse(string(source))
	if err != nil {
		return nil, err
	}

	var page bytes.Buffer
	err = parsed.Execute(&page, command)
	return page.Bytes(), err
}

// serve answers requests until ctx is cancelled. Cancelling ctx also cancels the runs in progress,
// and serve waits until they have cleaned up in Consul.
func serve(ctx context.Context, listener net.Listener, handler http.Handler) error {
	server := &http.Server{
		Handler:           handler,
		BaseContext:       func(net.Listener) context.Context { return ctx },
		ReadHeaderTimeout: 10 * time.Second,
	}
	failed := make(chan error, 1)
	go func() { failed <- server.Serve(listener) }()

	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
	}

	shutdownCtx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	return server.Shutdown(shutdownCtx)
}

// newHandler returns a handler that serves the page to anyone, but requires the token for
// POST /run.
func newHandler(page []byte, token string) http.Handler {
	mux := http.NewServeMux()

	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		w.Header().Set("Content-Security-Policy", pagePolicy)
		w.Write(page)
	})

	// The token is needed even if the program listens only on localhost, because any user of this
	// machine, and any web page that such a user visits, can send requests there.
	mux.HandleFunc("POST /run", func(w http.ResponseWriter, r *http.Request) {
		authorization := r.Header.Get("Authorization")
		if subtle.ConstantTimeCompare([]byte(authorization), []byte("Bearer "+token)) != 1 {
			w.Header().Set("WWW-Authenticate", "Bearer")
			http.Error(w, "Open the link that the program printed when it started.", http.StatusUnauthorized)
			return
		}
		streamRun(w, r)
	})

	return http.NewCrossOriginProtection().Handler(mux)
}

// A resultMessage is the last message in a run's stream. If the stream ends without this message,
// the page knows that the connection broke.
type resultMessage struct {
	Type   string             `json:"type"` // always "result"
	Result *consulexec.Result `json:"result"`
}

// streamRun runs the command, and sends each [consulexec.Event] to the browser as it
// happens. The last message is a resultMessage.
func streamRun(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), runTimeout)
	defer cancel()

	e, err := consulexec.New(command,
		consulexec.WithLiveOutput(),
		consulexec.WithCommandTimeout(commandTimeout),
		consulexec.WithoutOutput(), // the events carry the output, so the result need not keep it
	)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}

	w.Header().Set("Content-Type", "text/event-stream")
	for event := range e.Events(ctx) {
		if err := send(w, event); err != nil {
			break // the browser is gone; leaving the loop ends the run
		}
	}

	result, _ := e.Wait() // the result includes the error
	if err := send(w, resultMessage{Type: "result", Result: result}); err != nil {
		log.Printf("send the result of run %s: %v", e.ID(), err)
	}
}

// send sends a message to the browser at once, as a server-sent event with one line of
// JSON.
func send(w http.ResponseWriter, message any) error {
	data, err := json.Marshal(message)
	if err != nil {
		return err
	}

	response := http.NewResponseController(w)
	if err := response.SetWriteDeadline(time.Now().Add(sendTimeout)); err != nil {
		return err
	}
	if _, err := fmt.Fprintf(w, "data: %s\n\n", data); err != nil {
		return err
	}
	return response.Flush()
}
