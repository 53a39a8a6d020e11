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
	content urgency = iota
	// misplaced: a draining node, too few voters or too many.
	misplaced
	// leaving: the group is wanted on a leaving node.
	leaving
	// bereft: the group is wanted on a removed node.
	bereft
	// imported: the keyspace takes no writes until it has voters, so it does not wait for other moves.
	imported
	// rerouted: the group is moving to a node that is no longer eligible. It already counts towards maxMoving.
	rerouted
)

// repair chooses new voters for misplaced data groups, the most urgent first, within the limits.
func (p *planner) repair() {
	var queues [rerouted + 1][]*placed
	for i := range p.data {
		g := &p.data[i]
		if u := p.urgencyOf(g); u != content {
			queues[u] = append(queues[u], g)
		}
	}
	for u := rerouted; u > content; u-- {
		for _, g := range queues[u] {
			if !p.room() || !g.moving && u != imported && !p.mayMove() {
				break
			}
			p.replace(g, p.refill(g))
		}
	}
}

// mayMove reports whether another data group may be set in motion.
func (p *planner) mayMove() bool { return p.moving < p.limits.moving }

// urgencyOf says how urgently g needs other voters. A moving group is left alone while all its targets are eligible.
func (p *planner) urgencyOf(g *placed) urgency {
	if g.Spreading && !g.moving && len(g.voters) < p.want {
		return imported
	}
	worst := content
	if !g.moving && (len(g.voters) != p.want || len(g.learners) > 0) {
		worst = misplaced
	}
	for _, list := range [...][]wire.NodeID{g.voters, g.learners} {
		for _, n := range list {
			s := p.roster.find(n)
			switch {
			case s != nil && s.eligible:
			case g.moving:
				return rerouted
			case s == nil || s.state == catalog.NodeRemoved:
				return bereft
			case s.state == catalog.NodeLeaving:
				worst = leaving
			default:
				worst = max(worst, misplaced)
			}
		}
	}
	return worst
}

// refill returns the voters that g should have: those that may stay, and the nodes with the fewest replicas in
// place of those that may not.
func (p *planner) refill(g *placed) []wire.NodeID {
	voters := filter(g.voters, p.roster.eligible)
	for len(voters) > p.want {
		worst := voters[0]
		for _, n := range voters[1:] {
			if p.burden(g, n) >= p.burden(g, worst) {
				worst = n
			}
		}
		voters = membership.Without(voters, worst)
	}
	for len(voters) < p.want {
		voters = membership.With(voters, p.roster.least(voters).id)
	}
	return voters
}

// burden ranks the voters of g for removal. The node with the most replicas goes first; in a tie the leader stays.
func (p *planner) burden(g *placed, n wire.NodeID) int {
	b := 2 * p.roster.find(n).replicas
	if n == g.leader {
		b--
	}
	return b
}

// replace makes voters the only wanted members of g, and picks a new preferred leader if necessary.
func (p *planner) replace(g *placed, voters []wire.NodeID) {
	p.roster.count(g.voters, -1)
	p.roster.count(voters, 1)
	g.voters, g.learners = voters, nil
	if !g.moving {
		g.moving = true
		p.moving++
	}
	if !slices.Contains(voters, g.leader) {
		p.appoint(g, p.leastLeading(g))
	}
	p.change(g)
}

// balance moves replicas from the node with the most to the one with the fewest. Each move makes the sum of squares
// smaller, so it ends; none is made that would only swap the two.
func (p *planner) balance() {
	for p.room() && p.mayMove() {
		from, to := p.roster.most(), p.roster.least(nil)
		if from == nil || from.replicas-to.replicas < 2 {
			return
		}
		g := p.movable(from.id, to.id)
		if g == nil {
			return // all candidates are already moving
		}
		p.replace(g, membership.With(membership.Without(g.voters, from.id), to.id))
	}
}

// movable returns a group at rest that can move between the two nodes, or nil. It prefers a group with another leader than from.
func (p *planner) movable(from, to wire.NodeID) *placed {
	for _, m := range [...]move{{from, to, false}, {from, to, true}} {
		at := p.searched[m] // groups only start to move during a plan, so none before this has become fit
		for at < len(p.data) && !m.fits(&p.data[at]) {
			at++
		}
		if p.searched[m] = at; at < len(p.data) {
			return &p.data[at]
		}
	}
	return nil
}

// move is a replica's way between two nodes. led says that from is the group's preferred leader.
type move struct {
	from, to wire.NodeID
	led      bool
}

func (m move) fits(g *placed) bool {
	return !g.moving && (g.leader == m.from) == m.led && slices.Contains(g.voters, m.from) && !slices.Contains(g.voters, m.to)
}
