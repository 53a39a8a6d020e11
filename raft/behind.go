package raft

import (
	"iter"

	"flotilla/raft/wire"
)

// The core counts entries, which say little about how far behind a follower is: a hundred may be a
// millisecond or a gigabyte. The host, which is the program that drives the core, knows times and
// sizes. So the host judges that, with the methods in this file. Safety depends on none of this.

// Matches yields each follower of a leader with the index up to which it is known to hold the log.
// Unlike Status, it makes no copy.
func (c *Core) Matches() iter.Seq2[wire.NodeID, wire.Index] {
	return func(yield func(wire.NodeID, wire.Index) bool) {
		for i := range c.lead.followers {
			if f := &c.lead.followers[i]; !yield(f.Node(), f.Match()) {
				return
			}
		}
	}
}

// SetRecent tells a leader what its commit index was a moment ago. A learner that has the log up to
// that index may be promoted, however many entries have come since. For example, after
// SetRecent(1000) a learner at index 1000 qualifies even if the commit index is now 1500. Without
// this rule, a learner whose syncs are slower than the voters' would stay a learner while the group
// is busy.
func (c *Core) SetRecent(i wire.Index) { c.lead.recentCommit = i }
