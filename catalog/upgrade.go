package catalog

import (
	"slices"
	"strings"

	"flotilla/raft/wire"
)

// upgradedMark ends the program version in the commands and records of a node that knows formatUpgraded. Older versions store and
// pass on the text as it is, so the mark is safe among them. One that starts on the node's directory registers its own version,
// which takes the mark away.
const upgradedMark = "+c5"

// MarkVersion returns what a node of this build registers and joins with as its version. A long one is cut to make room for the mark.
func MarkVersion(version string) string {
	return version[:min(len(version), maxVersion-len(upgradedMark))] + upgradedMark
}

// bornMark stands before upgradedMark in the versions of the nodes of a cluster that was founded after version 0.2. That is how the cluster
// remembers its age without passing the upgrade gate.
const bornMark = "+born"

// Registered returns n's version as the node has registered it: with the marks that it had.
func (n Node) Registered() string {
	switch {
	case n.BornUpgraded:
		return n.Version + bornMark + upgradedMark
	case n.Upgraded:
		return n.Version + upgradedMark
	}
	return n.Version
}

func (n *Node) register(version string) {
	n.BornUpgraded = false
	if n.Version, n.Upgraded = strings.CutSuffix(version, upgradedMark); n.Upgraded {
		n.Version, n.BornUpgraded = strings.CutSuffix(n.Version, bornMark)
	}
}

func (s *View) bornUpgraded() bool {
	return slices.ContainsFunc(s.Topology.Nodes, func(n Node) bool { return n.BornUpgraded })
}

// VersionToRegister returns what the node of s registers, if its program has that version by MarkVersion. The first founder to register
// adds the mark of Node.BornUpgraded, and all other nodes copy it. So s must be up to date at a node's first registration.
func (s *View) VersionToRegister(marked string) string {
	version, upgraded := strings.CutSuffix(marked, upgradedMark)
	first := !slices.ContainsFunc(s.Topology.Nodes, func(n Node) bool { return n.Generation != 0 })
	if !upgraded || !first && !s.bornUpgraded() {
		return marked
	}
	return version[:min(len(version), maxVersion-len(bornMark+upgradedMark))] + bornMark + upgradedMark
}

// Bars reports whether a node that joins or registers with version is too old for the cluster.
func (s *View) Bars(version string) bool {
	return s.Upgraded && !strings.HasSuffix(version, upgradedMark)
}

// Doubtful returns the nodes for which fit is false. It leaves out those that apply no log: removed nodes, and nodes that an
// operator has only announced, which are checked when they join.
func (s *View) Doubtful(fit func(Node) bool) (ids []wire.NodeID) {
	for _, n := range s.Topology.Nodes {
		mustJoin := n.State == NodeListed && !s.Eligible(n)
		if n.State != NodeRemoved && !mustJoin && !fit(n) {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// Upgrade sets View.Upgraded. Each node must have registered as upgraded or be among Seen, the nodes that have told the proposer so
// themselves. Otherwise the outcome is RefusedVersion, and Result.Value is such a node.
type Upgrade struct{ Seen []wire.NodeID }

// Append implements Change.
func (c Upgrade) Append(dst []byte) []byte { return appendChange(dst, kindUpgrade, &c) }

func (c Upgrade) apply(s *draft, _ wire.Term) Result {
	if s.Upgraded {
		return Result{Unchanged, 0}
	}
	if old := s.Doubtful(func(n Node) bool { return n.Upgraded || slices.Contains(c.Seen, n.ID) }); len(old) > 0 {
		return Result{RefusedVersion, uint64(old[0])}
	}
	s.Upgraded = true
	s.Topology.Version++ // so that nodes check their connections again
	return Result{Done, 0}
}
