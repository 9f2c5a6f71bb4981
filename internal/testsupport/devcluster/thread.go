package devcluster

import "runtime"

// A thread runs functions on a dedicated OS thread, which lives until close is called.
//
// Agents are started on such a thread, because a network namespace belongs to a thread.
type thread struct {
	calls chan func()
	done  chan struct{}
}

func newThread() *thread {
	t := &thread{
		calls: make(chan func()),
		done:  make(chan struct{}),
	}
	go t.serve()
	return t
}

// serve is the thread's goroutine; close ends it.
func (t *thread) serve() {
	defer close(t.done)

	runtime.LockOSThread() // never unlocked, so the thread exits with this goroutine
	for call := range t.calls {
		call()
	}
}

// do calls f on the thread and returns its error.
func (t *thread) do(f func() error) error {
	result := make(chan error, 1)
	t.calls <- func() { result <- f() }
	return <-result
}

func (t *thread) close() {
	close(t.calls)
	<-t.done
}
