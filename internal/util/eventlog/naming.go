package eventlog

import (
	"context"
	"log/slog"
)

// Naming returns a logger that adds a keyspace's name to the lines about its Raft group. Lines from
// code that knows only groups can then be found by that name.
//
// If a line has an attribute "group" of type ID, the logger passes its value to the function name,
// and adds the result as the attribute "keyspace". That function returns "" for a group that is no
// keyspace, and nothing is added then.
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
		// The line names its keyspace already, so add nothing.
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
