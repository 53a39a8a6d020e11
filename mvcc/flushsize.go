package mvcc

// A machine gathers changes in memory, and writes them to its file in a flush. This file decides
// how large a flush should be.
//
// The keyspace's file holds a tree, and is only appended to. The new values of a flush lie next to
// each other, but their keys may be scattered over the index, the part of the tree that is sorted
// by key. The flush then writes a new copy of a leaf for each key, and the old copy becomes
// garbage. Garbage costs a second time, when the file is rewritten to get rid of it. The more
// changes a flush has, the more of them share a leaf and its branches. So a machine whose flushes
// leave much garbage gathers more changes before it flushes.
//
// Options.FlushBytes is the smallest planned size, and Machine.flushTarget holds the current plan.
// Suppose that FlushBytes is 4 MiB. After a flush that has left 5 MiB of garbage, the next one is
// planned at 10 MiB (garbageFactor), and none is planned at more than 24 MiB (maxFlushFactor).
// DESIGN.md#scattered-writes has the measurements.

const (
	// maxFlushFactor is the largest planned size of a flush, as a multiple of Options.FlushBytes.
	// It bounds how much of the log must be applied again after a crash.
	maxFlushFactor = 6
	// minKeyBytes is the least number of bytes that one changed key counts for against that largest
	// size, since a small change takes as long to apply again as a larger one.
	minKeyBytes = 192
	// garbageFactor is how many times larger than its garbage a flush should be.
	garbageFactor = 2
	// A flush of less than Options.FlushBytes/smallFlushPart is short enough for Apply to wait
	// for it.
	smallFlushPart = 8
)

// flushBytes returns the planned size of a flush: how many bytes of changes the machine gathers
// before it flushes. If the disk is nearly full, it returns the smallest size, so that the flush
// still fits.
func (m *Machine) flushBytes() int64 {
	if m.store.lowSpace.Load() {
		return m.store.options.FlushBytes
	}
	return max(m.flushTarget.Load(), m.store.options.FlushBytes)
}

// readyToFlush reports whether the changes that are only in memory (dirty) are enough for a flush.
// They must amount to at least Options.FlushBytes. Beyond that, they must either reach the planned
// size, or concern so many keys that applying them again after a crash would take too long.
// data.Recent holds the changes that no flush has begun to write.
func (m *Machine) readyToFlush() bool {
	v, minBytes := m.view.Load(), m.store.options.FlushBytes
	if v.dirty() < minBytes {
		return false
	}
	if v.dirty() >= m.flushBytes() {
		return true
	}
	replayCost := int64(v.data.Recent.Keys()) * minKeyBytes
	return replayCost >= maxFlushFactor*minBytes
}

// learnFromFlush sets the size of the next flush from the last one. flushed is the bytes of changes
// that the last flush wrote, and garbage is the bytes of the file that it made obsolete. If that
// flush was smaller than planned, its garbage is extrapolated to the planned size.
func (m *Machine) learnFromFlush(flushed, garbage int64) {
	if flushed > 0 {
		m.expectGarbage(float64(garbage) * max(1, float64(m.flushBytes())/float64(flushed)))
	}
}

// expectGarbage plans the size of the next flush, given that a flush leaves that many bytes of
// garbage. It expects no more garbage than the size of the whole index.
func (m *Machine) expectGarbage(bytes float64) {
	garbage := int64(min(bytes, float64(m.Footprint().Index)))
	m.flushTarget.Store(min(garbageFactor*garbage, maxFlushFactor*m.store.options.FlushBytes))
}
