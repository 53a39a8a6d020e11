package readiness

import (
	"errors"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/host/replica/repair"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// VoteTracker finds the groups that lack this node's vote. To save work, each update visits
// only the groups that have changed, and those in recheck.
type VoteTracker struct {
	// view is the catalog as it was at the last update.
	view   *catalog.View
	voting map[wire.GroupID]bool // the groups in which the node votes, or is expected to
	// recheck has the groups that lacked the vote at the last update, or whose local replica was
	// out of service.
	recheck []wire.GroupID
	// stoppedTicks is for how long a replica that is out of service must have seen no leader,
	// before its group counts as stopped everywhere.
	stoppedTicks int
	// noStateSource reports whether the last try to fetch a group's state has found no peer that
	// could supply it.
	noStateSource func(wire.GroupID) bool
}

// NewVoteTracker returns a tracker. The arguments are as the fields of their names.
func NewVoteTracker(stoppedTicks int, noStateSource func(wire.GroupID) bool) *VoteTracker {
	return &VoteTracker{
		view:          &catalog.View{},
		voting:        map[wire.GroupID]bool{},
		stoppedTicks:  stoppedTicks,
		noStateSource: noStateSource,
	}
}

// Update returns the groups that lack this node's vote. changed are the groups whose replica has
// changed since the last call, and local returns the status of a replica on this node.
//
// Once the node is ready, a vote counts as missing only if the node has held it before. The reason
// is that when a dead node is removed, all other nodes get new replicas at the same time, and they
// must not all turn unready.
func (c *VoteTracker) Update(
	view *catalog.View,
	changed []wire.GroupID,
	local func(wire.GroupID) (multiraft.GroupStatus, bool),
	ready bool,
) (missing []wire.GroupID) {
	// Visit the groups whose replica or catalog entry has changed, and those noted by the
	// last call.
	ids := slices.Concat(changed, c.recheck)
	for g := range view.ChangedSince(c.view) {
		ids = append(ids, g.ID)
		if g.Deleted {
			delete(c.voting, g.ID)
		}
	}

	slices.Sort(ids)
	c.view, c.recheck = view, nil
	for g := range view.Only(slices.Compact(ids)).Live() {
		replica, _ := local(g.ID)
		lacks := lacksVote(view, g, &replica) && !c.isStoppedEverywhere(g, &replica)
		// A replica that is out of service may later turn out to be damaged, and then lacks
		// its vote.
		if lacks || replica.Err != nil {
			c.recheck = append(c.recheck, g.ID)
		}
		switch {
		case !lacks:
			c.voting[g.ID] = g.Members.IsVoter(view.Identity.NodeID)
		case !ready || c.voting[g.ID]:
			// The vote counts as missing, because the node is not ready yet or has held the vote
			// before. Remember the group, so that it also counts once the node is ready.
			missing = append(missing, g.ID)
			c.voting[g.ID] = true
		}
	}
	return missing
}

// isStoppedEverywhere reports whether g has stopped on all its nodes, and is a keyspace or another
// group that has no copy of its state (see Durable). That is
// assumed if its replica here is out of service, it makes no progress elsewhere either, and no peer
// can supply its state. Such a group does not keep the node from being ready. Its other nodes
// are probably in the same condition. If they all turned unready, one broken group would make
// the cluster unavailable to all others.
func (c *VoteTracker) isStoppedEverywhere(g *catalog.Group, replica *multiraft.GroupStatus) bool {
	// ErrNoState says that the replica waits for the state of a peer.
	lostState := errors.Is(replica.Err, multiraft.ErrNoState)
	mayFetchState := lostState && !c.noStateSource(g.ID)
	referable := g.Kind == catalog.KeyspaceKind || lostState
	votes := g.Members.IsVoter(c.view.Identity.NodeID)
	// LeftBehind is set if the group goes on under a leader elsewhere. SteadyTicks is for how long
	// the replica has seen no change of leader.
	stoppedEverywhere := replica.Err != nil && !replica.LeftBehind && replica.SteadyTicks > c.stoppedTicks
	return referable && votes && stoppedEverywhere && !mayFetchState
}

// lacksVote reports whether g has a voter too few, and will have until this node's replica has been
// created and has caught up. view is this node's catalog. If the node has no replica, replica is
// the zero value.
func lacksVote(view *catalog.View, g *catalog.Group, replica *multiraft.GroupStatus) bool {
	self := view.Identity.NodeID
	votes := g.Members.IsVoter(self)
	switch {
	case len(g.Lost) > 0 && view.IsFragile(g) && view.LostVoters(g) > 0:
		// The group has lost its majority for good. It rebuilds nothing before it is recovered, and
		// the other groups need the node meanwhile.
		return false
	case votes && slices.Contains(g.Lost, self):
		// The node is a voter whose replica is lost.
		return true
	case !slices.Contains(g.Voters, self):
		// Placement does not want the node as a voter. g.Voters are the wanted voters, and
		// g.Members the actual ones.
		return false
	case replica.Err != nil && !repair.Damaged(replica.Err) && !multiraft.Passing(replica.Err):
		// The fault is neither damage that peers can repair nor transient (Passing). So the machine
		// itself has failed, and waiting does not fix that.
		return false
	case !votes:
		// The node is to become a voter. A vote is missing only if the group has fewer intact
		// voters than it wants. That is not so if a replica merely moves here, because the voter
		// that it replaces stays until then.
		intact := slices.DeleteFunc(slices.Clone(g.Members.Voters), func(n wire.NodeID) bool {
			return slices.Contains(g.Lost, n)
		})
		return len(intact) < len(g.Voters)
	case replica.Err != nil:
		// The replica is out of service. It is rebuilt only if the other voters form a quorum,
		// assuming that they are all alive. Otherwise there is nothing to wait for.
		return view.DecidesWithout(g, self, func(wire.NodeID) bool { return true })
	}
	// The catalog has the node as a voter. The variable since is the log index at which the node
	// was added to the group. It is 0 for an initial member, which has its vote from the start. A
	// later member has its vote once its own replica sees it as a voter. A new replica replays old
	// memberships, so what it sees counts only once it has applied the log up to that index.
	since := g.SinceOf(self)
	return since != 0 && (replica.Applied < since || !replica.Members.IsVoter(self))
}
