package raft

import (
	"errors"
	"fmt"

	"flotilla/internal/util/assert"
	"flotilla/raft/progress"
	"flotilla/raft/wire"
)

// ErrNotThere says that SnapshotAt cannot describe a snapshot at the given index. Either that index
// has not been applied, or the membership has changed since.
var ErrNotThere = errors.New("not the state that is applied")

// A log is shortened in two steps. The host, which is the program that drives the core, first saves
// a snapshot of the state machine, with the description that SnapshotAt returns. It then calls
// Compact to discard the entries that the snapshot covers.
//
// SnapshotAt describes a snapshot of a machine that has applied exactly the entries up to i: the
// index, its term, and the membership at that index. The core knows only its present membership. So
// if a later change has taken effect, SnapshotAt returns ErrNotThere, and the host must take a
// snapshot of a later state.
func (c *Core) SnapshotAt(i wire.Index) (wire.Snapshot, error) {
	if c.err != nil {
		return wire.Snapshot{}, c.err
	}
	// Entry i must have been handed to the host for applying. Besides, the present membership must
	// be the one at i. That is so if it comes from an entry at or before i, and no change at or
	// before i has yet to take effect. apply.changes has the indexes of such pending changes,
	// in order.
	changesApplied := len(c.apply.changes) == 0 || c.apply.changes[0] > i
	if i == 0 || i > c.apply.handedOut || i < c.membership.Index || !changesApplied {
		return wire.Snapshot{}, fmt.Errorf("snapshot of group %d at %d: %w", c.group, i, ErrNotThere)
	}
	term, err := c.log.term(i)
	if err != nil {
		return wire.Snapshot{}, fmt.Errorf("snapshot of group %d at %d: %w", c.group, i, err)
	}
	return wire.Snapshot{Index: i, Term: term, Membership: c.membership}, nil
}

// Compact arranges for the next write of the log to discard the entries up to i, or fewer, and
// returns the last index that is discarded. The host must hold a snapshot that covers i.
//
// A leader keeps the entries that a responsive follower has not acknowledged. It discards those up
// to alwaysDrop regardless, because a snapshot is cheaper for a follower that is that far behind.
// The host chooses alwaysDrop, since only it knows the sizes of log and snapshot. For example, with
// i = 100 and alwaysDrop = 40, a follower at 70 limits the compaction to 70, and one at 10 limits
// it to 40.
func (c *Core) Compact(i, alwaysDrop wire.Index) wire.Index {
	assert.That(i <= c.apply.applied, "I7: compaction of what is not applied")
	compacted := c.log.first() - 1
	if c.err != nil || i <= compacted {
		return compacted
	}

	// Keep what each follower has not acknowledged (Match), unless it needs a snapshot anyway or
	// has been silent for an election timeout.
	upTo := i
	for k := range c.lead.followers {
		if f := &c.lead.followers[k]; f.State() != progress.Snapshot && !c.isInactive(f) {
			upTo = min(upTo, f.Match())
		}
	}

	// Whatever the followers lack, discard the entries up to alwaysDrop.
	upTo = max(upTo, min(i, alwaysDrop))
	if upTo <= compacted {
		return compacted
	}

	c.persist.compactTo = max(c.persist.compactTo, upTo)
	// Store the membership with the same write. The entries that define it are about to be
	// discarded, and its only other copy may be in a snapshot.
	c.persist.membership = true
	return c.persist.compactTo
}
