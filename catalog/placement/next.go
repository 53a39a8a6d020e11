package placement

import (
	"cmp"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/voters"
	"flotilla/raft/wire"
)

// View is what the leader of a group knows about the group first-hand. It is not the catalog, whose
// type is catalog.View.
type View struct {
	// Self is the node of the leader, which is the one that calls Next.
	Self wire.NodeID
	// Members is the membership in effect at the leader.
	Members wire.Membership
	// Alive reports whether a node was heard lately and serves the group. It is not called for
	// Self. It must not be nil.
	Alive func(wire.NodeID) bool
	// Unfit lists the followers that should not lead: they decline the leadership, or have failed
	// repeatedly of late.
	Unfit []wire.NodeID
	// Behind lists the members whose logs are known to lag behind the leader's.
	Behind []wire.NodeID
	// Settled says that the leader has not changed for a while, so leadership may move to balance
	// the load.
	Settled bool
}

// StepKind says what a leader is to do.
type StepKind uint8

// The steps.
const (
	// Nothing means that the leader has to wait, or that the group is as wanted.
	Nothing StepKind = iota
	// Report means that the leader commits an empty entry, and then sends the current membership to
	// group 0 (catalog.ReportMembers).
	Report
	// Change means that the leader proposes Step.Changes.
	Change
	// Transfer means that the leader hands its leadership to Step.To.
	Transfer
)

// String returns the step's name.
func (k StepKind) String() string {
	if k > Transfer {
		return "unknown"
	}
	return [...]string{
		Nothing:  "nothing",
		Report:   "report",
		Change:   "change",
		Transfer: "transfer",
	}[k]
}

// Step is a leader's next step towards the wanted placement.
type Step struct {
	Kind StepKind
	// Changes is set for Change. It affects at most one voter and is valid only for View.Members.
	Changes wire.ChangeSet
	// To is the next leader, for Transfer.
	To wire.NodeID
}

// Next returns the next step for the leader of group id. The catalog says which nodes are wanted as
// the group's voters and learners, and the leader moves the real membership towards that, one step
// at a time. To move a replica, it adds the new node as a learner, waits until that is promoted,
// and then removes the old voter.
//
// v is the catalog, and w is what the leader knows. The group's row in the catalog has
// these fields:
//
//   - Voters, Learners and Leader are what is wanted.
//   - Members is the membership that a leader has last reported. A membership's Index is that of
//     the log entry that made it, so the higher one is newer.
//   - Lost lists the members that have lost their disk.
//   - Left lists the former members that may still have their old replica (LeftAt is not 0).
//
// For example, a group has the voters {1, 2, 3}, node 1 leads it, and the catalog wants {2, 3, 4}.
// Successive calls return these steps, with a Report after each change of the membership:
//
//  1. Change: add 4 as a learner (add). It is promoted once it has caught up (Promotable).
//  2. Transfer: the unwanted voter 1 leads, so it hands over, say to 2 (dropVoter).
//  3. Change: the new leader removes 1 (dropVoter).
//
// A stale v is safe. Next changes a membership only if v and the leader agree on it, and the change
// is refused for any other membership.
func Next(v *catalog.View, id wire.GroupID, w View) Step {
	g, found := v.FindGroup(id)
	m := &w.Members
	switch {
	case !found || g.Deleted || m.Joint():
		// The group is gone, or a change of its membership is half done (joint). Raft completes
		// such a change automatically.
		return Step{}
	case m.Index > g.Members.Index:
		// The catalog has not heard of the latest change. Report that before making another.
		return Step{Kind: Report}
	case m.Index < g.Members.Index: // this replica is behind the catalog
		return Step{}
	}

	d := stepInput{v: v, g: &g, w: &w, m: m}
	if slices.Contains(g.Lost, w.Self) {
		return d.handOver() // this node counts as having lost its disk, so it must not lead
	}

	for _, rule := range [...]func(*stepInput) Step{
		(*stepInput).removeLost,
		(*stepInput).removeDeparted,
		(*stepInput).add,
		(*stepInput).dropLearners,
		(*stepInput).dropVoter,
		(*stepInput).transferToPreferred,
	} {
		if s := rule(&d); s.Kind != Nothing {
			return s
		}
	}
	return Step{}
}

// Promotable reports whether learner n of group id should become a voter once it has caught up.
func Promotable(v *catalog.View, id wire.GroupID, n wire.NodeID) bool {
	g, found := v.FindGroup(id)
	if !found || g.Deleted || !slices.Contains(g.Voters, n) || slices.Contains(g.Lost, n) {
		return false
	}
	node, _ := v.Topology.Find(n)
	return node.State != catalog.NodeRemoved
}

// stepInput holds the arguments of one call of Next. Its methods that return a Step are the rules,
// which Next tries in order until one has something to do.
type stepInput struct {
	v *catalog.View    // the catalog
	g *catalog.Group   // the group's row in v, with the wanted and the reported members
	w *View            // what the leader knows
	m *wire.Membership // the membership in effect, w.Members
}

