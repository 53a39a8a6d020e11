package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/membership"
	"flotilla/raft/wire"
)

// urgency orders the groups that are not placed as they should be.
type urgency uint8

const (
	wellPlaced urgency = iota
	// misplaced: a draining node, too few voters or too many, or other read replicas than it
	// should have.
	misplaced
	// poorlySpread: its voters could be spread better over the zones.
	poorlySpread
	// leaving: the group is wanted on a leaving node.
	leaving
	// memberLost: the group is wanted on a removed node, or on a dead one that can be replaced.
	memberLost
	// imported: the keyspace takes no writes until it has voters, so it does not wait for
	// other moves.
	imported
	// rerouted: the group is moving to a node that is no longer a good choice. It already counts
	// towards maxMoving.
	rerouted
)

// repair chooses new members for misplaced data groups, within the limits. The most urgent come
// first, and among those the ones that can lose the fewest further voters.
func (p *planner) repair() {
	var queues [rerouted + 1][]*plannedGroup
	for i := range p.data {
		g := &p.data[i]
		if u := p.urgencyOf(g); u != wellPlaced {
			queues[u] = append(queues[u], g)
		}
	}

	slices.SortStableFunc(queues[memberLost], func(a, b *plannedGroup) int {
		return p.nodeTable.quorumMargin(a.Members.Voters) - p.nodeTable.quorumMargin(b.Members.Voters)
	})
	for u := rerouted; u > wellPlaced; u-- {
		for _, g := range queues[u] {
			if !p.mayChangeMore() || !g.moving && u != imported && !p.mayMove() {
				break
			}
			p.replace(g, p.chooseVoters(g))
		}
	}
}

// mayMove reports whether another data group may be set in motion.
func (p *planner) mayMove() bool { return p.moving < p.limits.moving }

// urgencyOf says how urgently g needs other members. A moving group is left alone while all its
// targets are good ones.
func (p *planner) urgencyOf(g *plannedGroup) urgency {
	if g.Spreading && !g.moving && len(g.voters) < g.want {
		return imported
	}
	worst := wellPlaced
	for _, list := range [...][]wire.NodeID{g.voters, g.learners} {
		for _, n := range list {
			s := p.nodeTable.find(n)
			switch {
			case s != nil && s.eligible:
			case g.moving:
				return rerouted
			case s == nil || s.state == catalog.NodeRemoved:
				return memberLost
			case s.state == catalog.NodeLeaving:
				worst = leaving
			default:
				worst = max(worst, misplaced)
			}
		}
	}

	if worst != wellPlaced {
		return worst
	}
	switch from, to := p.findReplacement(g, g.voters); {
	case to != nil && g.moving:
		return rerouted
	case to != nil && p.nodeTable.find(from).dead:
		return memberLost
	case to != nil:
		return poorlySpread
	case !g.moving && (len(g.voters) != g.want || !slices.Equal(g.learners, p.readReplicas(g, g.voters))):
		return misplaced
	}
	return wellPlaced
}

// replace makes voters the wanted ones of g, adjusts its read replicas, and picks a new preferred
// leader if necessary.
func (p *planner) replace(g *plannedGroup, voters []wire.NodeID) {
	p.countReplicas(g, -1)
	g.voters, g.learners = voters, p.readReplicas(g, voters)
	p.countReplicas(g, 1)
	if !g.moving {
		g.moving = true
		p.moving++
	}
	if !slices.Contains(voters, g.leader) {
		p.setLeader(g, p.bestLeader(g))
	}
	p.change(g)
}

// balance moves voters from nodes with many replicas to nodes with few. Each move makes the sum of
// squares smaller, so it ends; none is made that would only swap two counts, or that would spread a
// group worse.
func (p *planner) balance() {
	for p.mayChangeMore() && p.mayMove() {
		g, from, to := p.nextMove()
		if g == nil {
			return
		}
		p.moveReplica(g, from, to)
	}
}

// nextMove returns a move from the fullest node that has one, to the emptiest that can take it. g
// is nil if there is none.
func (p *planner) nextMove() (g *plannedGroup, from, to *nodeLoad) {
	targets := slices.DeleteFunc(p.nodeTable.byReplicas(1), func(s *nodeLoad) bool {
		return !s.acceptsOptionalMove()
	})
	for _, source := range p.nodeTable.byReplicas(-1) {
		for _, target := range targets {
			if source.down || source.replicas-target.replicas < 2 {
				break
			}
			if !source.hasMoreReplicas(target) || target.lowOnSpace && !source.lowOnSpace {
				continue
			}
			if g := p.movable(source, target); g != nil {
				return g, source, target
			}
			// its candidates are moving, and a move between other nodes might have to be undone
			if !p.zoned && p.moving > 0 {
				return nil, nil, nil
			}
		}
	}
	return nil, nil, nil
}

// movable returns a group that is not moving and can move between the two nodes, or nil. It prefers
// a group with another leader than from.
func (p *planner) movable(from, to *nodeLoad) *plannedGroup {
	candidates := p.votingOn(from.id)
	for _, m := range [...]move{{from, to, false}, {from, to, true}} {
		// groups only start to move during a plan, so none before this has become movable
		at := p.searched[m]
		for at < len(candidates) && !p.allows(m, candidates[at]) {
			at++
		}
		p.searched[m] = at
		if at < len(candidates) {
			return candidates[at]
		}
	}
	return nil
}

// votingOn returns the data groups that wanted n as a voter before this plan, by id.
func (p *planner) votingOn(n wire.NodeID) []*plannedGroup {
	if p.voting == nil {
		p.voting = map[wire.NodeID][]*plannedGroup{}
		for i := range p.data {
			for _, voter := range p.data[i].Voters {
				p.voting[voter] = append(p.voting[voter], &p.data[i])
			}
		}
	}
	return p.voting[n]
}

// move is a voter's move between two nodes. led says that from is the group's preferred leader.
type move struct {
	from, to *nodeLoad
	led      bool
}

// allows reports whether g may make the move m for the numbers of replicas. It must give
// rebalancing no cause to undo it.
func (p *planner) allows(m move, g *plannedGroup) bool {
	return (g.leader == m.from.id) == m.led && p.canMove(g, m.from, m.to) &&
		(m.to.hasSpaceFor(g) ||
			m.from.lowOnSpace && m.to.disk().with(g.Bytes).headroom() >= m.from.disk().headroom()) &&
		p.keepsBalance(replicaWork, g, m.from, m.to) && p.keepsBalance(replicaBytes, g, m.from, m.to)
}

// canMove reports whether g is not moving and has a majority, and is spread no worse with its
// replica on to instead of from.
func (p *planner) canMove(g *plannedGroup, from, to *nodeLoad) bool {
	return !g.moving && !g.Wants(to.id) &&
		(slices.Contains(g.learners, from.id) ||
			p.zoneCost(g, g.voters, from.id, to) <= p.zoneCost(g, g.voters, from.id, from)) &&
		p.nodeTable.quorumMargin(g.voters) > 0 && !p.wantsRemoved(g)
}

// moveReplica moves one voter or read replica of g to another node.
func (p *planner) moveReplica(g *plannedGroup, from, to *nodeLoad) {
	exchange := func(list []wire.NodeID) []wire.NodeID {
		if !slices.Contains(list, from.id) {
			return list
		}
		return membership.With(membership.Without(list, from.id), to.id)
	}
	p.countReplicas(g, -1)
	g.learners = exchange(g.learners)
	p.countReplicas(g, 1)
	p.replace(g, exchange(g.voters))
}
