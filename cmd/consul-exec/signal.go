package main

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// duplicateSignalWindow is the time within which a second signal counts as a copy of the
// first. timeout(1) sends its signal to the process, and then to the process group. Only
// tests change the value.
var duplicateSignalWindow = 500 * time.Millisecond

// cancelOnSignal makes the first SIGINT, SIGTERM or SIGHUP cancel the run. A second SIGINT
// or SIGTERM ends the program at once. A second SIGHUP does not, because a terminal that
// goes away may send two.
func cancelOnSignal(cancel context.CancelCauseFunc, s *screen.Screen) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	if !signal.Ignored(syscall.SIGHUP) { // nohup ignores it
		signal.Notify(signals, syscall.SIGHUP)
	}

	// Nothing reads this channel. It turns SIGPIPE into a failed write, after which the
	// run can still clean up.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)

	go func() {
		received := <-signals

		// This comes before any use of the screen, which blocks if nobody reads the output.
		time.AfterFunc(duplicateSignalWindow, func() {
			signal.Reset(os.Interrupt, syscall.SIGTERM)
		})
		cancel(errors.New(received.String()))

		s.DisableProgress()
		s.Log("ending the run; interrupt again to exit at once")
	}()
}