// removeLost removes a member that lost its disk, even if its node is back. The node has forgotten
// its votes and entries: as the same member, it could vote twice in one term.
func (d *stepInput) removeLost() Step {
	return d.removeMembers(func(n wire.NodeID) bool { return slices.Contains(d.g.Lost, n) })
}

// removeDeparted removes a member whose node is permanently removed.
func (d *stepInput) removeDeparted() Step { return d.removeMembers(d.removed) }

// removeMembers removes the first voter for which gone is true, or else all such learners.
//
// A voter whose replica is lost is kept as long as a majority of the other voters is not alive. Its
// removal could not be committed then, and would wait in the log. If the replica turned out to be
// usable after all, its own acknowledgement would commit that removal, and the group would lose a
// voter that it needs.
func (d *stepInput) removeMembers(gone func(wire.NodeID) bool) Step {
	for _, n := range d.m.Voters {
		switch {
		case !gone(n) || len(d.m.Voters) == 1:
			// Keep a voter that is not gone, and the last voter.
		case !d.removed(n) && !d.othersHaveQuorum(n):
			// Keep a lost voter for now, as explained above. A voter whose node was removed from
			// the cluster cannot return, and is not kept.
		case n == d.w.Self:
			// The leader does not remove itself. It hands over, and its successor removes it.
			if s := d.handOver(); s.Kind != Nothing {
				return s
			}
		default:
			return d.change(wire.ChangeRemove, n)
		}
	}
	return d.change(wire.ChangeRemove, filter(d.m.Learners, gone)...)
}

// othersHaveQuorum reports whether a majority of the voters other than n is alive.
func (d *stepInput) othersHaveQuorum(n wire.NodeID) bool {
	others := filter(d.m.Voters, func(x wire.NodeID) bool { return x != n })
	return voters.Count(others, func(x wire.NodeID) voters.Facts {
		return voters.Facts{Down: !d.alive(x)}
	}).HasQuorum()
}

// add adds all wanted nodes that are not members, as learners. A former member is added only after
// it has destroyed its old replica, which takes it off the list Left.
func (d *stepInput) add() Step {
	mayAdd := func(n wire.NodeID) bool {
		return !d.m.Contains(n) && !d.removed(n) && !slices.Contains(d.g.Lost, n) && d.g.LeftAt(n) == 0
	}
	// Wanted voters come first, because a group has at most wire.MaxMembers members.
	fresh := append(filter(d.g.Voters, mayAdd), filter(d.g.Learners, mayAdd)...)
	return d.change(
		wire.ChangeAddLearner,
		fresh[:min(len(fresh), wire.MaxMembers-len(d.m.Voters)-len(d.m.Learners))]...,
	)
}

// dropLearners removes unwanted learners. In group 0, it removes them only if their node is leaving
// the cluster. A node that joins may become a learner of group 0 before the catalog lists it
// as wanted.
func (d *stepInput) dropLearners() Step {
	return d.change(wire.ChangeRemove, filter(d.m.Learners, func(n wire.NodeID) bool {
		node, _ := d.v.Topology.Find(n)
		mayBeJoining := d.g.ID == wire.MetadataGroup && node.State != catalog.NodeLeaving
		return !d.g.Wants(n) && !mayBeJoining
	})...)
}

// dropVoter demotes or removes an unwanted voter. It waits until all wanted voters have become
// voters, so a move never reduces redundancy. The remaining voters must have a quorum. If the
// leader itself is unwanted, it is the last to go, and hands its leadership over for that.
func (d *stepInput) dropVoter() Step {
	if !d.allWantedVote() {
		return Step{}
	}
	extra := filter(d.m.Voters, func(n wire.NodeID) bool {
		return !slices.Contains(d.g.Voters, n) && d.keepsQuorumWithout(n)
	})
	// A voter that is wanted as a learner goes first.
	// The loop skips the leader, which is dealt with after it.
	demote := filter(extra, func(n wire.NodeID) bool { return slices.Contains(d.g.Learners, n) })
	for _, n := range append(demote, extra...) {
		switch {
		case n == d.w.Self:
		case slices.Contains(d.g.Learners, n):
			return d.change(wire.ChangeDemote, n)
		default:
			return d.change(wire.ChangeRemove, n)
		}
	}

	if slices.Contains(extra, d.w.Self) {
		return d.handOver()
	}
	return Step{}
}

// allWantedVote reports whether all nodes that are wanted as voters (d.g.Voters) really are voters
// (d.m.Voters).
func (d *stepInput) allWantedVote() bool {
	return len(d.g.Voters) > 0 &&
		!slices.ContainsFunc(d.g.Voters, func(n wire.NodeID) bool {
			return !slices.Contains(d.m.Voters, n)
		})
}

