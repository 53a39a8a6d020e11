package backup

import (
	"context"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// One node, the coordinator, does the work that concerns the whole folder: it saves the catalog,
// sorts the packs and audits. That is the leader of group 0. While there is none, the node with the
// lowest id acts as coordinator. Otherwise the packs would pile up, and every restore and every
// cold start reads the index of each.
//
// A partition can give each side a coordinator, which costs only requests. An acting coordinator
// never applies the retention, because it cannot know that its settings are the newest.

// isCoordinator reports whether this node is the coordinator. An isolated node never acts as one.
func (s *Shipper) isCoordinator() bool {
	if s.leads(wire.MetadataGroup) {
		return true
	}
	reached := s.host.Reached()
	// reached is sorted, and includes this node.
	return len(reached) > 1 && reached[0] == s.host.NodeID() && !s.catalogHasLeader() && s.host.Serving()
}

// catalogHasLeader reports whether this node reaches a leader of group 0.
func (s *Shipper) catalogHasLeader() bool {
	meta, _ := s.host.Replica(wire.MetadataGroup)
	return slices.Contains(s.host.Reached(), meta.Leader)
}

// mayApplyRetention reports whether this node may apply the retention.
func (s *Shipper) mayApplyRetention() bool {
	return s.leads(wire.MetadataGroup) && s.isReconciled(s.host.View())
}

// maySaveCatalog reports whether the coordinator may save its catalog. An acting coordinator does
// so only if its catalog is newer than the one in the folder, or if an audit has found that one
// missing.
func (s *Shipper) maySaveCatalog(view *catalog.View) bool {
	meta, _ := s.host.Replica(wire.MetadataGroup)
	at, _, _ := s.tracker.position(wire.MetadataGroup)
	// In any case the local replica of group 0 must be healthy, and known to continue the history
	// that the folder has.
	return meta.Err == nil && !s.isUnverified(wire.MetadataGroup) && s.isReconciled(view) &&
		(s.leads(wire.MetadataGroup) || meta.Applied > at.Index || s.audits.of(wire.MetadataGroup).Baseless)
}

// sortIfOverdue sorts the packs if the acting coordinator has not, because it runs an older version
// or cannot reach the bucket. A node waits one more interval for each node with a lower id.
func (s *Shipper) sortIfOverdue(settings catalog.Backup) {
	rank := slices.Index(s.host.Reached(), s.host.NodeID())
	if settings.IsZero() || rank == 0 || s.catalogHasLeader() || !s.ownsFolder() {
		return
	}
	s.runTask(settings, func(ctx context.Context, t *target) error {
		packs, err := listPacks(ctx, t.bucket, t.cluster)
		if len(packs) == 0 {
			return err
		}
		oldest, _ := packTime(packs[0].Key)
		if time.Since(time.UnixMilli(oldest)) < time.Duration(rank)*sortInterval {
			return nil
		}
		return s.sortPacks(ctx, t)
	})
}
