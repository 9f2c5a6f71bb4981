package app

import (
	"errors"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/stdin"
)

// Unlike ssh, the program passes its standard input to the command only on request, so `echo new |
// consul-exec 'cat >app.conf'` would empty app.conf. This file detects input that the command would
// not receive. Such input is an error only if it is meant for the command. Other input, such as the
// rest of a script or the lines of a loop, causes a warning at most, and no delay.

// inputTimeout is how long to wait for data on an open pipe. It is long enough for the parent
// process to close a pipe that it does not need.
const inputTimeout = time.Second

// inputAdvice names </dev/null first, because -stdin-file=- would swallow the rest of a script.
const inputAdvice = "the command does not get it: " +
	"add </dev/null to ignore it or, if it is meant for the command, -stdin-file=- to pass it on"

const inputWarning = "warning: standard input has data, but " + inputAdvice

var errLateInput = errors.New("standard input got data during the run, but " + inputAdvice)

// storesInputPattern matches a command that evidently stores its input. It recognizes the worst
// mistakes where the input only looks inherited: in a shell function, or in a here-document of dash.
var storesInputPattern = regexp.MustCompile(
	`^(` + noInput + `/dev/stdin\b|` +
		commandStart + `(cat(\s+-)?\s*>[^&<]|tee\s+[^\s;&|<]|crontab( +-u *\S+)? +-($|[\s;'"])))` +
		`[^<;|\n]*($|[;|\n]|&&)`) // no < after it either, as in "cat >FILE <<END"

// These are parts of storesInputPattern.
const (
	// noInput matches text without a pipe or <.
	noInput = `([^|<]|\|\|)*`

	// commandStart matches what may precede the name of a program, so that the name does not count as
	// an argument, as in "journalctl -o cat >FILE", or in a process substitution, as in ">(tee FILE)".
	commandStart = `(` + noInput + `([;&{\n'"]|\|\|))?[\s(]*` +
		`((sudo|doas|env|exec|if|then|else|sh -c)( +-\S+( +[\w.-]+)?)* +)*([\w/.]*/)?`
)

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
func (a *App) isInputForCommand() bool {
	if storesInput(a.Config) {
		return true
	}

	origin := stdin.OriginOf(a.Stdin)
	return origin == stdin.Own || (origin == stdin.Unknown && a.hasTerminal())
}

func storesInput(cfg *cmdline.Config) bool {
	words := append([]string{cfg.Command}, cfg.Args...) // with -shell=false, Args has the whole command
	return storesInputPattern.MatchString(strings.Join(words, " "))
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
