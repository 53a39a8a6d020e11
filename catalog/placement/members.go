package placement

import (
	"slices"

	"flotilla/raft/membership"
	"flotilla/raft/wire"
)

// This file chooses the members of one group. Every choice relies on the same ranks, so no plan
// undoes another: first whether a node is up, then the cost of its zone, then its free space and
// its number of replicas.

// zoneCost says how badly s fits among the voters of g, leaving out the voter without. Each other
// voter in the zone of s costs 2. If g has leader zones, and neither s nor another voter is in one
// of them, that costs 1.
//
// Think of the group's total cost: 2 for each pair of voters that share a zone, plus that 1.
// Replacing a voter by a cheaper node lowers the total by the difference, so such replacements end.
// They end at the best spread, because the total is convex in each zone's voters.
func (p *planner) zoneCost(g *plannedGroup, voters []wire.NodeID, without wire.NodeID, s *nodeLoad) (zoneCost int) {
	if !p.zoned {
		return 0
	}
	led := p.mayLead(g, s)
	for _, n := range voters {
		if n == s.id || n == without {
			continue
		}
		other := p.nodeTable.find(n)
		if other == nil {
			continue
		}
		led = led || p.mayLead(g, other)
		if s.sharesZone(other) {
			zoneCost += 2
		}
	}

	if !led {
		zoneCost++
	}
	return zoneCost
}

// mayLead reports whether s is in one of the leader zones of g, or g has none.
func (p *planner) mayLead(g *plannedGroup, s *nodeLoad) bool {
	return len(g.leaderZones) == 0 || slices.Contains(g.leaderZones, s.zone)
}

// rank orders nodes. The first element that differs decides.
type rank [7]int

func (a rank) below(b rank) bool { return slices.Compare(a[:], b[:]) < 0 }

func boolToInt(condition bool) int {
	if condition {
		return 1
	}
	return 0
}

// replicasOn is the number of replicas of s, as far as it matters to g. Group 0 has a replica on
// every node anyway.
func (g *plannedGroup) replicasOn(s *nodeLoad) int { return s.replicas * boolToInt(!g.meta) }

// bestCandidate returns the best eligible node outside members to join them in g, in the place of
// without if that is not NoNode. It returns nil if there is none. The lowest id wins a tie. A read
// replica is taken only if that spreads the group better.
func (p *planner) bestCandidate(g *plannedGroup, members []wire.NodeID, without wire.NodeID) (best *nodeLoad) {
	var lowest rank
	for i := range p.nodeTable {
		s := &p.nodeTable[i]
		if !s.eligible || slices.Contains(members, s.id) {
			continue
		}
		reads := !g.meta && p.v.Upgraded && slices.Contains(g.learners, s.id)
		r := rank{
			boolToInt(s.down), boolToInt(s.full && !g.meta), p.zoneCost(g, members, without, s),
			boolToInt(s.unstable), boolToInt(!s.hasSpaceFor(g) && !g.meta), boolToInt(reads), g.replicasOn(s),
		}
		if best == nil || r.below(lowest) {
			best, lowest = s, r
		}
	}
	return best
}

// removalRank ranks the voters of g for removal, the highest first. One that is down goes first
// even if the spread suffers: that is corrected when the node is back, and meanwhile the group
// needs voters that work. In a tie, the leader stays.
func (p *planner) removalRank(g *plannedGroup, voters []wire.NodeID, n wire.NodeID) rank {
	s := p.nodeTable.find(n)
	return rank{
		boolToInt(s.deadFor(g)), boolToInt(s.down), p.zoneCost(g, voters, n, s),
		boolToInt(!g.Members.IsVoter(n)), g.replicasOn(s), boolToInt(n != g.leader),
	}
}

// findReplacement returns a voter of g that should be replaced by another node, and that node. It
// is nil if there is none. All voters must be eligible. A group without a majority could not move,
// and would only take the turn of another.
func (p *planner) findReplacement(g *plannedGroup, voters []wire.NodeID) (from wire.NodeID, to *nodeLoad) {
	if !p.zoned && !p.anyDead && !g.meta || p.nodeTable.quorumMargin(g.Members.Voters) <= 0 {
		return wire.NoNode, nil
	}
	var highest rank
	for _, n := range voters {
		s := p.nodeTable.find(n)
		zoneCost := p.zoneCost(g, voters, n, s)
		if !s.deadFor(g) && zoneCost == 0 {
			continue
		}
		other := p.bestCandidate(g, voters, n)
		if other == nil || other.down || other.full && !g.meta {
			continue
		}
		if !s.deadFor(g) && (other.unstable && !g.meta || p.zoneCost(g, voters, n, other) >= zoneCost) {
			continue
		}
		if r := p.removalRank(g, voters, n); to == nil || !r.below(highest) {
			from, to, highest = n, other, r
		}
	}
	return from, to
}

// chooseVoters returns the voters that g should have: as many as it wants, as few of them dead and
// as well spread as can be, and otherwise those that it has.
func (p *planner) chooseVoters(g *plannedGroup) []wire.NodeID {
	voters := filter(g.voters, p.nodeTable.eligible)
	for len(voters) > g.want {
		firstToRemove := voters[0]
		for _, n := range voters[1:] {
			if !p.removalRank(g, voters, n).below(p.removalRank(g, voters, firstToRemove)) {
				firstToRemove = n
			}
		}
		voters = membership.Without(voters, firstToRemove)
	}

	for len(voters) < g.want {
		voters = membership.With(voters, p.bestCandidate(g, voters, wire.NoNode).id)
	}
	for {
		from, to := p.findReplacement(g, voters)
		if to == nil {
			return voters
		}
		voters = membership.With(membership.Without(voters, from), to.id)
	}
}

// readReplicas returns the learners that the data group g should have beside voters. Without a
// configured number, those that were placed by hand stay. Below upgrade level 3 none does, because
// the next leader of group 0 might be of a version that removes them.
func (p *planner) readReplicas(g *plannedGroup, voters []wire.NodeID) []wire.NodeID {
	want := int(g.Wishes.ReadReplicas)
	learners := filter(g.learners, func(n wire.NodeID) bool {
		return p.v.Upgraded &&
			p.nodeTable.eligible(n) &&
			!slices.Contains(voters, n) &&
			(want == 0 || !p.nodeTable.find(n).dead)
	})
	if want > 0 && len(learners) > want {
		return learners[:want]
	}

	for len(learners) < want {
		s := p.bestCandidate(g, slices.Concat(voters, learners), wire.NoNode)
		if s == nil || !s.acceptsOptionalMove() {
			break
		}
		learners = membership.With(learners, s.id)
	}
	return learners
}
