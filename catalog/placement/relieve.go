package placement

import (
	"cmp"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// This file moves replicas and leaders by what was measured (docs/adr/0023). Plan evens out their numbers, and so would move others back
// for each move made here. That is prevented by the shifts, which say by how much the numbers differ on purpose.
//
// With a constant load, all moves end:
//
//   - Plan moves for the numbers only if that also evens them out as they would be without the shifts. Relieve does not change those.
//   - A move for one measure makes the sum of that measure's squares over the nodes smaller.
//   - A move for bytes, or for numbers, gives no cause for a move for work.
//   - No replica moves by choice to a node that would then be filling, unless it comes from one that is worse off.

// measure is one way in which nodes are compared.
type measure uint8

const (
	// replicaWork and replicaBytes add up the weights of the groups that a node is a member of.
	replicaWork measure = iota
	replicaBytes
	// leaderWork adds up the work of those that it leads.
	leaderWork
	measures
)

// of returns what a group of weight w adds to m.
func (m measure) of(w Weight) int64 {
	if m == replicaBytes {
		return w.Bytes
	}
	return w.Work
}

// uneven reports whether a node that has high of m is to give some to one that has low.
func (m measure) uneven(high, low int64) bool {
	if m == replicaBytes {
		return high-low >= leastBytesGap && 100*high > (100+bytesTolerance)*low
	}
	return high >= leastNodeWork && 100*high > (100+workTolerance)*low
}

// Shift says how many replicas and leaderships a node has gained by Relieve, or lost if they are negative. It travels between nodes, so its
// fields keep their order.
type Shift struct {
	Node     wire.NodeID
	Replicas int `max:"any"`
	Leads    int `max:"any"`
}

// Relief is one round of moves for load or room.
type Relief struct {
	// Commands require no topology version. Propose them as those of PlanBulk.
	Commands []catalog.PlaceGroup
	// Shifts are the Conditions.Shifts from then on.
	Shifts []Shift
	// ForRoom, ForWork and ForBytes count the replicas that move, by their reason. Leaders counts the leaderships that move for work.
	ForRoom, ForWork, ForBytes, Leaders int
}

// Relieve moves replicas off nodes that are filling, and evens out the work and bytes of the nodes. Only the former wakes a sleeping group.
// Call it once for each round of readings, when Plan has nothing to do. Its result is bounded, so the rounds bound the rate of moves.
func (c Conditions) Relieve(v *catalog.View) (r Relief) {
	r.Shifts = c.Shifts
	if c.Load == nil || len(c.Filling) == 0 && !c.Load.hasWork() {
		return r
	}
	p := newPlanner(v, c)
	before, resting := slices.Clone(p.roster), p.moving == 0
	r.ForRoom = p.shed()
	if !v.Wishes().CountOnly {
		if resting {
			r.ForWork = p.even(replicaWork, maxMovingData-r.ForRoom)
		}
		if resting && len(p.chosen) == 0 {
			r.ForBytes = p.even(replicaBytes, maxMovingData)
		}
		r.Leaders = p.even(leaderWork, maxReliefLeaders)
	}
	r.Commands, r.Shifts = p.placements(), nil
	for i, s := range p.roster {
		shift := Shift{s.id, s.shift.Replicas + s.replicas - before[i].replicas, s.shift.Leads + s.leads - before[i].leads}
		if s.state != catalog.NodeRemoved && shift != (Shift{Node: s.id}) {
			r.Shifts = append(r.Shifts, shift)
		}
	}
	return r
}

func (l *Load) hasWork() bool {
	for _, w := range l.Groups {
		if w.Work > 0 {
			return true
		}
	}
	return false
}

// shed moves voters off the nodes that are filling, until they will have a little to spare, and returns how many. The node that lacks
// most comes first. A move that is under way counts as done.
func (p *planner) shed() (moved int) {
	filling := slices.DeleteFunc(p.roster.byReplicas(1), func(s *seat) bool { return !s.filling || s.down })
	slices.SortStableFunc(filling, func(a, b *seat) int { return cmp.Compare(a.spare(0), b.spare(0)) })
	for _, from := range filling {
		for moved < maxMovingData && from.shedding < maxMovingData {
			g, to := p.toShed(from, cushion(from.load[replicaBytes])/4-from.spare(0))
			if g == nil {
				break
			}
			p.moveVoter(g, from, to)
			moved++
			from.shedding++
		}
	}
	return moved
}

// toShed returns the smallest group whose move frees what from lacks, or else the largest, and the node that it can go to. g is nil if
// nothing is lacking or can go.
func (p *planner) toShed(from *seat, lack int64) (g *placed, to *seat) {
	if lack <= 0 {
		return nil, nil
	}
	enough := lack / footprint
	for _, other := range p.votingOn(from.id) {
		better := g == nil || g.Bytes < enough && other.Bytes > g.Bytes || other.Bytes >= enough && other.Bytes < g.Bytes
		if other.Bytes == 0 || !better {
			continue
		}
		if s := p.roomiest(other, from); s != nil {
			g, to = other, s
		}
	}
	return g, to
}

// roomiest returns the node with the most room that can take the place of from in g, or nil.
func (p *planner) roomiest(g *placed, from *seat) (best *seat) {
	for i := range p.roster {
		if s := &p.roster[i]; s.open() && s.holds(g) && (best == nil || s.spare(0) > best.spare(0)) && p.canMove(g, from, s) {
			best = s
		}
	}
	return best
}

// even makes up to limit moves from nodes with much of m to nodes with little, and returns how many.
func (p *planner) even(m measure, limit int) (moved int) {
	hopeless := map[move]bool{}
	for ; moved < limit; moved++ {
		g, way := p.nextRelief(m, hopeless)
		switch {
		case g == nil:
			return moved
		case m == leaderWork:
			p.appoint(g, way.to)
			p.change(g)
		default:
			p.moveVoter(g, way.from, way.to)
		}
	}
	return moved
}

// nextRelief returns a move from the node with most of m that has one, to the node with least that can take it. g is nil if there is none.
// It adds the ways on which it has found nothing to hopeless, and does not search them again.
func (p *planner) nextRelief(m measure, hopeless map[move]bool) (g *placed, way move) {
	seats := slices.DeleteFunc(p.roster.byReplicas(1), func(s *seat) bool { return s.down })
	slices.SortStableFunc(seats, func(a, b *seat) int { return cmp.Compare(a.load[m], b.load[m]) })
	for _, from := range slices.Backward(seats) {
		if p.dominated(m, from) {
			continue
		}
		for _, to := range seats {
			if way = (move{from: from, to: to}); !m.uneven(from.load[m], to.load[m]) {
				break
			}
			if to.open() && !hopeless[way] {
				if g = p.bestRelief(m, from, to); g != nil {
					return g, way
				}
				hopeless[way] = true
			}
		}
	}
	return nil, move{}
}

// dominated reports whether one group makes nine tenths of what s has of m. Moving all the others would gain little.
func (p *planner) dominated(m measure, s *seat) bool {
	return slices.ContainsFunc(p.votingOn(s.id), func(g *placed) bool {
		counts := g.leader == s.id || m != leaderWork && slices.Contains(g.voters, s.id)
		return counts && 10*m.of(g.Weight) >= 9*s.load[m]
	})
}

// bestRelief returns the group whose move brings the two nodes closest together in m, or nil. The group must have work, and so be awake.
// It must weigh clearly less than the gap, or the next measurement could send it back.
func (p *planner) bestRelief(m measure, from, to *seat) (best *placed) {
	gap := from.load[m] - to.load[m]
	left := gap
	for _, g := range p.votingOn(from.id) {
		weight := m.of(g.Weight)
		if after := max(gap-2*weight, 2*weight-gap); g.Work > 0 && 5*weight <= 3*gap && after < left && p.mayRelieve(m, g, from, to) {
			best, left = g, after
		}
	}
	return best
}

func (p *planner) mayRelieve(m measure, g *placed, from, to *seat) bool {
	switch m {
	case leaderWork:
		return g.leader == from.id && (g.changed || !g.moving) && slices.Contains(g.voters, to.id) &&
			p.standing(g, to) <= p.standing(g, from) && p.roster.margin(g.voters) > 0 && !p.wantsRemoved(g)
	case replicaWork:
		return g.Work*bytesPerWork >= g.Bytes && to.holds(g) && p.canMove(g, from, to)
	}
	return to.holds(g) && p.canMove(g, from, to) && p.harmless(replicaWork, g, from, to)
}

// harmless reports whether a move of g gives no cause for a move for m: it evens out the two nodes, or leaves them even with all others.
func (p *planner) harmless(m measure, g *placed, from, to *seat) bool {
	weight := m.of(g.Weight)
	low, high := from.load[m]-weight, to.load[m]+weight
	if weight == 0 || high <= from.load[m] {
		return true
	}
	for i := range p.roster {
		if s := &p.roster[i]; s != from && s != to && s.eligible && !s.down && (m.uneven(high, s.load[m]) || m.uneven(s.load[m], low)) {
			return false
		}
	}
	return !m.uneven(high, low)
}
