package backup

import (
	"context"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/cluster/peerrpc"
)

// Below upgrade level 9, only a deletion that waits needs a saved catalog.
//
// During an outage of the backup, several keyspaces of one name may be deleted. Only a catalog in
// which they still wait has their order (see holders_level8.go). Without one, a restore would go by
// the clocks, and might give the wrong keyspace. So until such a catalog is saved, the backup
// counts as lagging for a waiting deletion, and for the keyspace that has got its name since.

// deletionService asks a node whether it has saved a catalog in which a keyspace awaits the backup.
var deletionService = peerrpc.NewService("backup.deletion", peerrpc.GroupID, peerrpc.Record[savedRowReply](&codec))

// lacksOrder reports whether the backup may lack a catalog that it needs before keyspace id goes,
// and whether the uploads of that catalog fail.
func (s *Shipper) lacksOrder(ctx context.Context, id flotilla.GroupID) (lacks, failing bool) {
	waiting, found := deletionToSave(s.host.View(), id)
	if !found {
		return false, false
	}
	ctx, cancel := context.WithTimeout(ctx, 2*shipNowTimeout)
	defer cancel()

	// All nodes are asked, because one without a replica of group 0 may not know the coordinator.
	for a := range deletionService.Each(ctx, s.host, s.host.Reached(), waiting) {
		if a.Reply.IsSaved {
			return false, false
		}
		failing = failing || a.Reply.Failing
	}
	return true, failing
}

// deletionToSave returns the waiting deletion that a saved catalog must have before keyspace id
// goes. That is its own, or else the last one of its name.
func deletionToSave(view *catalog.View, id flotilla.GroupID) (_ flotilla.GroupID, found bool) {
	g, _ := view.FindGroup(id)
	if g.AwaitsBackup() {
		return id, true
	}
	var last *catalog.Group
	for other := range view.Live() {
		if other.FormerName == g.Name && other.AwaitsBackup() && (last == nil || other.Until > last.Until) {
			last = other
		}
	}
	if last == nil {
		return 0, false
	}
	return last.ID, true
}

// serveDeletion answers deletionService. A coordinator that has yet to save the deletion begins to
// do so at once, so that the caller's next attempt can succeed. After a failure it leaves that to
// its rounds, or else each waiting deletion would cause an upload.
func (s *Shipper) serveDeletion(ctx context.Context, _ flotilla.NodeID, id flotilla.GroupID) (savedRowReply, error) {
	failing := s.workErrors.first(workCatalog) != ""
	if s.isCoordinator() && !failing && !s.hasSavedDeletion(id) {
		s.shipNow(ctx)
	}
	return savedRowReply{IsSaved: s.hasSavedDeletion(id), Failing: failing}, nil
}

// hasSavedDeletion reports whether this node has saved a catalog in which keyspace id awaits the
// backup.
func (s *Shipper) hasSavedDeletion(id flotilla.GroupID) bool {
	g := s.savedRow(id)
	return g.AwaitsBackup()
}
