package flotilla

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"flotilla/internal/abspath"
	"flotilla/internal/eventlog"
	"flotilla/internal/guard"
	"flotilla/raft/multiraft"

	"github.com/quic-go/quic-go"
)

// detach makes c independent of its caller. Paths become absolute, maps and slices are copied, and Logger and
// ClientConn can no longer end the process.
func (c *Config) detach() error {
	c.InitialCluster, c.Kinds, c.Join = maps.Clone(c.InitialCluster), maps.Clone(c.Kinds), slices.Clone(c.Join)
	if c.Logger != nil {
		c.Logger = slog.New(guardedHandler{c.Logger.Handler()})
	}
	if serve, log := c.ClientConn, c.populated().Logger; serve != nil {
		c.ClientConn = func(conn *quic.Conn) {
			if err := guard.Call(func() error { serve(conn); return nil }); err != nil {
				log.Error("ClientConn did not return: its connection is closed", "error", err)
			}
		}
	}
	return abspath.Pin(&c.Dir, &c.TLSDir)
}

// guardedHandler drops a line of the log if the embedder's handler panics on it.
type guardedHandler struct{ slog.Handler }

func (h guardedHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return guarded(false, func() bool { return h.Handler.Enabled(ctx, level) })
}

func (h guardedHandler) Handle(ctx context.Context, r slog.Record) error {
	return guard.Call(func() error { return h.Handler.Handle(ctx, r) })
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
	_ = guard.Call(func() error { result = f(); return nil }) // there is no log to report it to
	return result
}

// kind returns the kind of machine with that name. The empty name is the Config's own.
func (c *Config) kind(name string) (Kind, error) {
	if name == "" {
		return Kind{New: c.NewMachine, Vet: c.Vet}, nil
	}
	k, known := c.Kinds[name]
	if !known {
		return k, fmt.Errorf("this program has no state machine of kind %q: add it to Config.Kinds", name)
	}
	return k, nil
}

// makeMachine fills in c.Machine, c.Vet and c.Applied, or returns why the program has no machine for the group.
func (h *Host) makeMachine(c *multiraft.GroupConfig, kind string) error {
	k, err := h.cfg.kind(kind)
	if err != nil {
		return err
	}
	var m StateMachine
	err = h.callMachine(c.ID, "constructor", func() (err error) {
		switch {
		case k.New != nil:
			m = k.New(c.ID)
		case kind == "":
			m, err = h.cfg.OpenMachine(c.ID)
		default:
			m, err = h.cfg.OpenKind(kind, c.ID)
		}
		if err == nil && m == nil {
			return errors.New("returned nil")
		}
		return err
	})
	if err != nil {
		return err
	}
	c.Machine, c.Vet = m, k.Vet
	if d, durable := m.(Durable); durable {
		return h.callMachine(c.ID, "Applied", func() error { c.Applied = d.Applied(); return nil })
	}
	return nil
}

// callMachine runs f, which calls a machine that the engine does not have yet. If f takes long, the log names it.
func (h *Host) callMachine(id GroupID, method string, f func() error) error {
	stuck := multiraft.MachineStuck{Group: id, Method: method, For: 2 * h.cfg.ElectionTimeout}
	defer time.AfterFunc(stuck.For, func() { eventlog.Write(h.log, slog.LevelWarn, "raft", stuck) }).Stop()
	if err := guard.Call(f); err != nil {
		return fmt.Errorf("the state machine's %s: %w", method, err)
	}
	return nil
}
