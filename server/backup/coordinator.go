package backup

import (
	"context"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// The cluster's backup lies in one folder of the bucket. The nodes upload packs there, which are
// objects with the recent data of many keyspaces. One node, the coordinator, does the work that
// concerns the whole folder:
//
//   - It saves the catalog.
//   - It sorts the packs, which moves their data into a folder for each keyspace.
//   - It audits, which is to look for objects that the bucket has lost.
//   - It applies the retention, which deletes old data.
//
// The coordinator is the leader of group 0. While there is none, the node with the lowest id stands
// in as the "acting" coordinator. Otherwise the packs would pile up, and every restore and every
// cold start reads the index of each.
//
// A partition can give each side a coordinator. That does no harm except for extra requests. An
// acting coordinator never applies the retention, because it cannot know that its settings are
// the newest.

// isCoordinator reports whether this node is the coordinator, or acts as one. A node that reaches
// no other never acts as one.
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

// mayApplyRetention reports whether this node may apply the retention. It must lead group 0. If
// group 0 was ever recovered from a lost quorum, the folder must also be known to agree with that
// recovery (isReconciled).
func (s *Shipper) mayApplyRetention() bool {
	return s.leads(wire.MetadataGroup) && s.isReconciled(s.host.View())
}

// maySaveCatalog reports whether the coordinator may save its catalog. An acting coordinator does
// so only if it has applied more than the catalog in the folder has (at.Index), or if an audit has
// found that catalog missing (Baseless).
func (s *Shipper) maySaveCatalog(view *catalog.View) bool {
	meta, _ := s.host.Replica(wire.MetadataGroup)
	at, _, _ := s.tracker.position(wire.MetadataGroup)
	// In any case the local replica of group 0 must be healthy, and known to continue the history
	// that the folder has.
	return meta.Err == nil && !s.isUnverified(wire.MetadataGroup) && s.isReconciled(view) &&
		(s.leads(wire.MetadataGroup) || meta.Applied > at.Index || s.audits.of(wire.MetadataGroup).Baseless)
}

// sortIfOverdue sorts the packs in place of an acting coordinator that fails to, because it runs an
// older version or cannot reach the bucket. The age of the oldest pack shows that. The node with
// the second lowest id steps in after one sortInterval, the third after two, and so on.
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
