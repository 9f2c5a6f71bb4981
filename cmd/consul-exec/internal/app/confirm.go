package app

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/format"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// A prompt asks the questions of -confirm.
type prompt struct {
	screen  *screen.Screen
	preview *format.Preview

	// answers holds at most one line that the user has typed. It is closed at the end of
	// the input.
	answers chan string
}

// newPrompt starts to read answers. Reading continues until the input or the program
// ends, so that lines typed between two questions can be discarded.
func newPrompt(s *screen.Screen, preview *format.Preview, input io.Reader) *prompt {
	p := &prompt{screen: s, preview: preview, answers: make(chan string, 1)}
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
	p.preview.Show(soFar)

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
		return nil
	}
}

func isYes(answer string) bool {
	answer = strings.ToLower(strings.TrimSpace(answer))
	return answer == "y" || answer == "yes"
}
