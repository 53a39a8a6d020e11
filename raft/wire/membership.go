package wire

import "slices"

// Membership is the set of replicas of one group as of the change entry at Index. All lists are
// sorted and immutable. The zero value has no members.
//
// While voters change it is a joint configuration (thesis section 4.3), and a decision needs a
// majority of both Voters and Outgoing. For example, while node 4 replaces node 3, Voters is {1, 2,
// 4} and Outgoing is {1, 2, 3}.
type Membership struct {
	// Index is that of the change entry that made this membership; 0 for the one a group was
	// created with. It serves as the configuration version: it only rises.
	Index  Index
	Voters []NodeID
	// Learners are disjoint from Voters and Outgoing.
	Learners []NodeID
	// Outgoing are the voters of the configuration that is being left; empty unless this is a
	// joint one.
	Outgoing []NodeID
	// Demoted are those of Outgoing that stay as learners when the joint configuration is left.
	// Until then they vote.
	Demoted []NodeID
}

// Joint reports whether m is a joint configuration.
func (m *Membership) Joint() bool { return len(m.Outgoing) > 0 }

// IsVoter reports whether n is in Voters or Outgoing.
func (m *Membership) IsVoter(n NodeID) bool {
	return slices.Contains(m.Voters, n) || slices.Contains(m.Outgoing, n)
}

// IsLearner reports whether n is a learner now.
func (m *Membership) IsLearner(n NodeID) bool { return slices.Contains(m.Learners, n) }

// Contains reports whether n is a member of any kind.
func (m *Membership) Contains(n NodeID) bool { return m.IsVoter(n) || m.IsLearner(n) }

// AllVoters returns the sorted union of Voters and Outgoing. The result may alias Voters.
func (m *Membership) AllVoters() []NodeID {
	if !m.Joint() {
		return m.Voters
	}
	all := slices.Concat(m.Voters, m.Outgoing)
	slices.Sort(all)
	return slices.Compact(all)
}

// Members returns all members, each once: voters before learners.
func (m *Membership) Members() []NodeID { return slices.Concat(m.AllVoters(), m.Learners) }

// Equal reports whether m and o are the same membership.
func (m *Membership) Equal(o *Membership) bool {
	return m.Index == o.Index && slices.Equal(m.Voters, o.Voters) && slices.Equal(m.Learners, o.Learners) &&
		slices.Equal(m.Outgoing, o.Outgoing) && slices.Equal(m.Demoted, o.Demoted)
}

// WellFormed reports whether the lists are sorted, obey the rules on their fields, and hold at most
// MaxMembers nodes.
func (m *Membership) WellFormed() bool {
	for _, list := range [...][]NodeID{m.Voters, m.Learners, m.Outgoing, m.Demoted} {
		if !rising(list) {
			return false
		}
	}
	learnersDoNotVote := common(m.Learners, m.Voters) == 0 && common(m.Learners, m.Outgoing) == 0
	demotedAreLeaving := common(m.Demoted, m.Voters) == 0 && common(m.Demoted, m.Outgoing) == len(m.Demoted)
	votersRemain := !m.Joint() || len(m.Voters) > 0
	return learnersDoNotVote && demotedAreLeaving && votersRemain &&
		len(m.AllVoters())+len(m.Learners) <= MaxMembers
}

// rising reports whether ids are in range and strictly rise.
func rising(ids []NodeID) bool {
	last := NoNode
	for _, id := range ids {
		if id <= last || id > MaxNodeID {
			return false
		}
		last = id
	}
	return true
}

// common counts the elements of a that are in the sorted list b.
func common(a, b []NodeID) (n int) {
	for _, id := range a {
		if _, found := slices.BinarySearch(b, id); found {
			n++
		}
	}
	return n
}

// ChangeKind says what a Change does to its node.
type ChangeKind uint8

// The changes of a membership. 0 is no kind.
const (
	// ChangeAddLearner adds a node that receives the log but does not count towards a quorum.
	ChangeAddLearner ChangeKind = 1
	// ChangePromote makes a learner a voter, or adds a voter outright.
	ChangePromote ChangeKind = 2
	// ChangeRemove removes a member of either kind.
	ChangeRemove ChangeKind = 3
	// ChangeDemote makes a voter a learner.
	ChangeDemote ChangeKind = 4
)

// Valid reports whether k is a known kind.
func (k ChangeKind) Valid() bool { return k >= ChangeAddLearner && k <= ChangeDemote }

// Change is what is to happen to one node.
type Change struct {
	Kind ChangeKind
	Node NodeID
}

// ChangeSet is one step from a membership to the next, the Data of an EntryChange. All of it
// happens or nothing.
type ChangeSet struct {
	// Changes holds at most MaxChanges changes, for distinct nodes. An empty set ends a joint
	// configuration; only a leader proposes that.
	Changes []Change
	// SetBase says that the set is meant for the membership whose Index is Base, and for no other.
	SetBase bool
	Base    Index
}

// OneChange returns a set with a single change and no Base.
func OneChange(kind ChangeKind, n NodeID) ChangeSet {
	return ChangeSet{Changes: []Change{{Kind: kind, Node: n}}}
}
