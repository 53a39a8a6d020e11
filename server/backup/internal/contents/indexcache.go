package contents

import (
	"sync"
	"time"

	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// IndexCache keeps what readers learned about each timeline for indexesKeptFor. Stored objects
// never change, so the next reader needs to repeat only the listings. The zero value is ready for
// use.
type IndexCache struct {
	mu      sync.Mutex
	indexes map[wire.ClusterID]cachedIndexes
	// forget empties indexes.
	forget *time.Timer
}

// cachedIndexes is what a Reader learned about the content of one timeline. packs holds the table
// of contents of each pack. inventory is the timeline's inventory. Neither is modified once it is
// read.
type cachedIndexes struct {
	packs     map[string][]records.LocatedSection
	inventory *Inventory
}

// indexesKeptFor is how long the cachedIndexes of one comparison are kept for the next. A recovery
// compares again after restoring the keyspaces, which may take minutes.
const indexesKeptFor = 5 * time.Minute

// LendIndexes gives r what an earlier comparison read of r's timeline, whose id is r.TimelineID.
func (c *IndexCache) LendIndexes(r *Reader) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r.Packs, r.inventory = c.indexes[r.TimelineID].packs, c.indexes[r.TimelineID].inventory
}

// Share lets r use the indexes of packs that are kept for the comparisons. The result adds those
// that r read since.
func (c *IndexCache) Share(r *Reader) (keep func()) {
	c.LendIndexes(r)
	lent := r.inventory
	r.inventory = nil
	return func() { c.KeepIndexes(&Reader{TimelineID: r.TimelineID, Packs: r.Packs, inventory: lent}) }
}

// KeepIndexes keeps what r read for the next comparison.
func (c *IndexCache) KeepIndexes(r *Reader) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.indexes == nil {
		c.indexes = map[wire.ClusterID]cachedIndexes{}
		c.forget = time.AfterFunc(indexesKeptFor, func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			clear(c.indexes)
		})
	}
	c.indexes[r.TimelineID] = cachedIndexes{r.Packs, r.inventory}
	c.forget.Reset(indexesKeptFor)
}
