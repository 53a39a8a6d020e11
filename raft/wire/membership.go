package wire

import "slices"

// Membership is the set of replicas of one group. A voter counts towards the group's majorities. A
// learner receives the log but does not count. All lists are sorted and immutable. The zero value
// has no members.
//
// A membership is changed by an entry in the group's log, which holds a ChangeSet. While several
// voters change, the membership is a joint configuration (section 4.3 of Ongaro's thesis on Raft).
// A decision then needs a majority of Voters and also a majority of Outgoing. For example, while
// node 4 replaces node 3, Voters is {1, 2, 4} and Outgoing is {1, 2, 3}.
type Membership struct {
	// Index is the log index of the entry that made this membership, or 0 for the membership that
	// the group was created with. It only rises, so it also serves as the membership's version.
	Index  Index
	Voters []NodeID
	// Learners has no node that is in Voters or Outgoing.
	Learners []NodeID
	// Outgoing lists the voters from before the change. It is empty unless the configuration
	// is joint.
	Outgoing []NodeID
	// Demoted lists the nodes of Outgoing that become learners when the joint configuration ends.
	// Until then they vote. They are not in Voters.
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

// WellFormed reports whether the lists are sorted, obey the rules that the fields' comments state,
// and together have at most MaxMembers nodes.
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

// rising reports whether ids are valid node ids in strictly ascending order.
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

// The kinds of changes. 0 is not a valid kind.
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

// Change adds, promotes, demotes or removes one node.
type Change struct {
	Kind ChangeKind
	Node NodeID
}

// ChangeSet is one step from a membership to the next. It is the Data of a log entry of the kind
// EntryChange. Either all of its changes take effect, or none.
type ChangeSet struct {
	// Changes holds at most MaxChanges changes, for distinct nodes. An empty set ends a joint
	// configuration; only a leader proposes that.
	Changes []Change
	// SetBase makes the set conditional: it applies only if the present membership's Index
	// equals Base.
	SetBase bool
	Base    Index
}

// OneChange returns a set with a single change and no Base.
func OneChange(kind ChangeKind, n NodeID) ChangeSet {
	return ChangeSet{Changes: []Change{{Kind: kind, Node: n}}}
}
