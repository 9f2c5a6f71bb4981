package testutil

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"runtime"
	"time"

	"github.com/consulexec/consulexec/exectest"
)

// PeekBody returns the body of a request, and leaves the body in place to be read again. It may be
// called only from an exectest.Action, because a fault's Match function must not read the body.
func PeekBody(r *http.Request) []byte {
	body, _ := io.ReadAll(r.Body)
	r.Body = io.NopCloser(bytes.NewReader(body))
	return body
}

// Postpone returns a function that passes r to next, so that the cluster executes the request
// later. That works even if the client has given up on the request by then. Postpone may be called
// only from an exectest.Action, because it calls [PeekBody].
func Postpone(r *http.Request, next http.Handler) (execute func()) {
	body := PeekBody(r)

	return func() {
		// Another fault may make the request hang, or abort it with a panic, so guard against both.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), 10*time.Second)
		defer cancel()
		defer recoverFromAbort()

		late := r.Clone(ctx)
		late.Body = io.NopCloser(bytes.NewReader(body))
		next.ServeHTTP(httptest.NewRecorder(), late)
	}
}

// recoverFromAbort recovers from the panic with which a fault aborts a request. The value of such a
// panic is an error, but not a runtime.Error. Any other panic is a bug, and is raised again.
func recoverFromAbort() {
	value := recover()
	_, isError := value.(error)
	_, isRuntimeError := value.(runtime.Error)

	isAbort := isError && !isRuntimeError
	if value != nil && !isAbort {
		panic(value)
	}
}

// ExecuteLate returns an action that answers a request with an error, but still executes the
// request after delay.
func ExecuteLate(delay time.Duration) exectest.Action {
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		time.AfterFunc(delay, Postpone(r, next))
		exectest.Respond(500, "rpc error making call: EOF")(w, r, next)
	}
}
