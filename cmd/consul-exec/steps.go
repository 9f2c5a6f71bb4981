package main

import (
	"context"
	"log/slog"
	"strings"
	"sync"
)

// steps is a slog.Handler for -verbose. It turns the library's log of the first
// dispatch into the words of consul exec, and prints anything unusual.
type steps struct {
	screen *screen

	mu   sync.Mutex // guards said
	said []string   // what consul exec says before the first node has the job
}

func (s *steps) Enabled(context.Context, slog.Level) bool { return true }
func (s *steps) WithAttrs([]slog.Attr) slog.Handler       { return s }
func (s *steps) WithGroup(string) slog.Handler            { return s }

func (s *steps) Handle(_ context.Context, record slog.Record) error {
	details, id := "", ""
	record.Attrs(func(a slog.Attr) bool {
		if a.Value.Kind() == slog.KindTime {
			a.Value = slog.TimeValue(a.Value.Time().Local())
		}
		details += " " + a.String()
		if a.Key == "session" || a.Key == "event" {
			id = visible(a.Value.String())
		}
		return true
	})
	switch {
	case record.Level >= slog.LevelInfo:
		s.screen.err(record.Message + ":" + details)
	case record.Message == "session created":
		s.say("Created remote execution session: " + id)
	case record.Message == "job written":
		s.say("Uploaded remote execution spec")
	case record.Message == "event fired":
		s.say("Fired remote execution event: " + id)
	}
	return nil
}

func (s *steps) say(line string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.said = append(s.said, line)
}

// String returns the steps so far.
func (s *steps) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return strings.Join(s.said, "\n")
}
