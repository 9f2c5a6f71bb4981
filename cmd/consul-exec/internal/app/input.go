package app

import (
	"errors"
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

// checkIgnoredInput refuses input if a person is watching, and for -format=raw, which people use in
// place of ssh. In scripts, the other formats stand in for `consul exec`, so they only warn, and never
// wait.
func (a *App) checkIgnoredInput() error {
	if a.Config.HandlesInput {
		return nil
	}

	isStrict := a.Screen.StderrIsTerminal || a.Config.Format == cmdline.FormatRaw
	if !isStrict {
		if stdin.Peek(a.Stdin, 0) == stdin.HasData {
			a.Screen.Log("warning: standard input has data, but " + inputAdvice)
		}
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