// keepsQuorumWithout reports whether the group keeps a quorum after voter n has been removed from
// it. Voters that are behind do not count, because writes would wait for them.
func (d *stepInput) keepsQuorumWithout(n wire.NodeID) bool {
	g := *d.g
	g.Members = *d.m
	return d.v.QuorumWithout(&g, n, catalog.Departed, d.caughtUp)
}

// transferToPreferred hands leadership to the preferred leader, if that is fit to lead. Otherwise a
// leader outside the leader zones hands it to a stand-in within them.
func (d *stepInput) transferToPreferred() Step {
	to := d.preferredLeader()
	if !d.willingToLead(to) {
		to = cmp.Or(d.standIn(), to)
	}

	// An operator drains a node before stopping it. So if this leader is draining and the preferred
	// leader cannot take over, any other voter is better. A group without a preferred leader is
	// left alone.
	if !d.willingToLead(to) && d.draining(d.w.Self) {
		others := filter(d.m.Voters, func(n wire.NodeID) bool {
			return d.willingToLead(n) && !d.draining(n)
		})
		if len(others) > 0 && to != wire.NoNode {
			to = others[0]
		}
	}
	if !d.w.Settled || to == d.w.Self || !d.willingToLead(to) {
		return Step{}
	}
	return Step{Kind: Transfer, To: to}
}

// preferredLeader returns the node that should lead, or NoNode. Normally that is d.g.Leader.
//
// Group 0 is an exception. If its leader joined later, it hands over to one of the initial members,
// for which the join index SinceOf is 0. The log of a node that joined later begins where it
// joined. As the leader, that node could not send the earlier entries to a member that has been
// down since before then.
func (d *stepInput) preferredLeader() wire.NodeID {
	joinedLater := d.g.SinceOf(d.w.Self) != 0
	if d.g.ID != wire.MetadataGroup || !joinedLater {
		return d.g.Leader
	}
	initial := filter(d.m.Voters, func(n wire.NodeID) bool {
		return d.g.SinceOf(n) == 0 && d.willingToLead(n)
	})
	if len(initial) == 0 {
		return d.g.Leader
	}
	return initial[0]
}

// handOver moves the leadership away from this node. It takes the first other node from
// these lists:
//  1. the preferred leader and the wanted voters, if they are willing to lead (willingToLead);
//  2. the same, even if they are Unfit (canLead);
//  3. any willing voter;
//  4. any voter that can lead.
//
// An Unfit node is still worth trying, because a node that declines to lead does accept the
// leadership if the present leader declines too.
func (d *stepInput) handOver() Step {
	wanted := slices.Concat([]wire.NodeID{d.g.Leader}, d.g.Voters)
	for _, n := range slices.Concat(
		filter(wanted, d.willingToLead),
		filter(wanted, d.canLead),
		filter(d.m.Voters, d.willingToLead),
		filter(d.m.Voters, d.canLead),
	) {
		if n != d.w.Self {
			return Step{Kind: Transfer, To: n}
		}
	}
	return Step{}
}

// willingToLead reports whether n can lead and does not decline to.
func (d *stepInput) willingToLead(n wire.NodeID) bool {
	return d.canLead(n) && !slices.Contains(d.w.Unfit, n)
}

func (d *stepInput) draining(n wire.NodeID) bool {
	node, _ := d.v.Topology.Find(n)
	return node.State == catalog.NodeDraining
}

// canLead reports whether n can lead: it votes, is alive, and is neither behind, removed nor lost.
func (d *stepInput) canLead(n wire.NodeID) bool {
	return slices.Contains(d.m.Voters, n) && d.caughtUp(n) && !d.removed(n) && !slices.Contains(d.g.Lost, n)
}

func (d *stepInput) alive(n wire.NodeID) bool { return n == d.w.Self || d.w.Alive(n) }

// caughtUp reports whether n is alive and has caught up. The leader has the whole log.
func (d *stepInput) caughtUp(n wire.NodeID) bool {
	return n == d.w.Self || (d.alive(n) && !slices.Contains(d.w.Behind, n))
}

func (d *stepInput) removed(n wire.NodeID) bool {
	node, _ := d.v.Topology.Find(n)
	return node.State == catalog.NodeRemoved
}

// change returns a step that applies kind to the first wire.MaxChanges nodes of list. The change
// names the present membership as its base, so that Raft refuses it if the membership has changed
// meanwhile.
func (d *stepInput) change(kind wire.ChangeKind, list ...wire.NodeID) Step {
	if len(list) == 0 {
		return Step{}
	}
	set := wire.ChangeSet{SetBase: true, Base: d.m.Index}
	for _, n := range list[:min(len(list), wire.MaxChanges)] {
		set.Changes = append(set.Changes, wire.Change{Kind: kind, Node: n})
	}
	return Step{Kind: Change, Changes: set}
}

// filter returns a new list of the nodes that satisfy keep, or nil if there are none.
func filter(list []wire.NodeID, keep func(wire.NodeID) bool) []wire.NodeID {
	var out []wire.NodeID
	for _, n := range list {
		if keep(n) {
			out = append(out, n)
		}
	}
	return out
}
