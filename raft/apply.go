package raft

import (
	"fmt"
	"slices"

	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
)

// applyTracker tracks committed entries on their way to the state machine. The core hands them out
// in Ready.Committed to its host, the program that drives it. Indexes are in this order (invariant
// I7 in doc.go):
//
//	applied <= handedOut <= min(commit, durable)
type applyTracker struct {
	// handedOut is the last index that the host was given in Ready.Committed. applied is the last
	// index that it has reported through Core.Applied.
	handedOut, applied wire.Index
	// batches are the batches of entries that were handed out and are not yet applied, and bytes is
	// their total size. Config.MaxCommittedBytes limits that size, so that a slow state machine
	// cannot fill the memory.
	batches []applyBatch
	bytes   int
	// lastAtStart is the log's last index when the core was created. The core has not read the
	// entries up to that index, so it discovers the membership changes among them only as it hands
	// them out.
	lastAtStart wire.Index
	// changes has the indexes of the known membership changes that have not taken effect yet, in
	// rising order.
	changes []wire.Index
}

// applyBatch describes the entries of one Ready.Committed, by their last index and their
// total size.
type applyBatch struct {
	last  wire.Index
	bytes int
}

// addChange records that the entry at index i is a change of the membership.
func (a *applyTracker) addChange(i wire.Index) {
	if at, found := slices.BinarySearch(a.changes, i); !found {
		a.changes = slices.Insert(a.changes, at, i)
	}
}

// forgetFrom forgets the changes from i on, after the log was truncated there.
func (a *applyTracker) forgetFrom(i wire.Index) {
	at, _ := slices.BinarySearch(a.changes, i)
	a.changes = a.changes[:at]
	a.lastAtStart = min(a.lastAtStart, i-1)
}

// forgetThrough forgets the changes up to i, which have taken effect.
func (a *applyTracker) forgetThrough(i wire.Index) {
	at, _ := slices.BinarySearch(a.changes, i+1)
	a.changes = append(a.changes[:0], a.changes[at:]...)
}

// hasCommitted reports whether entries can be handed out now. Three things must hold:
//   - No snapshot is being installed, since that replaces the state machine's state.
//   - An entry that is committed and on this node's disk has not been handed out yet.
//   - The entries that await applying are below Config.MaxCommittedBytes, or there are none.
func (c *Core) hasCommitted() bool {
	a := &c.apply
	return !c.install.active &&
		min(c.commit, c.log.durable) > a.handedOut &&
		(a.bytes == 0 || a.bytes < c.cfg.MaxCommittedBytes)
}

// takeCommitted puts the entries that the host may apply into rd.Committed. An entry is handed out
// only once, in order, and only when it is both committed and on this node's disk.
func (c *Core) takeCommitted(rd *Ready) {
	a := &c.apply
	bytes := 0
	for c.hasCommitted() {
		lo, hi := a.handedOut+1, min(c.commit, c.log.durable)+1
		before := len(rd.Committed)
		part, err := c.log.slice(rd.Committed, lo, hi, c.cfg.MaxCommittedBytes-a.bytes)
		if err != nil {
			c.fail(fmt.Errorf("entries to apply from %d: %w", lo, err))
			return
		}
		// The log has the entries up to tailOffset only on disk, and the later ones in memory. For
		// entries from the disk, slice returns rd.Committed with them appended. For entries from
		// memory it returns only those entries, so they are appended here.
		if lo <= c.log.tailOffset {
			rd.Committed = part
		} else {
			rd.Committed = append(rd.Committed, part...)
		}
		bytes += c.markHandedOut(rd.Committed[before:])
	}

	if bytes > 0 {
		a.batches = append(a.batches, applyBatch{last: a.handedOut, bytes: bytes})
	}
	// The log need not keep in memory what has been handed out.
	c.trimLog()
}

// markHandedOut records that entries have been handed out, and returns their total size. It also
// records the membership changes among them that are newer than the current membership.
func (c *Core) markHandedOut(entries []wire.Entry) int {
	bytes := 0
	for i := range entries {
		e := &entries[i]
		assert.That(e.Index == c.apply.handedOut+1, "I7: entries handed out with a gap")
		c.apply.handedOut = e.Index
		bytes += e.Size()
		if e.Kind == wire.EntryChange && e.Index > c.membership.Index {
			c.apply.addChange(e.Index)
		}
	}
	c.apply.bytes += bytes
	assert.That(
		c.apply.handedOut <= min(c.commit, c.log.durable),
		"I7: entries handed out before they are committed and durable",
	)
	return bytes
}

// Applied tells the core that the state machine has applied all entries up to and including i. The
// call is ignored if i is not higher than in an earlier call.
func (c *Core) Applied(i wire.Index) {
	a := &c.apply
	assert.That(i <= a.handedOut, "I7: applied what was never handed out")
	if i <= a.applied {
		return
	}
	a.applied = i
	n := 0
	for n < len(a.batches) && a.batches[n].last <= i {
		a.bytes -= a.batches[n].bytes
		n++
	}
	a.batches = append(a.batches[:0], a.batches[n:]...)
	assert.That((len(a.batches) == 0) == (a.bytes == 0), "I7: bytes leaked from the entries being applied")
}
