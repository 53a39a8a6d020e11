package keyspaces

import (
	"context"

	"flotilla"
	"flotilla/mvcc"
)

// UseUpPolls acts as if all the waiting calls that n may have were in progress.
func (n *Node) UseUpPolls() { n.polls.Add(maxPolls) }

// BeforeSlices has n call f before each read of a replica's history. No watch may be open.
func (n *Node) BeforeSlices(f func(mvcc.SliceQuery)) {
	n.slice = func(m *mvcc.Machine, q mvcc.SliceQuery) (mvcc.Slice, error) {
		f(q)
		return m.Slice(q)
	}
}

// AfterSlices has n call f after each read of a replica's history. No watch may be open.
func (n *Node) AfterSlices(f func(mvcc.Slice)) {
	n.slice = func(m *mvcc.Machine, q mvcc.SliceQuery) (mvcc.Slice, error) {
		s, err := m.Slice(q)
		f(s)
		return s, err
	}
}

// CompactedInSlice returns the compact revision that comes with the first slice of a revision.
func (n *Node) CompactedInSlice(ctx context.Context, g flotilla.GroupID, revision int64) (int64, error) {
	h, err := n.readHistory(ctx, historyRequest{group: g, from: revision, maxBytes: historyBytes})
	return h.Compacted, err
}

// Extend carries out keep-alives as the leader does for another node.
func (n *Node) Extend(ctx context.Context, g flotilla.GroupID, commands [][]byte) ([][]byte, error) {
	return n.leases.extend(ctx, g, commands)
}
