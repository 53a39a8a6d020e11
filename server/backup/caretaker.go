package backup

import (
	"context"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// One node, the caretaker, does the work that concerns the whole folder: it saves the catalog, sorts the packs and audits. That is the
// leader of group 0. While there is none, the node with the lowest id stands in. Otherwise the packs would pile up, and every restore
// and every cold start reads the index of each.
//
// A partition can give each side a caretaker, which costs only requests. A stand-in never applies the retention, because it cannot
// know that its settings are the newest.

// isCaretaker reports whether this node is the caretaker. One that is alone never stands in.
func (s *Shipper) isCaretaker() bool {
	if s.leads(wire.MetadataGroup) {
		return true
	}
	reached := s.host.Reached()
	return len(reached) > 1 && reached[0] == s.host.NodeID() && !s.catalogHasLeader() && s.host.Serving()
}

// catalogHasLeader reports whether this node reaches a leader of group 0.
func (s *Shipper) catalogHasLeader() bool {
	meta, _ := s.host.Replica(wire.MetadataGroup)
	return slices.Contains(s.host.Reached(), meta.Leader)
}

// maySweep reports whether this node may apply the retention.
func (s *Shipper) maySweep() bool {
	return s.leads(wire.MetadataGroup) && s.isReconciled(s.host.View())
}

// maySaveCatalog reports whether the caretaker may save its catalog. A stand-in does so only if the folder has none that is as new.
func (s *Shipper) maySaveCatalog(view *catalog.View) bool {
	meta, _ := s.host.Replica(wire.MetadataGroup)
	at, _, _ := s.ledger.position(wire.MetadataGroup)
	return meta.Err == nil && !s.inDoubt(wire.MetadataGroup) && s.isReconciled(view) &&
		(s.leads(wire.MetadataGroup) || meta.Applied > at.Index || s.audits.of(wire.MetadataGroup).Baseless)
}

// sortIfNeglected sorts the packs if the node that should stand in has not, because it runs an older version or cannot reach the bucket.
// A node waits one more interval for each node with a lower id.
func (s *Shipper) sortIfNeglected(settings catalog.Backup) {
	rank := slices.Index(s.host.Reached(), s.host.NodeID())
	if settings.IsZero() || rank == 0 || s.catalogHasLeader() || !s.ownsFolder() {
		return
	}
	s.tidy(settings, func(ctx context.Context, t *target) error {
		packs, err := listPacks(ctx, t.bucket, t.cluster)
		if len(packs) == 0 {
			return err
		}
		if oldest, _ := packTime(packs[0].Key); time.Since(time.UnixMilli(oldest)) < time.Duration(rank)*sortInterval {
			return nil
		}
		return s.sortPacks(ctx, t)
	})
}
