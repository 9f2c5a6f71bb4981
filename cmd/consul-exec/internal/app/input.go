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

var errLateInput = errors.New("standard input got data during the run, but " + inputAdvice)

// checkIgnoredInput refuses standard input that the command would not receive.
//
// If a person may be watching, it even refuses an open pipe that has no data yet. The same applies with
// -format=raw, which people use in place of ssh. Otherwise such a pipe is normal, as under Jenkins or
// ssh, and [App.hasLateInput] looks at it again after the run.
func (a *App) checkIgnoredInput() error {
	if a.Config.HandlesInput {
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
		if a.Config.Format == cmdline.FormatRaw || a.Screen.StderrIsTerminal || hasTerminal() {
			return errors.New("standard input is an open pipe, but " + inputAdvice)
		}
		a.mayGetInput = true
		return nil
	default:
		return nil
	}
}

// hasLateInput reports whether data arrived on standard input after checkIgnoredInput.
func (a *App) hasLateInput() bool {
	return a.mayGetInput && stdin.Peek(a.Stdin, 0) == stdin.HasData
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
