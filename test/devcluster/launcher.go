package devcluster

import "runtime"

// launcher runs functions on an OS thread of its own, which lives until close.
// On Linux an agent gets its signal (Pdeathsig) when the thread that started it
// ends. Go may end other threads long before the program ends.
type launcher struct {
	calls chan func()
	ended chan struct{}
}

func newLauncher() *launcher {
	l := &launcher{calls: make(chan func()), ended: make(chan struct{})}
	go l.serve()
	return l
}

// serve is the launcher's goroutine; close ends it.
func (l *launcher) serve() {
	defer close(l.ended)
	runtime.LockOSThread() // for good: the thread ends with this goroutine
	for call := range l.calls {
		call()
	}
}

// do calls f on the launcher's thread and returns its error.
func (l *launcher) do(f func() error) error {
	err := make(chan error, 1)
	l.calls <- func() { err <- f() }
	return <-err
}

func (l *launcher) close() {
	close(l.calls)
	<-l.ended
}
