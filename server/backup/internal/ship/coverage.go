package ship

import (
	"flotilla"
	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/timeline"
)

// coverage answers from the node's memory whether the backup contains a group's writes.
type coverage struct {
	*local.Node
	positions *progress.Positions
	forks     *timeline.ForkDetector
	audits    *audits
	saver     *snapshotSaver
}

// hasShipped reports whether a keyspace is shipped up to index at the present location, and needs
// no other upload. It answers from memory, whereas lastLooks.confirmStored asks the location.
func (c *coverage) hasShipped(id flotilla.GroupID, index flotilla.Index) bool {
	c.positions.SyncSeries()
	g, _ := c.Host.View().FindGroup(id)
	at, known, _ := c.positions.Position(id)
	if !known {
		// Only the successor of an unfinished restore needs no backup.
		return g.Stage().AwaitsName()
	}
	return !c.forks.IsUnverified(id) && c.isFullyShipped(id, &g, at, index)
}

// isFullyShipped reports whether the position at covers all commands up to index, and nothing else
// is due. A new name or a new series calls for a base, and an audit may call for a refill.
func (c *coverage) isFullyShipped(
	id flotilla.GroupID,
	g *catalog.Group,
	at progress.Position,
	index flotilla.Index,
) bool {
	needsBase := renamed(g, at) || at.IsMissingBase()
	return index <= at.Index && !needsBase && !c.audits.of(id).asksForWork()
}

// savedRow returns the row of keyspace id in the last catalog that this node saved at the present
// location. It returns zero if there is none, or if an audit found that catalog missing.
func (c *coverage) savedRow(id flotilla.GroupID) catalog.Group {
	saved := c.saver.lastCatalogOf(c.positions.SyncSeries())
	if saved == nil || c.audits.of(wire.MetadataGroup).Baseless {
		return catalog.Group{}
	}
	g, _ := saved.FindGroup(id)
	return g
}

// isGroupShipped is like hasShipped, but the group may also be one that is saved as snapshots.
func (c *coverage) isGroupShipped(id flotilla.GroupID, index flotilla.Index) bool {
	if c.Host.View().NameOf(id) != "" {
		return c.hasShipped(id, index)
	}
	series := c.positions.SyncSeries()
	if c.audits.of(id).Baseless {
		return false
	}
	if id == wire.MetadataGroup {
		saved := c.saver.lastCatalogOf(series)
		return saved != nil && saved.Applied >= index
	}
	at, known, _ := c.positions.Position(id)
	return known && at.Index >= index && !c.forks.IsUnverified(id)
}
