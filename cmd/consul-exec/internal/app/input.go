package app

import (
	"errors"
	"os"
	"time"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/stdin"
)

// Unlike ssh, the program passes its standard input to the command only on request, so `echo new |
// consul-exec ./import` would import nothing. This file detects input that the command would
// not receive. Such input is an error only if it is meant for the command. Other input, such as the
// rest of a script or the lines of a loop, causes a warning at most, and no delay.
//
// A command that evidently reads its input does not get this far: package cmdline refuses it.

// inputTimeout is how long to wait for data on an open pipe. It is long enough for the parent
// process to close a pipe that it does not need.
const inputTimeout = time.Second

// inputAdvice names </dev/null first, because -stdin-file=- would swallow the rest of a script.
const inputAdvice = "the command does not get it: " +
	"add </dev/null to ignore it or, if it is meant for the command, -stdin-file=- to pass it on"

const inputWarning = "warning: standard input has data, but " + inputAdvice

var errLateInput = errors.New("standard input got data during the run, but " + inputAdvice)

// A lateInput says what follows if standard input has data when the run has ended.
type lateInput int

const (
	ignoreLateInput lateInput = iota
	warnOfLateInput
	failOnLateInput
)

// checkIgnoredInput checks for standard input that the command would not receive.
func (a *App) checkIgnoredInput() error {
	if a.Config.HandlesInput {
		return nil
	}

	state := stdin.Peek(a.Stdin, 0)
	switch {
	case state == stdin.Empty:
		return nil
	case a.isInputForCommand():
		return a.refuseInput()
	case state == stdin.HasData:
		a.Screen.Log(inputWarning)
	default:
		a.lateInput = warnOfLateInput
	}
	return nil
}

// isInputForCommand reports whether standard input is meant for the command, rather than for the caller.
//
// The rule misses input that reaches the program through a function or a wrapper, but leave it as it is:
// see "What was left out" in docs/internals/design.md.
func (a *App) isInputForCommand() bool {
	origin := stdin.OriginOf(a.Stdin)
	return origin == stdin.Own || (origin == stdin.Unknown && a.hasTerminal())
}

// refuseInput returns an error if standard input has data, or gets some within inputTimeout.
//
// If a person may be watching, it even refuses an open pipe that has no data yet. The same applies with
// -format=raw, which people use in place of ssh. Otherwise such a pipe may be one that the caller
// merely fails to close, and [App.checkLateInput] looks at it again after the run.
func (a *App) refuseInput() error {
	const prefix = "nothing ran: standard input "

	switch stdin.Peek(a.Stdin, inputTimeout) {
	case stdin.HasData:
		if a.Config.Confirm { // as in `yes | consul-exec -confirm`
			return errors.New(prefix + "has data, but -confirm takes answers only from the " +
				"terminal, and " + inputAdvice)
		}
		return errors.New(prefix + "has data, but " + inputAdvice)
	case stdin.Open:
		if a.Config.Format == cmdline.FormatRaw || a.hasTerminal() {
			return errors.New(prefix + "is an open pipe, but " + inputAdvice)
		}
		a.lateInput = failOnLateInput
		return nil
	default:
		return nil
	}
}

// checkLateInput checks for data that arrived on standard input after checkIgnoredInput. It returns an
// error if the data was meant for the command, and otherwise prints a warning.
func (a *App) checkLateInput() error {
	if a.lateInput == ignoreLateInput || stdin.Peek(a.Stdin, 0) != stdin.HasData {
		return nil
	}
	if a.lateInput == failOnLateInput {
		return errLateInput
	}

	a.Screen.Release() // -only-new would discard the warning
	a.Screen.Log(inputWarning)
	return nil
}

// hasTerminal reports whether standard error is a terminal, or the process has a controlling terminal.
func (a *App) hasTerminal() bool {
	if a.Screen.StderrIsTerminal {
		return true
	}

	terminal, err := openTerminal(os.O_WRONLY)
	if err != nil {
		return false
	}
	terminal.Close()
	return true
}
