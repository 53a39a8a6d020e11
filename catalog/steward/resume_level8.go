package steward

import (
	"context"

	"flotilla/catalog"
	"flotilla/internal/format/level"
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
