// Handler is an HTTP API that restarts a service on its nodes, one node at a time, and
// answers with the result as JSON.
//
// Each request has an idempotency key. A client that gets no answer sends the same request
// again, and no node restarts the service twice, even if this program was restarted in
// between. Nodes that were down the first time restart it then. The status code says whether
// repeating the request may help: see httpStatus. A node may never come back, so clients have
// to limit their attempts.
//
// A request must present the token in RESTART_TOKEN, and can only restart the services
// that -services names. The program speaks plain HTTP, so put a proxy with TLS in front
// of it before you let other machines connect.
//
// It talks to the agent at CONSUL_HTTP_ADDR. In a clone of consulexec, you can try it
// without Consul, on nodes that restart nothing:
//
//	go run ./examples/handler -demo
//	curl -X POST -H 'Authorization: Bearer demo' -H 'Idempotency-Key: 42' \
//		'localhost:8080/restart?service=web'
package main

import (
	"context"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/consulexec/consulexec"
)

const (
	// idTTL is how long a client can repeat a request.
	idTTL = 24 * time.Hour

	// maxKeyLength leaves room for a prefix within the 500 bytes of an ID.
	maxKeyLength = 255

	// requestTimeout limits one request. If the restarts take longer, the client repeats
	// the request, which continues where this one has ended.
	requestTimeout = 10 * time.Minute

	// shutdownTimeout is ample for cancelled runs, which clean up within 5 s.
	shutdownTimeout = 15 * time.Second
)

func main() {
	address := flag.String("listen", "localhost:8080", "the `address` to listen on")
	services := flag.String("services", "web", "the `names` that may be restarted, separated by commas")
	flag.Parse()
	if flag.NArg() > 0 || os.Getenv("CONSUL_HTTP_ADDR") == "" {
		fmt.Fprintln(os.Stderr, "usage: CONSUL_HTTP_ADDR=127.0.0.1:8500 RESTART_TOKEN=secret handler [flags]")
		flag.PrintDefaults()
		os.Exit(2)
	}

	if err := run(*address, strings.Split(*services, ",")); err != nil {
		log.Fatal(err)
	}
}

func run(address string, services []string) error {
	token := os.Getenv("RESTART_TOKEN")
	if token == "" {
		return errors.New("set RESTART_TOKEN to a long random secret, which clients have to present")
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	fmt.Printf("listening on http://%s/restart\n", listener.Addr())

	mux := http.NewServeMux()
	mux.Handle("POST /restart", &restartHandler{token: token, services: services})
	return serve(ctx, listener, mux)
}

// serve answers requests until ctx is cancelled. That also cancels the runs in progress,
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

// A restartHandler serves POST /restart?service=NAME.
type restartHandler struct {
	token    string   // what clients have to present
	services []string // what they may restart
}

func (h *restartHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	// Listening on localhost is no protection: every user of this machine, and every web
	// page that they visit, can send requests there.
	authorization := r.Header.Get("Authorization")
	if subtle.ConstantTimeCompare([]byte(authorization), []byte("Bearer "+h.token)) != 1 {
		w.Header().Set("WWW-Authenticate", "Bearer")
		http.Error(w, "the token is missing or wrong", http.StatusUnauthorized)
		return
	}

	key := r.Header.Get("Idempotency-Key")
	service := r.FormValue("service")
	if key == "" || service == "" {
		http.Error(w, "want the header Idempotency-Key and the parameter service", http.StatusBadRequest)
		return
	}
	if len(key) > maxKeyLength {
		http.Error(w, "the Idempotency-Key is too long", http.StatusBadRequest)
		return
	}
	if !slices.Contains(h.services, service) {
		http.Error(w, "this service may not be restarted", http.StatusForbidden)
		return
	}

	result, err := restart(r.Context(), key, service)

	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(httpStatus(result, err))
	if err := json.NewEncoder(w).Encode(result); err != nil {
		log.Printf("send the result for the key %q: %v", key, err)
	}
}

// restart restarts the service on those of its nodes that have not yet done so for this
// key. It stops at the first failure.
func restart(ctx context.Context, key, service string) (*consulexec.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	// The name is passed as an argument, so the shell never interprets it.
	return consulexec.Run(ctx, `sudo -n /usr/bin/systemctl restart "$1"`,
		consulexec.WithArgs(service),
		consulexec.WithService(service),
		consulexec.WithConcurrency(1),
		consulexec.WithMaxFailures(1),

		// The prefix keeps clients away from the IDs of other programs.
		consulexec.WithID("restart-"+key, idTTL),
	)
}

// httpStatus returns the status code for the outcome of a run. Only 503 asks the client to
// repeat the request, which then continues the run. The JSON has the details.
func httpStatus(result *consulexec.Result, err error) int {
	isInterrupted := errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)

	switch {
	case err == nil:
		return http.StatusOK
	case errors.Is(err, consulexec.ErrIDConflict):
		return http.StatusUnprocessableEntity // the key has been used for another service
	case errors.Is(err, consulexec.ErrIDExpired):
		return http.StatusGone // the key is too old to be continued
	case errors.Is(err, consulexec.ErrStopped):
		return http.StatusConflict // an operator has stopped the restart permanently
	case result.Retryable || isInterrupted:
		return http.StatusServiceUnavailable // nodes or Consul are down, or time has run out
	case errors.Is(err, consulexec.ErrNoTargets):
		return http.StatusNotFound // no node has the service
	case result.Done:
		return http.StatusBadGateway // the restart has failed on a node
	default:
		return http.StatusInternalServerError // such as a token that lacks a permission
	}
}
