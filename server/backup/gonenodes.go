package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

// This file is what the survivors of a recovery do about the nodes that it has given up, the gone
// nodes (DESIGN.md#markers-and-the-floor). Those may still run, take writes, and reach the bucket.
//
//  1. Before the survivors compare the backup or ship anything, they store a marker for each gone
//     node. A node that finds its marker changes nothing any more (see shutout.go).
//  2. A node may have an upload under way. So the marker has the time of the node's last pack, and
//     the survivors look for later ones. If they find one, the folder has a fork, and the cluster
//     begins another timeline.

const (
	// recentPacksAge is how far back the packs of gone nodes are looked for. It is longer than a
	// pack waits to be sorted, and spares a versioned bucket most of its delete markers.
	recentPacksAge = 2 * sortInterval
	// A survivor looks for uploads of gone nodes every shipInterval at first. The pause grows
	// to 1/goneWatchShare of the time since it has read their markers, up to markerCheckInterval.
	goneWatchShare = 100
)

// errGoneNodeWrites ends a sorting, which would hide where the packs came from.
var errGoneNodeWrites = errors.New("a node that was given up still uploads")

// goneNodes is what a node knows of the markers in the present folder.
type goneNodes struct {
	*Node
	forks *forkDetector

	marked atomic.Pointer[goneMarkers]
	// These are the times of the last searches for uploads. The rounds own the first, and
	// runMaintenance the second.
	packsSearchedAt, catalogsSearchedAt time.Time
}

// goneMarkers says that the folder at location has a marker for each of nodes. It never changes.
type goneMarkers struct {
	location backupLocation
	nodes    []wire.NodeID
	// lastPack has the records.GoneMarker.LastPack of each node.
	lastPack map[wire.NodeID]int64
	readAt   time.Time
}

// markGone returns the markers of the gone nodes in t's folder, and stores those that are missing.
// It makes requests only the first time for a folder and a set of nodes.
func (g *goneNodes) markGone(ctx context.Context, t *target) (*goneMarkers, error) {
	markers := &goneMarkers{
		location: backupLocationOf(t.settings),
		nodes:    g.host.View().Recovery().Gone,
		lastPack: map[wire.NodeID]int64{},
		readAt:   time.Now(),
	}
	if len(markers.nodes) == 0 {
		return markers, nil
	}
	known := g.marked.Load()
	if known != nil && known.location == markers.location && slices.Equal(known.nodes, markers.nodes) {
		return known, nil
	}

	ctx, cancel := context.WithTimeout(ctx, putTimeout)
	defer cancel()
	if err := markers.read(ctx, t); err != nil {
		return nil, err
	}
	if err := markers.storeMissing(ctx, t); err != nil {
		return nil, err
	}
	g.marked.Store(markers)
	return markers, nil
}

// read fills in g.lastPack from the stored markers. Several survivors may have stored one for the
// same node, and then the earliest counts.
func (g *goneMarkers) read(ctx context.Context, t *target) error {
	for o, err := range t.bucket.List(ctx, records.RecoveriesFolder(t.timelineID)) {
		if err != nil {
			return err
		}
		m, ok := records.ParseGoneMarker(o.Key)
		if !ok || !slices.Contains(g.nodes, m.Node) {
			continue
		}
		if other, twice := g.lastPack[m.Node]; !twice || m.LastPack < other {
			g.lastPack[m.Node] = m.LastPack
		}
	}
	return nil
}

// storeMissing stores a marker for each node that g.lastPack lacks, and adds it there.
func (g *goneMarkers) storeMissing(ctx context.Context, t *target) error {
	if len(g.lastPack) == len(g.nodes) {
		return nil
	}
	since := time.Now().Add(-recentPacksAge).UnixMilli()
	packs, err := listPacksFrom(ctx, t.bucket, t.timelineID, since)
	if err != nil {
		return err
	}

	for _, node := range g.nodes {
		if _, stored := g.lastPack[node]; stored {
			continue
		}
		m := records.GoneMarker{Node: node, LastPack: since}
		for _, o := range packs {
			if createdAt, _ := records.PackTime(o.Key); records.PackNode(o.Key) == node {
				m.LastPack = max(m.LastPack, createdAt)
			}
		}
		err := t.bucket.Put(ctx, m.Key(t.timelineID), strings.NewReader(formatTime(time.Now().UnixMilli())))
		if err != nil {
			return err
		}
		g.lastPack[node] = m.LastPack
	}
	return nil
}

// checkPacksOfGone records a fork, and returns errGoneNodeWrites, if a gone node has uploaded one
// of the packs after it got its marker.
func (g *goneNodes) checkPacksOfGone(ctx context.Context, t *target, packs []bucket.Object) error {
	markers, err := g.markGone(ctx, t)
	if err != nil {
		return err
	}
	for _, o := range packs {
		createdAt, _ := records.PackTime(o.Key)
		node := records.PackNode(o.Key)
		if last, gone := markers.lastPack[node]; gone && createdAt > last {
			g.forks.noteFork(t.settings, fmt.Sprintf("node %d has uploaded changes after it was given up", node))
			return errGoneNodeWrites
		}
	}
	return nil
}

