package config

import (
	"context"
	"log/slog"
	"maps"
	"net"
	"slices"

	"github.com/quic-go/quic-go"

	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/guard"
)

// Detach makes c independent of its caller. Paths become absolute, and maps and slices are copied.
// Logger, HandshakeFailed and ClientConn are wrapped, so that a panic in them does not end the
// process.
func (c *Config) Detach() error {
	c.InitialCluster = maps.Clone(c.InitialCluster)
	c.Kinds = maps.Clone(c.Kinds)
	c.DiskKinds = maps.Clone(c.DiskKinds)
	c.KindVersions = maps.Clone(c.KindVersions)
	c.Join = slices.Clone(c.Join)
	c.LeaveClosed = slices.Clone(c.LeaveClosed)
	if c.Logger != nil {
		c.Logger = slog.New(guardedHandler{c.Logger.Handler()})
	}
	if notify := c.HandshakeFailed; notify != nil {
		c.HandshakeFailed = func(from net.Addr, why error) {
			_ = guard.Call(func() error {
				notify(from, why)
				return nil
			}) // not logged, because unauthenticated callers could flood the log
		}
	}

	if serve, log := c.ClientConn, c.WithDefaults().Logger; serve != nil {
		c.ClientConn = func(conn *quic.Conn) {
			err := guard.Call(func() error {
				serve(conn)
				return nil
			})
			if err != nil {
				log.Error("ClientConn did not return: its connection is closed", "error", err)
			}
		}
	}
	return fileutil.MakeAbs(&c.Dir, &c.TLSDir, &c.CADir)
}

// guardedHandler drops a line of the log if the embedder's handler panics on it.
type guardedHandler struct{ slog.Handler }

func (h guardedHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return guarded(false, func() bool { return h.Handler.Enabled(ctx, level) })
}

func (h guardedHandler) Handle(ctx context.Context, r slog.Record) error {
	// The logger drops the result, so the guard need not try the methods of the handler's error.
	return guarded(nil, func() error { return h.Handler.Handle(ctx, r) })
}

func (h guardedHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return guardedHandler{guarded(h.Handler, func() slog.Handler { return h.Handler.WithAttrs(attrs) })}
}

func (h guardedHandler) WithGroup(name string) slog.Handler {
	return guardedHandler{guarded(h.Handler, func() slog.Handler { return h.Handler.WithGroup(name) })}
}

// guarded returns the result of f, or fallback if f panics or ends its goroutine.
func guarded[T any](fallback T, f func() T) T {
	result := fallback
	_ = guard.Call(func() error {
		result = f()
		return nil
	}) // there is no log to report it to
	return result
}
