package app

import (
	"context"
	"log/slog"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/format"
)

// A logHandler is the [slog.Handler] that the library gets. It picks out what the library says only in
// its log. It knows a record by its attributes, because messages may be reworded.
type logHandler struct {
	verbose  *format.VerboseLog // nil without -verbose
	lockWait *lockWait
	warnings *healthWarnings
}

func (h *logHandler) Enabled(_ context.Context, level slog.Level) bool {
	return h.verbose != nil || level >= slog.LevelInfo
}

// WithAttrs and WithGroup have no effect, as in a VerboseLog.
func (h *logHandler) WithAttrs([]slog.Attr) slog.Handler { return h }
func (h *logHandler) WithGroup(string) slog.Handler      { return h }

func (h *logHandler) Handle(ctx context.Context, record slog.Record) error {
	attrs := make(map[string]string)
	record.Attrs(func(attr slog.Attr) bool {
		attrs[attr.Key] = attr.Value.String()
		return true
	})

	if attrs["step"] == "lock" {
		h.lockWait.begin(attrs["holder"])
	}
	if record.Level == slog.LevelWarn && h.warnings.add(attrs) {
		return nil // -verbose would repeat it
	}

	if h.verbose == nil {
		return nil
	}
	return h.verbose.Handle(ctx, record)
}
