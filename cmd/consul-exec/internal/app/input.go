package app

import (
	"errors"
	"os"
	"time"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/stdin"
)

// Unlike ssh, the program passes its standard input to the command only on request, so `echo new |
// consul-exec 'cat >app.conf'` would empty app.conf. This file detects input that the command would
// not receive.

// inputTimeout is how long to wait for data on an open pipe. It is long enough for the parent
// process to close a pipe that it does not need.
const inputTimeout = time.Second

const inputAdvice = "the command does not get it: " +
	"add -stdin-file=- to pass it on, or </dev/null to ignore it"

const inputWarning = "warning: standard input has data, but " + inputAdvice

// checkIgnoredInput checks for standard input that the command would not receive.
//
// If a person may be watching, such input is an error. The same applies with -format=raw, which
// people use in place of ssh. Otherwise the program must work as a drop-in for `consul exec`, so
// checkIgnoredInput only prints a warning, and does not wait for input to arrive.
func (a *App) checkIgnoredInput() error {
	if a.Config.HandlesInput {
		return nil
	}

	isStrict := a.Config.Format == cmdline.FormatRaw || a.Screen.StderrIsTerminal || hasTerminal()
	if !isStrict {
		a.inputDeadline = time.Now().Add(inputTimeout)
		a.warnOfInput(0)
		return nil
	}

	switch stdin.Peek(a.Stdin, inputTimeout) {
	case stdin.HasData:
		if a.Config.Confirm { // as in `yes | consul-exec -confirm`
			return errors.New("standard input has data, but -confirm takes answers only from the " +
				"terminal, and " + inputAdvice)
		}
		return errors.New("standard input has data, but " + inputAdvice)
	case stdin.Open:
		return errors.New("standard input is an open pipe, but " + inputAdvice)
	default:
		return nil
	}
}

// warnOfInput prints inputWarning if standard input has data, or if data arrives within timeout. It
// warns at most once, and only if checkIgnoredInput chose to warn about input instead of refusing
// it.
func (a *App) warnOfInput(timeout time.Duration) {
	if a.inputDeadline.IsZero() || stdin.Peek(a.Stdin, timeout) != stdin.HasData {
		return
	}

	a.inputDeadline = time.Time{}
	a.Screen.Release()
	a.Screen.Log(inputWarning)
}

// awaitLateInput waits for the rest of inputTimeout if standard input is an open pipe, and warns if
// data arrives. A quick run can end before the pipe's writer has written anything.
func (a *App) awaitLateInput() {
	a.warnOfInput(time.Until(a.inputDeadline))
}

// hasTerminal reports whether the process has a controlling terminal, even if standard output and
// standard error are redirected.
func hasTerminal() bool {
	terminal, err := openTerminal(os.O_WRONLY)
	if err != nil {
		return false
	}
	terminal.Close()
	return true
}
