package timeline

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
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
	recentPacksAge = 2 * local.SortInterval
	// A survivor looks for uploads of gone nodes every shipInterval at first. The pause grows
	// to 1/goneWatchShare of the time since it has read their markers, up to markerCheckInterval.
	GoneWatchShare = 100
)

// ErrGoneNodeWrites ends a sorting, which would hide where the packs came from.
var ErrGoneNodeWrites = errors.New("a node that was given up still uploads")

// GoneNodes is what a node knows of the markers in the present folder.
type GoneNodes struct {
	*local.Node
	forks *ForkDetector

	Marked atomic.Pointer[goneMarkers]
	// These are the times of the last searches for uploads. The rounds own the first, and
	// runMaintenance the second.
	packsSearchedAt, catalogsSearchedAt time.Time
}

// goneMarkers says that the folder at location has a marker for each of nodes. It never changes.
type goneMarkers struct {
	location local.BackupLocation
	nodes    []wire.NodeID
	// lastPack has the records.GoneMarker.LastPack of each node.
	lastPack map[wire.NodeID]int64
	ReadAt   time.Time
}

// markGone returns the markers of the gone nodes in t's folder, and stores those that are missing.
// It makes requests only the first time for a folder and a set of nodes.
func (g *GoneNodes) markGone(ctx context.Context, t *local.Target) (*goneMarkers, error) {
	markers := &goneMarkers{
		location: local.BackupLocationOf(t.Settings),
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

// read fills in g.lastPack from the stored markers. Several survivors may have stored one for the
// same node, and then the earliest counts.
func (g *goneMarkers) read(ctx context.Context, t *local.Target) error {
	for o, err := range t.Bucket.List(ctx, records.RecoveriesFolder(t.TimelineID)) {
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
func (g *goneMarkers) storeMissing(ctx context.Context, t *local.Target) error {
	if len(g.lastPack) == len(g.nodes) {
		return nil
	}
	since := time.Now().Add(-recentPacksAge).UnixMilli()
	packs, err := contents.ListPacksFrom(ctx, t.Bucket, t.TimelineID, since)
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
		err := t.Bucket.Put(ctx, m.Key(t.TimelineID), strings.NewReader(contents.FormatTime(time.Now().UnixMilli())))
		if err != nil {
			return err
		}
		g.lastPack[node] = m.LastPack
	}
	return nil
}

// CheckPacksOfGone records a fork, and returns errGoneNodeWrites, if a gone node has uploaded one
// of the packs after it got its marker.
func (g *GoneNodes) CheckPacksOfGone(ctx context.Context, t *local.Target, packs []bucket.Object) error {
	markers, err := g.markGone(ctx, t)
	if err != nil {
		return err
	}
	for _, o := range packs {
		createdAt, _ := records.PackTime(o.Key)
		node := records.PackNode(o.Key)
		if last, gone := markers.lastPack[node]; gone && createdAt > last {
			g.forks.NoteFork(t.Settings, fmt.Sprintf("node %d has uploaded changes after it was given up", node))
			return ErrGoneNodeWrites
		}
	}
	return nil
}

// isSearchDue reports whether to look for uploads of gone nodes again. last is the time of the
// previous search, and is updated if so.
func (g *goneMarkers) isSearchDue(last *time.Time) bool {
	pause := min(time.Since(g.ReadAt)/GoneWatchShare, local.MarkerCheckInterval)
	if len(g.nodes) == 0 || time.Since(*last) < pause {
		return false
	}
	*last = time.Now()
	return true
}

// AreMarked reports whether this node has read or stored the markers of any folder.
func (g *GoneNodes) AreMarked() bool { return g.Marked.Load() != nil }

// IsCatalogSearchDue reports whether to look for catalogs of gone nodes again, and if so, notes the
// time of that search. It requires areMarked.
func (g *GoneNodes) IsCatalogSearchDue() bool {
	return g.Marked.Load().isSearchDue(&g.catalogsSearchedAt)
}

// ShutOutGone begins each round. It marks the gone nodes, and looks for their later packs if that
// is due, so that the round ships nothing to a folder that they have spoilt.
func (g *GoneNodes) ShutOutGone(ctx context.Context, t *local.Target) error {
	markers, err := g.markGone(ctx, t)
	if err != nil || !markers.isSearchDue(&g.packsSearchedAt) {
		return err
	}
	// A search that fails must not stop the backup. The next sorting repeats it, and reports that.
	ctx, cancel := context.WithTimeout(ctx, ReachTimeout)
	defer cancel()
	packs, _ := contents.ListPacksFrom(ctx, t.Bucket, t.TimelineID, time.Now().Add(-recentPacksAge).UnixMilli())
	_ = g.CheckPacksOfGone(ctx, t, packs) // It records a fork, on which the round acts.
	return nil
}
