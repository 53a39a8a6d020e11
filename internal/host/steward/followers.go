package steward

import (
	"context"

	"flotilla/catalog"
	"flotilla/internal/format/level"
)

// AddFollower records that another cluster copies a keyspace of this one. It does nothing below
// upgrade level 11. It is exported for flotilla's own packages.
func (a *Admin) AddFollower(ctx context.Context, f catalog.AddFollower) error {
	if v := a.s.cfg.Meta.View(); v.Level() < level.Version11 || f.IsRecorded(v) {
		return nil
	}
	return a.decideAndPropose(ctx, func(*catalog.View) (catalog.Change, error) { return f, nil })
}

// ReleaseFollower records that the follower with this history hash has no data of the tenants
// erased. It returns the deleted tenants that were recorded for it before. It is exported for
// flotilla's own packages.
func (a *Admin) ReleaseFollower(ctx context.Context, historyHash uint64, erased []uint64) (orphans []uint64, _ error) {
	err := a.decideAndPropose(ctx, func(v *catalog.View) (catalog.Change, error) {
		orphans = v.Orphans(historyHash)
		if len(orphans) == 0 || len(erased) == 0 {
			return nil, nil
		}
		return catalog.ReleaseFollower{HistoryHash: historyHash, Tenants: erased}, nil
	})
	return orphans, err
}
