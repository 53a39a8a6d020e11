package standby

import (
	"context"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
)

// The source remembers which tenants this cluster has copied, and fails their purges
// (catalog/DESIGN.md#followers). This file tells it when nothing of such a tenant is left here.

// reportErased asks the source for the deleted tenants that it expects here, and tells it which of
// them are gone. The catalog is read after that answer, so it has every copy that was made of them.
func (r *reader) reportErased(ctx context.Context) error {
	view := r.host.View()
	if !canVouch(view) || r.there.Description.Level < level.Version11 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, pollInterval)
	defer cancel()
	orphans, err := r.source.SettleOrphans(ctx, ops.Orphans{HistoryHash: view.HistoryHash()})
	if err != nil || len(orphans.Tenants) == 0 {
		return err
	}

	if err := r.local.CatchUp(ctx); err != nil {
		return err
	}
	orphans.Tenants = erasedAmong(r.host.View(), orphans.Tenants, r.there.HistoryHash)
	if len(orphans.Tenants) > 0 {
		_, err = r.source.SettleOrphans(ctx, orphans)
	}
	return err
}

// canVouch reports whether the catalog knows all places in this cluster that may have a tenant's
// data. A backup keeps a deleted keyspace, and nothing records its purge.
func canVouch(v *catalog.View) bool {
	return v.Level() >= level.Version11 && v.Backup().IsZero() && len(v.FormerBackups()) == 0
}

// erasedAmong returns the lineages that have no data left in the cluster v, nor in any follower of
// v other than its source. source is that cluster's history hash.
func erasedAmong(v *catalog.View, lineages []uint64, source uint64) []uint64 {
	if !canVouch(v) {
		return nil
	}
	isHeld := map[uint64]bool{}
	for _, o := range ops.OriginsIn(v) {
		// A follower has only its source's data. Any other of unknown origin may have anybody's.
		if o.UntracedAt != 0 && o.Lineage == o.Tenant {
			return nil
		}
		isHeld[o.Lineage] = true
		for _, tenant := range o.CopyOf {
			isHeld[tenant] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(lineages), func(lineage uint64) bool {
		hasIt := func(f catalog.Follower) bool { return f.HistoryHash != source && f.MayHave(lineage) }
		return isHeld[lineage] || slices.ContainsFunc(v.Followers(), hasIt)
	})
}
