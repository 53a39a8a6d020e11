package catalog

import (
	"slices"
	"strconv"
	"strings"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

const (
	// maxFragileVoters is the most voters that have no majority once one of them is lost.
	maxFragileVoters = 2
	// maxGivenUp is how many directories Node.GivenUp keeps. That many fit into maxText.
	maxGivenUp = 30
)

// IsFragile reports whether g is a data group whose own replication cannot outlast one lost disk. A
// group that is to have three voters and has fewer for now is not fragile, because nobody has
// accepted that risk for it.
//
// ReplaceNodeLate depends on the result, so it must never change between releases.
func (s *View) IsFragile(g *Group) bool {
	return g.ID != wire.MetadataGroup &&
		s.ReplicationOf(g) <= maxFragileVoters &&
		len(g.Members.Voters) <= maxFragileVoters
}

// WithoutFragile returns a copy of s that lacks the fragile groups.
func (s *View) WithoutFragile() *View {
	var others []wire.GroupID
	for g := range s.Live() {
		if !s.IsFragile(g) {
			others = append(others, g.ID)
		}
	}
	return s.Only(others)
}

// MayServeOnOldMachines reports whether a group with these voters may go on, without any operator's
// word, on machines that ReplaceNodeLate has replaced. That needs all the voters of a fragile
// group, since one of two commits nothing. It is exported for flotilla's own packages.
func MayServeOnOldMachines(voters []wire.NodeID, isReplaced func(wire.NodeID) bool) bool {
	isKept := func(n wire.NodeID) bool { return !isReplaced(n) }
	return len(voters) > 0 && len(voters) <= maxFragileVoters && !slices.ContainsFunc(voters, isKept)
}

// ReplaceNodeLate is ReplaceNode for a node that has waited for replace-after. It is not refused
// for the sake of a fragile group (IsFragile), which then has no quorum until it is recovered.
type ReplaceNodeLate struct{ AdmitNode }

// Append implements Change.
func (c ReplaceNodeLate) Append(dst []byte) []byte { return appendChange(dst, kindReplaceNodeLate, &c) }

func (c ReplaceNodeLate) apply(s *pendingView, term wire.Term) Result {
	result := c.applyIfQuorumsHold(s, s.WithoutFragile(), term)
	// Nothing reads GivenUp. But a log of level 9 must give the catalog that version 0.9 has made
	// of it.
	if result.Outcome == Done && s.Level() == level.Version09 {
		n, _ := s.Topology.Find(c.ID)
		list := append(strings.Fields(n.GivenUp), strconv.FormatUint(uint64(c.Old), 16))
		n.GivenUp = strings.Join(list[max(len(list)-maxGivenUp, 0):], " ")
		s.Topology.put(n)
	}
	return result
}
