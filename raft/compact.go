package raft

import (
	"errors"
	"fmt"

	"flotilla/internal/util/assert"
	"flotilla/raft/progress"
	"flotilla/raft/wire"
)

// ErrNotThere says that the index given to SnapshotAt is not applied, or that the membership has
// changed since.
var ErrNotThere = errors.New("not the state that is applied")

// SnapshotAt describes a snapshot of a machine that has applied exactly the entries up to i: the
// index, its term, and the membership at that index. The core knows only its present membership. So
// if a later change has taken effect, SnapshotAt returns ErrNotThere, and the host, the program
// that drives the core, must take a later state.
func (c *Core) SnapshotAt(i wire.Index) (wire.Snapshot, error) {
	if c.err != nil {
		return wire.Snapshot{}, c.err
	}
	// apply.changes has the indexes of the membership changes that have yet to take effect. Entry i
	// must have been handed to the host for applying, and the present membership must be that of i:
	// it stems from no later entry, and no change up to i is still pending.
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

// Compact has the next log update discard the entries up to at most i, and returns the last index
// discarded. The host, the program that drives the core, must hold a snapshot that covers i.
//
// A leader keeps the entries that a responsive follower has not acknowledged. It discards those up
// to floor regardless, because a snapshot is cheaper for a follower that is that far behind. The
// host chooses floor, since only it knows the sizes.
func (c *Core) Compact(i, floor wire.Index) wire.Index {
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

	// Whatever the followers lack, discard the entries up to floor.
	upTo = max(upTo, min(i, floor))
	if upTo <= compacted {
		return compacted
	}

	c.persist.compact = max(c.persist.compact, upTo)
	// Store the membership too. The entries that made it are discarded, and so far it may be stored
	// only in a snapshot.
	c.persist.membership = true
	return c.persist.compact
}
