package format

import (
	"context"
	"log/slog"
	"strings"
	"sync"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

// A VerboseLog is the [slog.Handler] for -verbose. It prints the library's messages at level Info
// and above, which report unusual events, on standard error. It uses the debug messages to build
// the lines that `consul exec -verbose` prints while submitting the job.
type VerboseLog struct {
	screen *screen.Screen

	mu    sync.Mutex // guards steps
	steps []string
}

// NewVerboseLog returns a VerboseLog that prints on s.
func NewVerboseLog(s *screen.Screen) *VerboseLog {
	return &VerboseLog{screen: s}
}

// Enabled returns true for all levels.
func (l *VerboseLog) Enabled(context.Context, slog.Level) bool { return true }

// WithAttrs ignores the attributes.
func (l *VerboseLog) WithAttrs([]slog.Attr) slog.Handler { return l }

// WithGroup ignores the group.
func (l *VerboseLog) WithGroup(string) slog.Handler { return l }

// Handle prints or collects a message.
func (l *VerboseLog) Handle(_ context.Context, record slog.Record) error {
	var attributes, step, id string
	record.Attrs(func(attr slog.Attr) bool {
		if attr.Value.Kind() == slog.KindTime {
			attr.Value = slog.TimeValue(attr.Value.Time().Local())
		}
		attributes += " " + attr.String()

		switch attr.Key {
		case "step":
			step = attr.Value.String()
		case "session", "event":
			id = screen.Escape(attr.Value.String())
		}
		return true
	})

	if record.Level >= slog.LevelInfo {
		line := record.Message
		if record.Level == slog.LevelWarn {
			line = "warning: " + line
		}
		if attributes != "" {
			line += ":" + attributes
		}
		l.screen.Log(line)
		return nil
	}

	switch step {
	case "session":
		l.addStep("Created remote execution session: " + id)
	case "job":
		l.addStep("Uploaded remote execution spec")
	case "event":
		l.addStep("Fired remote execution event: " + id)
	}
	return nil
}

func (l *VerboseLog) addStep(line string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.steps = append(l.steps, line)
}

// submitSteps returns the lines about submitting the job that were collected so far.
func (l *VerboseLog) submitSteps() string {
	l.mu.Lock()
	defer l.mu.Unlock()

	return strings.Join(l.steps, "\n")
}
