package eventlog

import (
	"context"
	"log/slog"
)

// Naming returns a logger that adds the attribute "keyspace" to each line whose attribute "group"
// is of type ID and has a name. Lines from code that knows only groups can then be found by the
// keyspace's name. name returns "" for a group that is no keyspace.
func Naming[ID any](log *slog.Logger, name func(ID) string) *slog.Logger {
	return slog.New(naming[ID]{log.Handler(), name})
}

type naming[ID any] struct {
	slog.Handler
	name func(ID) string
}

// Handle implements slog.Handler.
func (h naming[ID]) Handle(ctx context.Context, r slog.Record) error {
	name := ""
	r.Attrs(func(a slog.Attr) bool {
		if a.Key == "keyspace" {
			name = ""
			return false
		}
		if id, ok := a.Value.Any().(ID); ok && a.Key == "group" {
			name = h.name(id)
		}
		return true
	})
	if name != "" {
		r = r.Clone()
		r.AddAttrs(slog.String("keyspace", name))
	}
	return h.Handler.Handle(ctx, r)
}

// WithAttrs implements slog.Handler.
func (h naming[ID]) WithAttrs(attrs []slog.Attr) slog.Handler {
	return naming[ID]{h.Handler.WithAttrs(attrs), h.name}
}

// WithGroup implements slog.Handler.
func (h naming[ID]) WithGroup(name string) slog.Handler {
	return naming[ID]{h.Handler.WithGroup(name), h.name}
}
