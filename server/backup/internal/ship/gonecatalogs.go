package ship

import (
	"context"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

// watchGone looks for uploads of gone nodes other than packs: mixed histories and catalogs. A gone
// node is one that a recovery gave up, but that may still run.
func (mt *maintenance) watchGone(view *catalog.View) {
	if len(view.Recovery().Gone) == 0 || !mt.gone.AreMarked() {
		return
	}
	// A gone node may have sorted its own packs before a search saw them. An audit then finds that
	// the folder mixes two histories.
	if mixed := mt.audits.mixedKeyspaces(); len(mixed) > 0 {
		mt.forks.NoteFork(view.Backup(), "it is mixed in keyspace "+mixed[0])
	} else if mt.gone.IsCatalogSearchDue() {
		mt.gate.RunWork(local.WorkGoneNodes, view.Backup(), mt.checkCatalogsOfGone)
	}
}

// checkCatalogsOfGone records a fork if the folder contains a catalog from an index that group 0
// has not reached. Gone nodes that are a majority of the old group 0 can change their catalog
// without shipping a pack, and a restore would take that catalog for the newest. If no catalog is
// ahead, it is enough that the survivors' own is the last.
//
// The catalogs from before a recovery are never ahead, because the folder is reconciled first.
func (mt *maintenance) checkCatalogsOfGone(ctx context.Context, t *local.Target) error {
	catalogs, err := listCatalogs(ctx, t)
	isAhead := func(e records.Extent) bool {
		meta, _ := mt.Host.Replica(wire.MetadataGroup)
		return e.To > meta.Applied
	}
	if err != nil || !mt.Leads(wire.MetadataGroup) {
		return err
	}
	if !slices.ContainsFunc(catalogs, isAhead) {
		mt.keepOwnCatalogNewest(catalogs)
		return nil
	}

	// This node may have been deposed. So it catches up before it concludes anything.
	ctx, cancel := context.WithTimeout(ctx, contents.ShipInterval)
	defer cancel()
	caughtUp := inside.CatchUp(ctx, mt.Host, catalogsync.ModeOf(ctx)) == nil
	if caughtUp && slices.ContainsFunc(catalogs, isAhead) {
		mt.forks.NoteFork(t.Settings, "a node that was given up has saved its catalog")
	}
	return nil
}

// listCatalogs returns the catalogs that are announced or stored, some of them twice. The intents
// alone are not enough, because each sorting and audit deletes those whose objects are stored.
func listCatalogs(ctx context.Context, t *local.Target) ([]records.Extent, error) {
	folder := records.SnapshotsFolder(t.TimelineID, wire.MetadataGroup)
	catalogs, err := contents.ListIntents(ctx, t.Bucket, t.TimelineID, folder)
	if err != nil {
		return nil, err
	}
	err = contents.EachHistory(ctx, t.Bucket, t.TimelineID, folder, func(history *contents.History) error {
		for _, p := range history.OfKind(records.KindSnapshot) {
			catalogs = append(catalogs, p.Extent)
		}
		return nil
	})
	return catalogs, err
}

// keepOwnCatalogNewest makes the next round check the newest saved catalog, if the last of catalogs
// is not the one that the survivors saved last. The round saves theirs again unless the two are
// equal (see saveCatalog).
//
// The time identifies the survivors' catalog, because the index in its key is below the saved
// position. If the new key still sorts too early (see catalogIndex), the next search repeats this.
func (mt *maintenance) keepOwnCatalogNewest(catalogs []records.Extent) {
	if len(catalogs) == 0 {
		return
	}
	saved, _, _ := mt.positions.Position(wire.MetadataGroup)
	if slices.MaxFunc(catalogs, contents.CompareExtents).Last != saved.Shipped {
		mt.saver.forgetLastCatalog()
	}
}
