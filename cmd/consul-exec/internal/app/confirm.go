package app

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/term"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/format"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

var errNoTerminal = errors.New(
	"-confirm asks on a terminal, but standard input or standard error is not one")

// openAnswers returns the input from which -confirm reads its answers. It stays open until
// the program ends.
func (a *App) openAnswers() (io.Reader, error) {
	// A dry run asks nothing, and must not consume input.
	if a.Config.DryRun {
		return strings.NewReader(""), nil
	}

	if !a.Screen.StderrIsTerminal {
		return nil, errNoTerminal
	}
	if term.IsTerminal(int(a.Stdin.Fd())) {
		return a.Stdin, nil
	}

	// Input that nothing reads was probably meant as answers, as in `yes | consul-exec`.
	if !a.Config.HandlesInput {
		return nil, errNoTerminal
	}

	// Standard input had the script or a file, so read from the terminal itself, as ssh does.
	path := "/dev/tty"
	if runtime.GOOS == "windows" {
		path = "CONIN$"
	}
	terminal, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errNoTerminal, err)
	}
	return terminal, nil
}

// A prompt asks the questions of -confirm.
type prompt struct {
	screen  *screen.Screen
	preview *format.Preview

	// answers holds at most one line that the user has typed. It is closed at the end of
	// the input.
	answers chan string

	// asking gets a value before each question. No event says that a wait for health has ended, and its
	// progress line must not cover the answer.
	asking chan struct{}

	approved []string // the batch of the last answer
}

// newPrompt starts to read answers. Reading continues until the input or the program
// ends, so that lines typed between two questions can be discarded.
func newPrompt(s *screen.Screen, preview *format.Preview, input io.Reader) *prompt {
	p := &prompt{screen: s, preview: preview, answers: make(chan string, 1), asking: make(chan struct{})}
	go p.readAnswers(input)
	return p
}

func (p *prompt) readAnswers(input io.Reader) {
	defer close(p.answers)

	lines := bufio.NewScanner(input)
	for lines.Scan() {
		select {
		case p.answers <- lines.Text():
		default:
		}
	}
}

// ask is the gate of the run. It returns nil if the user approves the next batch.
func (p *prompt) ask(ctx context.Context, next []string, soFar *consulexec.Result) error {
	p.asking <- struct{}{}
	p.preview.Show(soFar)
	if slices.Equal(next, p.approved) {
		p.screen.Log("asking again, because the state of the nodes changed before this batch could begin")
	}

	// A line that was typed before the question does not answer it.
	select {
	case <-p.answers:
	default:
	}

	p.screen.Log(fmt.Sprintf("run it on %s? [y/N]", nodeset.Brief(next)))
	select {
	case <-ctx.Done():
		return ctx.Err()
	case answer := <-p.answers:
		if !isYes(answer) {
			return errors.New("you did not say yes")
		}
		p.approved = next
		return nil
	}
}

func isYes(answer string) bool {
	answer = strings.ToLower(strings.TrimSpace(answer))
	return answer == "y" || answer == "yes"
}
