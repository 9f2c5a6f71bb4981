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

// PeekBody returns the body of a request, and leaves it to be read again. Only an
// exectest.Action may call it, not a matcher.
func PeekBody(r *http.Request) []byte {
	body, _ := io.ReadAll(r.Body)
	r.Body = io.NopCloser(bytes.NewReader(body))
	return body
}

// Postpone returns a function that has the cluster execute a request, whatever its client has done by
// then. Only an exectest.Action may call Postpone.
func Postpone(r *http.Request, next http.Handler) (execute func()) {
	body := PeekBody(r)

	return func() {
		// Another fault may let the request hang, or abort it with a panic.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), 10*time.Second)
		defer cancel()
		defer recoverFromAbort()

		late := r.Clone(ctx)
		late.Body = io.NopCloser(bytes.NewReader(body))
		next.ServeHTTP(httptest.NewRecorder(), late)
	}
}

// recoverFromAbort ends a panic with an error, by which a fault aborts a request. Any other panic is a bug.
func recoverFromAbort() {
	value := recover()
	_, isError := value.(error)
	_, isRuntimeError := value.(runtime.Error)

	isAbort := isError && !isRuntimeError
	if value != nil && !isAbort {
		panic(value)
	}
}

// ExecuteLate returns an action that reports a failure, and executes the request after a delay.
func ExecuteLate(delay time.Duration) exectest.Action {
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		time.AfterFunc(delay, Postpone(r, next))
		exectest.Respond(500, "rpc error making call: EOF")(w, r, next)
	}
}
