package steward

import (
	"context"
	"fmt"

	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// SetKeyspaceQuota sets the size in bytes beyond which a keyspace refuses to grow. It refuses with
// CodeUnsafe to lower the quota below the keyspace's size.
func (a *Admin) SetKeyspaceQuota(ctx context.Context, name string, bytes int64) error {
	return a.setQuota(ctx, name, bytes, func(id wire.GroupID) error {
		now, err := a.s.cfg.Keyspaces.Summary(ctx, id)
		if err != nil {
			return err
		}
		change := ops.QuotaChange{Keyspace: name, From: now.Quota, To: bytes, Size: now.Size}
		if change.StopsWrites() {
			return &wire.Error{Code: wire.CodeUnsafe, Detail: change.Refusal() + ": " + change.Advice()}
		}
		return nil
	})
}

// ForceKeyspaceQuota is like SetKeyspaceQuota, but accepts a quota below the keyspace's size.
func (a *Admin) ForceKeyspaceQuota(ctx context.Context, name string, bytes int64) error {
	return a.setQuota(ctx, name, bytes, func(wire.GroupID) error { return nil })
}

// setQuota sets the quota of the group that has name, unless check fails for that group.
func (a *Admin) setQuota(ctx context.Context, name string, bytes int64, check func(wire.GroupID) error) error {
	if bytes <= 0 {
		return &wire.Error{
			Code:   wire.CodeBadRequest,
			Detail: fmt.Sprintf("a quota of %d bytes is invalid: it must be positive", bytes),
		}
	}
	return a.changeByName(ctx, name, func(id wire.GroupID) error {
		a.s.cfg.Keyspaces.AwaitLeader(ctx, id)
		if err := check(id); err != nil {
			return err
		}
		if err := a.s.cfg.Keyspaces.SetQuota(ctx, id, bytes); err != nil {
			return err
		}
		// The quota is set. Catching up only shows whether a restore has moved the name meanwhile.
		_ = a.s.cfg.Meta.CatchUp(ctx)
		return nil
	})
}
