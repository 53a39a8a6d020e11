package backup

import (
	"context"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// The cluster's backup lies in one folder of the bucket. The Shipper of each node uploads packs
// there. One node, the coordinator, does the work that concerns the whole folder:
//
//   - It saves the catalog.
//   - It sorts the packs.
//   - It audits the folder, that is, it looks for objects that the bucket has lost.
//   - It applies the retention, which deletes old data.
//
// The coordinator is the leader of group 0. While there is none, the reachable node with the lowest
// id stands in as the "acting" coordinator. Otherwise the packs would pile up, and slow down every
// restore and every cold start, which read the index of each pack.
//
// A network partition can give each side a coordinator. That does no harm except for extra
// requests. An acting coordinator never applies the retention, because it cannot know that its
// settings are the newest.

// isCoordinator reports whether this node is the coordinator or the acting coordinator. To be the
// acting coordinator, it must reach at least one other node, and must be serving requests.
func (n *Node) isCoordinator() bool {
	if n.leads(wire.MetadataGroup) {
		return true
	}
	reached := n.host.Reached()
	// reached has the ids of the nodes that this node reaches, including its own, in rising order.
	return len(reached) > 1 && reached[0] == n.host.NodeID() && !n.catalogHasLeader() && n.host.Serving()
}

// catalogHasLeader reports whether this node reaches a leader of group 0.
func (n *Node) catalogHasLeader() bool {
	meta, _ := n.host.Replica(wire.MetadataGroup)
	return slices.Contains(n.host.Reached(), meta.Leader)
}

// mayApplyRetention reports whether this node may apply the retention. It must lead group 0. If
// group 0 was ever recovered from a lost quorum, the folder must also be known to agree with that
// recovery (isReconciled).
func (r *retention) mayApplyRetention() bool {
	return r.leads(wire.MetadataGroup) && r.reconciler.isReconciled(r.host.View())
}

// maySaveCatalog reports whether the coordinator may save its catalog. An acting coordinator may do
// so only if its catalog is newer than the saved one, or if an audit has found that the saved one
// is missing (Baseless).
func (s *snapshotSaver) maySaveCatalog(view *catalog.View) bool {
	meta, _ := s.host.Replica(wire.MetadataGroup)
	saved, _, _ := s.positions.position(wire.MetadataGroup)
	// In any case the local replica of group 0 must be healthy, and known to continue the history
	// in the folder. That is not known while the group is unverified, which means that its log has
	// yet to be compared with the folder, or before isReconciled holds.
	return meta.Err == nil && !s.forks.isUnverified(wire.MetadataGroup) && s.reconciler.isReconciled(view) &&
		(s.leads(wire.MetadataGroup) || meta.Applied > saved.Index || s.audits.of(wire.MetadataGroup).Baseless)
}

// sortIfOverdue sorts the packs if the acting coordinator has not done so, for example because it
// cannot reach the bucket. The age of the oldest pack shows whether sorting is overdue. The node
// with the second lowest id steps in when that age reaches one sortInterval, the third at two
// intervals, and so on.
func (mt *maintenance) sortIfOverdue(settings catalog.Backup) {
	rank := slices.Index(mt.host.Reached(), mt.host.NodeID())
	// There is nothing to do if no backup is configured, if this node has the lowest id, if there
	// is a regular coordinator, or if this node may not write to the folder (ownsFolder).
	if settings.IsZero() || rank == 0 || mt.catalogHasLeader() || !mt.forks.ownsFolder() {
		return
	}
	mt.runMaintenanceWork(settings, func(ctx context.Context, t *target) error {
		packs, err := listPacks(ctx, t.bucket, t.timelineID)
		if len(packs) == 0 {
			return err
		}
		oldest, _ := records.PackTime(packs[0].Key)
		if time.Since(time.UnixMilli(oldest)) < time.Duration(rank)*sortInterval {
			return nil
		}
		return mt.sorter.sortPacks(ctx, t)
	})
}
