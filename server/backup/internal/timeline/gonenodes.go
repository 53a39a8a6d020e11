package timeline

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

// Gone nodes may still run, take writes, and reach the bucket. The survivors of a recovery protect
// the folder from them in two steps (DESIGN.md#markers):
//
//  1. Before they compare the backup or upload anything, they store a marker for each gone node. A
//     node that finds its marker stops changing the folder (see gate.go).
//  2. An upload may already be under way. So the marker records the time of the node's last pack,
//     and the survivors look for later ones. Such a pack is a fork, and the cluster begins a new
//     timeline.

const (
	// recentPacksAge is how far back the search for packs of gone nodes reaches. It is longer than
	// a pack waits to be sorted, and short enough to skip most delete markers of a versioned
	// bucket.
	recentPacksAge = 2 * local.SortInterval
	// GoneWatchShare sets the pause between two searches for uploads of gone nodes. At first a
	// survivor searches in every round. The pause then grows to 1/GoneWatchShare of the time since
	// it read the markers, up to local.MarkerCheckInterval.
	GoneWatchShare = 100
)

// ErrGoneNodeWrites aborts a sorting, which would hide which node uploaded the packs.
var ErrGoneNodeWrites = errors.New("a node that was given up still uploads")

// GoneNodes stores the markers of gone nodes in the present folder, and watches for their uploads.
type GoneNodes struct {
	*local.Node
	forks *ForkDetector

	// Marked holds the markers that were last read or stored, or nil.
	Marked atomic.Pointer[goneMarkers]
	// These are the times of the last searches for uploads. The upload rounds own the first, and
	// the maintenance loop owns the second.
	packsSearchedAt, catalogsSearchedAt time.Time
}

// goneMarkers records that the folder at location contains a marker for each of nodes. It does not
// change once it is published.
type goneMarkers struct {
	location local.Folder
	nodes    []wire.NodeID
	// lastPack holds the records.GoneMarker.LastPack of each node.
	lastPack map[wire.NodeID]int64
	ReadAt   time.Time
}

// markGone returns the markers of the gone nodes in t's folder, and stores those that are missing.
// It makes requests only the first time for a folder and a set of nodes.
func (g *GoneNodes) markGone(ctx context.Context, t *local.Target) (*goneMarkers, error) {
	markers := &goneMarkers{
		location: local.FolderOf(t.Settings),
		nodes:    g.Host.View().Recovery().Gone,
		lastPack: map[wire.NodeID]int64{},
		ReadAt:   time.Now(),
	}
	if len(markers.nodes) == 0 {
		return markers, nil
	}
	known := g.Marked.Load()
	if known != nil && known.location == markers.location && slices.Equal(known.nodes, markers.nodes) {
		return known, nil
	}

	ctx, cancel := context.WithTimeout(ctx, local.PutTimeout)
	defer cancel()
	if err := markers.read(ctx, t); err != nil {
		return nil, err
	}
	if err := markers.storeMissing(ctx, t); err != nil {
		return nil, err
	}
	g.Marked.Store(markers)
	return markers, nil
}

// read fills lastPack from the stored markers. Several survivors may have stored one for the same
// node, and then the earliest counts.
func (gm *goneMarkers) read(ctx context.Context, t *local.Target) error {
	for o, err := range t.Bucket.List(ctx, records.RecoveriesFolder(t.TimelineID)) {
		if err != nil {
			return err
		}
		m, ok := records.ParseGoneMarker(o.Key)
		if !ok || !slices.Contains(gm.nodes, m.Node) {
			continue
		}
		if other, twice := gm.lastPack[m.Node]; !twice || m.LastPack < other {
			gm.lastPack[m.Node] = m.LastPack
		}
	}
	return nil
}

// storeMissing stores a marker for each node that is missing from lastPack, and adds it there.
func (gm *goneMarkers) storeMissing(ctx context.Context, t *local.Target) error {
	if len(gm.lastPack) == len(gm.nodes) {
		return nil
	}
	since := time.Now().Add(-recentPacksAge).UnixMilli()
	packs, err := contents.ListPacksFrom(ctx, t.Bucket, t.TimelineID, since)
	if err != nil {
		return err
	}

	for _, node := range gm.nodes {
		if _, stored := gm.lastPack[node]; stored {
			continue
		}
		m := records.GoneMarker{Node: node, LastPack: since}
		for _, o := range packs {
			if createdAt, _ := records.PackTime(o.Key); records.PackNode(o.Key) == node {
				m.LastPack = max(m.LastPack, createdAt)
			}
		}
		err := t.Bucket.Put(ctx, m.Key(t.TimelineID), local.MarkerContent())
		if err != nil {
			return err
		}
		gm.lastPack[node] = m.LastPack
	}
	return nil
}

// CheckPacksOfGone records a fork, and returns ErrGoneNodeWrites, if a gone node uploaded one of
// the packs after it got its marker.
func (g *GoneNodes) CheckPacksOfGone(ctx context.Context, t *local.Target, packs []bucket.Object) error {
	markers, err := g.markGone(ctx, t)
	if err != nil {
		return err
	}
	for _, o := range packs {
		createdAt, _ := records.PackTime(o.Key)
		node := records.PackNode(o.Key)
		if last, gone := markers.lastPack[node]; gone && createdAt > last {
			g.forks.NoteFork(t.Settings, fmt.Sprintf("node %d uploaded changes after it was given up", node))
			return ErrGoneNodeWrites
		}
	}
	return nil
}

// isSearchDue reports whether to look for uploads of gone nodes again. last is the time of the
// previous search. If a search is due, last is set to the present.
func (gm *goneMarkers) isSearchDue(last *time.Time) bool {
	pause := min(time.Since(gm.ReadAt)/GoneWatchShare, local.MarkerCheckInterval)
	if len(gm.nodes) == 0 || time.Since(*last) < pause {
		return false
	}
	*last = time.Now()
	return true
}

// AreMarked reports whether this node read or stored the markers of any folder.
func (g *GoneNodes) AreMarked() bool { return g.Marked.Load() != nil }

// IsCatalogSearchDue reports whether to look for catalogs of gone nodes again, and if so, records
// the time of that search. AreMarked must be true.
func (g *GoneNodes) IsCatalogSearchDue() bool {
	return g.Marked.Load().isSearchDue(&g.catalogsSearchedAt)
}

// ShutOutGone runs at the start of each upload round. It marks the gone nodes, and looks for their
// later packs if that is due, so that the round uploads nothing to a folder that they wrote to.
func (g *GoneNodes) ShutOutGone(ctx context.Context, t *local.Target) error {
	markers, err := g.markGone(ctx, t)
	if err != nil || !markers.isSearchDue(&g.packsSearchedAt) {
		return err
	}
	// A failed search must not stop the backup. The next sorting repeats it, and reports the
	// failure.
	ctx, cancel := context.WithTimeout(ctx, ReachTimeout)
	defer cancel()
	packs, _ := contents.ListPacksFrom(ctx, t.Bucket, t.TimelineID, time.Now().Add(-recentPacksAge).UnixMilli())
	_ = g.CheckPacksOfGone(ctx, t, packs) // It records a fork, on which the round acts.
	return nil
}
