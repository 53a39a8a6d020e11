package progress

import (
	"sync"
	"sync/atomic"

	"flotilla/catalog"
	"flotilla/server/backup/internal/local"
)

// Positions tracks how far each group is uploaded in the backup's present series, shares that with
// the other nodes, and keeps it over a restart. It is safe for concurrent use.
type Positions struct {
	*local.Node
	tracker

	// Series identifies the present run of the backup, with one location and one set of keys. It
	// equals the tracker's, and is 0 without a backup.
	Series atomic.Uint64
	// seriesMu guards seriesSettings, the settings of that series, and is held while series
	// changes.
	seriesMu       sync.Mutex
	seriesSettings catalog.Backup
	// onNewSeries is called under seriesMu after series has changed.
	onNewSeries func()
	// SeriesAtStart is the series with which the node started. The keys of joinedSeries are all
	// series in which this node is known to have taken part.
	SeriesAtStart uint64
	JoinedSeries  sync.Map
	// Shipments counts the packs and bases that this node knows any node to have uploaded.
	Shipments atomic.Uint64
}

// New returns the positions that the node stored before its restart, if there are any.
func New(n *local.Node, onNewSeries func()) *Positions {
	ps := &Positions{Node: n, onNewSeries: onNewSeries}
	ps.Reset(0)
	ps.SeriesAtStart = ps.SyncSeries()
	ps.loadPositions()
	return ps
}

// Serve makes the node answer the gossip of its peers.
func (ps *Positions) Serve() { GossipService.Serve(ps.Host, ps.serveGossip) }

// SyncSeries returns the series of the backup's present settings. If the series has changed, it
// first makes the tracker begin the new one. The tracker keeps its positions if the folder stays
// the same, and otherwise starts from nothing.
func (ps *Positions) SyncSeries() uint64 {
	ps.seriesMu.Lock()
	defer ps.seriesMu.Unlock()
	now := ps.Host.View().Backup()
	if now.Series != ps.Series.Load() {
		if staysInFolder(ps.seriesSettings, now) {
			ps.rekey(now.Series)
		} else {
			ps.Reset(now.Series)
		}
		ps.Series.Store(now.Series)
		ps.JoinedSeries.Store(now.Series, nil)
		ps.onNewSeries()
	}
	ps.seriesSettings = now
	return now.Series
}
