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
	tracker
	node *local.Node

	// series equals the tracker's, but can be read without a lock.
	series atomic.Uint64
	// seriesMu guards seriesSettings, the settings of that series, and is held while series
	// changes.
	seriesMu       sync.Mutex
	seriesSettings catalog.Backup
	// onNewSeries is called under seriesMu after series changes.
	onNewSeries func()

	seriesAtStart uint64
	// joined contains the series in which this node is known to have taken part.
	joined sync.Map

	shipments atomic.Uint64
	// file belongs to the caller of Store.
	file fileState
}

// New returns the positions that the node stored before its restart, if there are any.
func New(n *local.Node, onNewSeries func()) *Positions {
	ps := &Positions{node: n, onNewSeries: onNewSeries}
	ps.Reset(0)
	ps.seriesAtStart = ps.SyncSeries()
	ps.loadPositions()
	ps.file.version = ps.version()
	return ps
}

// Serve makes the node answer the gossip of its peers.
func (ps *Positions) Serve() { GossipService.Serve(ps.node.Host, ps.serveGossip) }

// Shipments counts the uploads that this node knows of, whichever node made them.
func (ps *Positions) Shipments() uint64 { return ps.shipments.Load() }

// Series returns the last result of SyncSeries, without taking a lock.
func (ps *Positions) Series() uint64 { return ps.series.Load() }

// SeriesAtStart returns the series with which the node started.
func (ps *Positions) SeriesAtStart() uint64 { return ps.seriesAtStart }

// JoinedSeries returns the series in which this node is known to have taken part, in any order.
func (ps *Positions) JoinedSeries() (all []uint64) {
	for series := range ps.joined.Range {
		all = append(all, series.(uint64))
	}
	return all
}

// SyncSeries returns the series of the backup's present settings, or 0 without a backup. If the
// series is new, the tracker first begins it. The positions are kept if the folder stays the same,
// and are dropped otherwise.
func (ps *Positions) SyncSeries() uint64 {
	ps.seriesMu.Lock()
	defer ps.seriesMu.Unlock()
	now := ps.node.Host.View().Backup()
	if now.Series != ps.series.Load() {
		if staysInFolder(ps.seriesSettings, now) {
			ps.rekey(now.Series)
		} else {
			ps.Reset(now.Series)
		}
		ps.series.Store(now.Series)
		ps.joined.Store(now.Series, nil)
		ps.onNewSeries()
	}
	ps.seriesSettings = now
	return now.Series
}
