package steward

import (
	"context"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/format/stage"
	"flotilla/internal/node/hooks/stewardhooks"
)

// Below upgrade level 9, a keyspace that is set aside is resumed where it is. This file has what
// the steward does only for such keyspaces.

// keepBelowLevel8 ends the expiry of g, if it is a replaced keyspace, before its suspension
// changes. From upgrade level 8 on, the command SetSuspended does that itself.
//
// Below that level the catalog cannot record it, and an older version may lead group 0. But no
// version lets a keyspace expire that is not retired, so the retirement is undone.
func (a *Admin) keepBelowLevel8(ctx context.Context, g *catalog.Group) error {
	keyspaces, ok := a.s.restorer.(stewardhooks.Retirer)
	if !ok || !g.Stage().HasLostName() || a.s.cfg.Meta.View().Level() >= level.Version08 {
		return nil
	}
	return keyspaces.Unretire(ctx, g.ID)
}

// checkResumedAreKnown is called before the upgrade is finalized, which makes the resumed keyspaces
// live. They then take the writes of any node, so none may still take them for the holders of their
// former names.
func (a *Admin) checkResumedAreKnown(ctx context.Context) error {
	v := a.s.cfg.Meta.View()
	if v.Level() >= level.Version09 || a.s.cfg.Unconfirmed == nil {
		return nil
	}
	for g := range v.Live() {
		if g.Stage() != stage.Resumed {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, swapTimeout)
		defer cancel()
		if silent := a.s.cfg.Unconfirmed(ctx, v); len(silent) > 0 {
			return conflictError("node %d has not confirmed that it knows of keyspace %s: start it, and try again", silent[0], g.Name)
		}
		break
	}
	return nil
}
