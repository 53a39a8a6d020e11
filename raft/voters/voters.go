// Package voters answers which voters of a group count, and how many more failures the group can
// survive. The catalog, placement, status, metrics and the command line differ in what they know of
// a voter, but all judge it here. The package is pure.
//
// # The rule
//
//  1. The voters are those of the group's membership. Learners never count, nor do nodes that are
//     only meant to vote later.
//  2. A voter works unless its node is removed or down, or its replica is lost or out of service.
//  3. A quorum is a majority of all voters. One that does not work still adds to the size of the
//     quorum, until a membership change takes it out.
//  4. The group can survive as many more failures as it has working voters beyond a quorum.
//  5. A joint configuration needs a quorum of both the old and the new voters, so the smaller of
//     the two margins holds.
//  6. A voter that lags, is stuck or has not reported is uncertain (Facts.Uncertain). It works, but
//     a promise that writes go on must not rely on it.
//
// For example, of five voters one is down and one lags. Four work and a quorum is three, so the
// group survives one more failure. But status does not say that another node can be stopped.
//
// The catalog uses Tally.Margin when it applies commands, so all versions must compute the same
// Margin from the same facts.
package voters

import (
	"slices"

	"flotilla/raft/wire"
)

// Facts says what is known to be wrong with one voter. The zero value is a healthy voter.
type Facts struct {
	// Removed says that its node was removed from the cluster. Peers refuse such a node even if it
	// still runs.
	Removed bool
	// Down says that its node cannot be reached. A caller also sets it to ask what would happen if
	// the node failed.
	Down bool
	// Lost says that it has no replica: the disk was wiped, the replica was given up as broken, or
	// it has yet to be made.
	Lost bool
	// OutOfService says that its replica is quarantined or waits for repair, or that its node
	// has failed.
	OutOfService bool
	// Uncertain says that the voter may be unable to acknowledge a write immediately.
	Uncertain bool
}

// Works reports whether the voter counts towards a quorum.
func (f Facts) Works() bool { return !f.Removed && !f.Down && !f.Lost && !f.OutOfService }

// Tally is the result of the rule for one group.
type Tally struct {
	// Working is the number of voters that work. In a joint configuration, it counts the
	// new voters.
	Working int
	// Margin is how many more voters may fail, whichever they are. It is negative if the group has
	// no quorum.
	Margin int
	// SureMargin is Margin without the voters that are uncertain.
	SureMargin int
}

// HasQuorum reports whether enough voters work to elect a leader and commit.
func (t Tally) HasQuorum() bool { return t.Margin >= 0 }

// SureOfQuorum reports whether the group has a quorum even without the voters that are uncertain.
func (t Tally) SureOfQuorum() bool { return t.SureMargin >= 0 }

// Count applies the rule to the voters ids. about returns the facts about one of them. An empty set
// has no quorum.
func Count(ids []wire.NodeID, about func(wire.NodeID) Facts) Tally {
	working, sure := 0, 0
	for _, id := range ids {
		if f := about(id); f.Works() {
			working++
			if !f.Uncertain {
				sure++
			}
		}
	}
	quorum := len(ids)/2 + 1
	return Tally{Working: working, Margin: working - quorum, SureMargin: sure - quorum}
}

// CountMembers applies the rule to a membership, which may be a joint configuration.
func CountMembers(m *wire.Membership, about func(wire.NodeID) Facts) Tally {
	t := Count(m.Voters, about)
	if m.Joint() {
		old := Count(m.Outgoing, about)
		t.Margin = min(t.Margin, old.Margin)
		t.SureMargin = min(t.SureMargin, old.SureMargin)
	}
	return t
}

// OutOfReach reports whether the nodes in reached are too few for a quorum of m. It is false for a
// membership that is not known yet, and so has no voters.
func OutOfReach(m *wire.Membership, reached []wire.NodeID) bool {
	about := func(id wire.NodeID) Facts { return Facts{Down: !slices.Contains(reached, id)} }
	return len(m.Voters) > 0 && !CountMembers(m, about).HasQuorum()
}
