package app

import (
	"errors"
	"os"
	"time"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/stdin"
)

// Unlike ssh, the program does not pass its standard input on unless it is asked to. So
// `echo new | consul-exec 'cat >app.conf'` would empty the file.

// inputTimeout is long enough for a caller to close a pipe that it does not need.
const inputTimeout = time.Second

const inputAdvice = "the command does not get it: " +
	"add -stdin-file=- to pass it on, or </dev/null to ignore it"

const inputWarning = "warning: standard input has data, but " + inputAdvice

// checkIgnoredInput refuses input if a person may be watching, and for -format=raw, which people use in
// place of ssh. Elsewhere the program stands in for `consul exec`, so it only warns, and starts at once.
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

// warnOfInput prints the warning, once, if data arrives within the timeout in the input that
// checkIgnoredInput has let pass.
func (a *App) warnOfInput(timeout time.Duration) {
	if a.inputDeadline.IsZero() || stdin.Peek(a.Stdin, timeout) != stdin.HasData {
		return
	}

	a.inputDeadline = time.Time{}
	a.Screen.Release()
	a.Screen.Log(inputWarning)
}

// awaitLateInput gives an open pipe what is left of inputTimeout, because a run can be faster than the
// writer.
func (a *App) awaitLateInput() {
	a.warnOfInput(time.Until(a.inputDeadline))
}

// hasTerminal reports whether the process has a controlling terminal, wherever its outputs go.
func hasTerminal() bool {
	terminal, err := openTerminal(os.O_WRONLY)
	if err != nil {
		return false
	}
	terminal.Close()
	return true
}
