package salvage

import (
	"context"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/raft"
	"flotilla/raft/quorum"
	"flotilla/raft/wire"
)

// classify decides whether h, the history that was salvaged for the group g, has every acknowledged
// write. The answer is the Verdict of the result. g and nodes come from the catalog.
//
// The history is the longest sequence of entries that could be put together from the data
// directories. It begins at a base, which is a snapshot, a state machine's own file (h.diskState)
// or, for group 0, a catalog (h.baseCatalog). It continues with ranges of entries (h.ranges) from
// the intact logs (h.replicas), up to h.index. h.committed is the highest index that any file shows
// to be committed.
//
// An acknowledged write is in the logs of a majority of the voters, and any two majorities overlap.
// So h has all such writes if the logs of a majority were read, for every membership that may have
// been in effect.
func (h *history) classify(ctx context.Context, g *catalog.Group, nodes *catalog.Topology) (Group, error) {
	possible, err := h.memberships(ctx, g)
	if err != nil {
		return Group{}, err
	}

	out := Group{
		ID:        g.ID,
		Index:     h.index,
		Committed: max(h.committed, possible[0].Index),
		From:      h.lastDir,
		Written:   h.lastWritten.UTC().Truncate(time.Second),
		Voters:    possible[len(possible)-1].AllVoters(),
		Absent:    []wire.NodeID{},
		Keyspace:  g.Name,
	}
	// Check each possible membership. During a change of voters, a membership is joint: Outgoing
	// has the old voters, and a majority of them is needed too. Otherwise Outgoing is empty.
	hasMajority := true
	for _, m := range possible {
		for _, voters := range [][]wire.NodeID{m.Voters, m.Outgoing} {
			absent := h.absentVoters(voters, g, nodes)
			present := len(voters) - len(absent)
			if len(voters) > 0 && present < quorum.Size(len(voters)) {
				hasMajority = false
			}
			out.Absent = append(out.Absent, absent...)
		}
	}

	slices.Sort(out.Absent)
	out.Absent = slices.Compact(out.Absent)

	// A reverted directory is an older copy of a node's directory, and lacks writes that the node
	// has acknowledged. If a node was started on it, its vote may have elected a leader without
	// those writes, which has then overwritten them in the other logs.
	reverted := slices.ContainsFunc(h.replicas, func(r *replica) bool { return r.dir.reverted })
	switch {
	case h.diskState != nil && len(h.diskState.loss.Notes) > 0:
		// The base is a damaged file that could be repaired only in part.
		out.Verdict = Incomplete
		out.Damaged = true
		out.LostKeys = h.diskState.loss.Keys
	case hasMajority && !reverted && !h.mayEndEarly && out.Index >= out.Committed:
		// A majority was read, no directory is an older copy, and the history reaches the last
		// entry that is known to be committed. Also, no log is left that might continue the history
		// (h.mayEndEarly).
		out.Verdict = Complete
	case out.Index == 0 && h.baseCatalog == nil:
		// Neither an entry nor, for group 0, a catalog was found.
		out.Verdict = Missing
	case out.Index < out.Committed:
		// Entries that are known to be committed are missing.
		out.Verdict = Incomplete
	default:
		// Nothing is known to be missing, but the logs that were read do not prove that.
		out.Verdict = Uncertain
	}
	return out, nil
}

// absentVoters returns the voters whose logs were not read, or do not count (see hasVoter).
func (h *history) absentVoters(voters []wire.NodeID, g *catalog.Group, nodes *catalog.Topology) []wire.NodeID {
	return slices.DeleteFunc(slices.Clone(voters), func(id wire.NodeID) bool {
		return h.hasVoter(id, g, nodes)
	})
}

// hasVoter reports whether one of the logs that were read holds all that the voter id has
// acknowledged. A log of that node does not count in three cases:
//   - The catalog lists the node's replica as lost (g.Lost).
//   - The log is from a disk that has since been replaced. Its generation, which identifies the
//     data directory, then differs from the one in the catalog.
//   - The replica was rebuilt, and its commit index has not yet reached the index at which it
//     joined the group again (ReplicaSince).
func (h *history) hasVoter(id wire.NodeID, g *catalog.Group, nodes *catalog.Topology) bool {
	node, _ := nodes.Find(id)
	return !slices.Contains(g.Lost, id) && slices.ContainsFunc(h.replicas, func(r *replica) bool {
		self := r.dir.self
		return self.NodeID == id && self.Generation == node.Generation && r.commit >= g.ReplicaSince(id)
	})
}

// memberships returns the memberships that may have been in effect, oldest first. The first is the
// last one that is known to be committed. The others result from later entries. A membership's
// Index is the log index of the entry that made it.
func (h *history) memberships(ctx context.Context, g *catalog.Group) ([]wire.Membership, error) {
	last := g.Members
	if h.snapshot != nil && h.snapshot.Header.Membership.Index > last.Index {
		last = h.snapshot.Header.Membership
	}

	var ranges []logRange
	for _, r := range h.replicas {
		if r.Membership.Index > last.Index {
			last = r.Membership
		}

		// The history of group 0 may begin at a catalog, and h.ranges then has only the entries
		// after the catalog's applied index. The membership that a log has stored can be older than
		// that catalog, so read the entries in between too.
		if h.baseCatalog != nil && r.commit >= h.baseCatalog.Applied {
			ranges = append(ranges, logRange{r, max(r.First, r.Membership.Index+1), h.baseCatalog.Applied})
		}
	}

	possible := []wire.Membership{last}
	err := walk(ctx, append(ranges, h.ranges...), func(entries []wire.Entry) error {
		for i := range entries {
			next, err := raft.MembershipAfter(last, &entries[i])
			if err != nil {
				return err
			}
			if next.Index == last.Index {
				continue
			}
			// A committed change rules out all memberships before it.
			if next.Index <= h.committed {
				possible = nil
			}
			last, possible = next, append(possible, next)
		}
		return nil
	})
	return possible, err
}