// noteFork records evidence of a fork. The next round of shipping then leaves the folder.
func (d *forkDetector) noteFork(settings catalog.Backup, evidence string) {
	d.mergeHistoryState(historyState{Series: settings.Series, Fork: evidence})
	d.requestRound()
}

// isSearchDue reports whether to look for uploads of gone nodes again. last is the time of the
// previous search, and is updated if so.
func (g *goneMarkers) isSearchDue(last *time.Time) bool {
	pause := min(time.Since(g.readAt)/goneWatchShare, markerCheckInterval)
	if len(g.nodes) == 0 || time.Since(*last) < pause {
		return false
	}
	*last = time.Now()
	return true
}

// areMarked reports whether this node has read or stored the markers of any folder.
func (g *goneNodes) areMarked() bool { return g.marked.Load() != nil }

// isCatalogSearchDue reports whether to look for catalogs of gone nodes again, and if so, notes the
// time of that search. It requires areMarked.
func (g *goneNodes) isCatalogSearchDue() bool {
	return g.marked.Load().isSearchDue(&g.catalogsSearchedAt)
}

// shutOutGone begins each round. It marks the gone nodes, and looks for their later packs if that
// is due, so that the round ships nothing to a folder that they have spoilt.
func (g *goneNodes) shutOutGone(ctx context.Context, t *target) error {
	markers, err := g.markGone(ctx, t)
	if err != nil || !markers.isSearchDue(&g.packsSearchedAt) {
		return err
	}
	// A search that fails must not stop the backup. The next sorting repeats it, and reports that.
	ctx, cancel := context.WithTimeout(ctx, reachTimeout)
	defer cancel()
	packs, _ := listPacksFrom(ctx, t.bucket, t.timelineID, time.Now().Add(-recentPacksAge).UnixMilli())
	_ = g.checkPacksOfGone(ctx, t, packs) // It records a fork, on which the round acts.
	return nil
}

// watchGone is the coordinator's search for the other traces of gone nodes.
func (mt *maintenance) watchGone(view *catalog.View) {
	if len(view.Recovery().Gone) == 0 || !mt.gone.areMarked() {
		return
	}
	// A gone node may have sorted its own packs before a search saw them. An audit then finds that
	// the folder mixes two histories.
	if mixed := mt.audits.mixedKeyspaces(); len(mixed) > 0 {
		mt.forks.noteFork(view.Backup(), "it is mixed in keyspace "+mixed[0])
	} else if mt.gone.isCatalogSearchDue() {
		mt.gate.runWork(workGoneNodes, view.Backup(), mt.checkCatalogsOfGone)
	}
}

// checkCatalogsOfGone records a fork if the folder has a catalog that group 0 has not reached. Gone
// nodes that are a majority of the old group 0 can change their catalog without shipping a pack,
// and a restore would take that catalog for the newest. If group 0 has reached all catalogs, it is
// enough that the survivors' own is the last.
//
// The catalogs from before a recovery are never ahead, because the folder is reconciled first.
func (mt *maintenance) checkCatalogsOfGone(ctx context.Context, t *target) error {
	catalogs, err := listCatalogs(ctx, t)
	isAhead := func(e records.Extent) bool {
		meta, _ := mt.host.Replica(wire.MetadataGroup)
		return e.To > meta.Applied
	}
	if err != nil || !mt.leads(wire.MetadataGroup) {
		return err
	}
	if !slices.ContainsFunc(catalogs, isAhead) {
		mt.keepOwnCatalogNewest(catalogs)
		return nil
	}

	// This node may have been deposed. Reading the settings brings its catalog up to date.
	ctx, cancel := context.WithTimeout(ctx, shipInterval)
	defer cancel()
	if _, err := mt.host.Admin().Settings(ctx); err == nil && slices.ContainsFunc(catalogs, isAhead) {
		mt.forks.noteFork(t.settings, "a node that was given up has saved its catalog")
	}
	return nil
}

// listCatalogs returns the catalogs that are announced or stored, some of them twice. The intents
// alone are not enough, because each sorting and audit deletes those whose objects are stored.
func listCatalogs(ctx context.Context, t *target) ([]records.Extent, error) {
	folder := records.SnapshotsFolder(t.timelineID, wire.MetadataGroup)
	catalogs, err := listIntents(ctx, t.bucket, t.timelineID, folder)
	if err != nil {
		return nil, err
	}
	err = eachHistory(ctx, t.bucket, t.timelineID, folder, func(history *History) error {
		for _, p := range history.ofKind(records.KindSnapshot) {
			catalogs = append(catalogs, p.Extent)
		}
		return nil
	})
	return catalogs, err
}

// keepOwnCatalogNewest makes the next round check the newest saved catalog, if the last of catalogs
// is not the one that the survivors have saved last. The round saves theirs again unless the two
// are equal (see saveCatalog).
//
// The time identifies the survivors' catalog, because the index in its key is below the saved
// position. If the new key still sorts too early (see catalogIndex), the next search repeats this.
func (mt *maintenance) keepOwnCatalogNewest(catalogs []records.Extent) {
	if len(catalogs) == 0 {
		return
	}
	saved, _, _ := mt.positions.position(wire.MetadataGroup)
	if slices.MaxFunc(catalogs, compareExtents).Last != saved.Shipped {
		mt.saver.setLastCatalog(nil, 0)
	}
}
