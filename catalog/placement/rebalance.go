package placement

import (
	"cmp"
	"math"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// This file moves replicas and leaders according to their measured load
// (internal/host/steward/DESIGN.md#balancing-by-load). Each group has a Weight, which consists of
// its work (requests per minute) and its bytes. A node's load is the sum of the weights of its
// groups. Relieve moves a replica off a node whose disk is filling ("shedding"), or from a node
// with a high load to one with a low load.
//
// Plan, the ordinary placement, evens out the nodes' numbers of replicas and leaders. So it would
// move another group back for each move made here. Shifts prevent that: they record by how much the
// numbers differ on purpose. If a node has lost two replicas here, its shift is -2, and Plan
// accepts that it has two fewer than the others.
//
// Under a constant load the moves come to an end, because:
//   - Plan makes a move to even out the nodes' counts of replicas or leaders only if that also
//     evens out the counts minus the shifts. A move for load changes a node's count and its shift
//     by the same amount, so it gives Plan no reason to move.
//   - A move for work or for bytes brings the loads of two nodes closer together. So it lowers the
//     sum of the squares of the nodes' loads, which cannot fall forever.
//   - A move for bytes, or for counts, never causes a move for work.
//   - An optional move never takes a replica to a node whose disk would then be close to filling,
//     unless it comes from a node with even less space.

// measure is one way in which nodes are compared.
type measure uint8

const (
	// replicaWork and replicaBytes add up the weights of the groups that a node is a member of.
	replicaWork measure = iota
	replicaBytes
	// leaderWork adds up the work of the groups that a node leads.
	leaderWork
	// numMeasures is the number of measures.
	numMeasures
)

// of returns what a group of weight w adds to m.
func (m measure) of(w Weight) int64 {
	if m == replicaBytes {
		return w.Bytes
	}
	return w.Work
}

// uneven reports whether two nodes, whose loads by measure m are high and low, differ enough for a
// move. The tolerances are in percent: with a tolerance of 20, high must exceed 1.2 times low.
// Small loads are ignored (minBytesGap, minNodeWork).
func (m measure) uneven(high, low int64) bool {
	if m == replicaBytes {
		return high-low >= minBytesGap && 100*high > (100+bytesTolerance)*low
	}
	// Requests arrive at random, so the difference of two counts varies with the square root of
	// their sum. A gap within that noise is no reason to move.
	noise := noiseFactor * math.Sqrt(float64(high+low))
	return high >= minNodeWork && 100*high > (100+workTolerance)*low && float64(high-low) > noise
}

// Shift says how many replicas and leaderships a node has gained through moves for work or bytes.
// The numbers are negative if it has lost some. A Shift travels between nodes, so its fields keep
// their order.
type Shift struct {
	Node     wire.NodeID
	Replicas int `max:"any"`
	Leads    int `max:"any"`
}

// Relief is one round of rebalancing for load or disk space.
type Relief struct {
	// Commands carry out the moves. They stay valid if the topology's version changes. Propose them
	// like the commands of PlanBulk, and call Shifts before the next plan.
	Commands []catalog.PlaceGroup
	// ForRoom, ForWork and ForBytes count the replicas that move, by their reason: disk space, work
	// or size. Leaders counts the leaderships that move for work.
	ForRoom, ForWork, ForBytes, Leaders int

	// from is the catalog on which the round was planned, and shifts are the shifts before
	// the round.
	from   *catalog.View
	shifts []Shift
}

// Relieve rebalances: it moves replicas off nodes whose disks are filling, and evens out the work
// and bytes of the nodes. c is what the planning node knows about the nodes, including their load,
// and v is the catalog. Only a move for disk space wakes a sleeping group.
//
// Call Relieve once each time the nodes have reported their load, and only when Plan has nothing to
// do. One call makes a limited number of moves, so calling it no more often bounds the rate
// of moves.
//
// While a node with replicas is down, Relieve moves only for disk space. The extra load on the
// other nodes is temporary then, and a move uses up a group's redundancy.
func (c Conditions) Relieve(v *catalog.View) Relief {
	r := Relief{from: v}
	// ClusterSettings are the cluster's settings. With CountOnly, the operator has turned off all
	// moves for work and bytes.
	countOnly := v.ClusterSettings().CountOnly
	if !countOnly {
		r.shifts = c.Shifts
	}
	// There is nothing to do unless a node is low on disk space (Tight) or a group is busy.
	if c.Load == nil || (len(c.Tight) == 0 && !c.Load.anyBusy()) {
		return r
	}

	p := newPlanner(v, c)
	r.ForRoom = p.shed()
	replicasAreDown := slices.ContainsFunc(p.nodeTable, func(s plannedNode) bool {
		return s.down && s.replicas > 0
	})
	if !countOnly && !replicasAreDown {
		// At most maxMovingData groups may be changing their members at a time, and p.moving
		// already are.
		r.ForWork = p.evenOut(replicaWork, maxMovingData-p.moving)
		// Even out bytes only in a round without other moves. p.changedGroups lists the groups that
		// the round has changed so far.
		if len(p.changedGroups) == 0 {
			r.ForBytes = p.evenOut(replicaBytes, maxMovingData-p.moving)
		}
		r.Leaders = p.evenOut(leaderWork, maxRebalanceLeaders)
	}
	r.Commands = p.placements()
	return r
}

// Shifts returns the value of Conditions.Shifts for the next plan. now is the catalog after the
// commands were proposed. Commands that have had no effect do not count. Nor do moves for disk
// space, because a node should get its replicas back once it has space for them.
func (r *Relief) Shifts(now *catalog.View) (shifts []Shift) {
	// The table starts with the old shifts and with all counts at 0, so the counts add up what this
	// round has changed. The moves for disk space are the first ForRoom commands.
	nodes := newNodeTable(now, Conditions{Shifts: r.shifts})
	for _, c := range r.Commands[r.ForRoom:] {
		was, _ := r.from.FindGroup(c.ID)
		// If the command has had its effect, subtract the old placement and add the new one.
		if g, _ := now.FindGroup(c.ID); g.Leader == c.Leader && slices.Equal(g.Voters, c.Voters) {
			nodes.count(was.Voters, -1, Weight{})
			nodes.count(g.Voters, 1, Weight{})
			nodes.countLeader(was.Leader, -1, Weight{})
			nodes.countLeader(g.Leader, 1, Weight{})
		}
	}

	for _, s := range nodes {
		shift := Shift{Node: s.id, Replicas: s.shift.Replicas + s.replicas, Leads: s.shift.Leads + s.leads}
		if shift != (Shift{Node: s.id}) {
			shifts = append(shifts, shift)
		}
	}
	return shifts
}

func (l *Load) anyBusy() bool {
	for _, w := range l.Groups {
		if w.Busy {
			return true
		}
	}
	return false
}

// shed moves replicas off the nodes whose disks are filling, and returns the number of moves. A
// disk is filling if it has less free space than minFree. Its headroom is the free space minus
// minFree, and so is negative then. The node that lacks the most space comes first. The space of a
// replica that is already moving away counts as free, and from.departingReplicas counts those
// replicas.
func (p *planner) shed() (moved int) {
	filling := slices.DeleteFunc(p.nodeTable.byReplicas(fewestFirst), func(s *plannedNode) bool {
		return s.down || !s.disk().Filling()
	})
	slices.SortStableFunc(filling, func(a, b *plannedNode) int {
		return cmp.Compare(a.disk().headroom(), b.disk().headroom())
	})
	for _, from := range filling {
		for moved < maxMovingData && from.departingReplicas < maxMovingData {
			// Free a quarter more than the minimum, so that the node is not filling again
			// right away.
			margin := from.disk().minFree() / 4
			g, to := p.chooseGroupToShed(from, margin-from.disk().headroom())
			if g == nil {
				break
			}
			p.moveReplica(g, from, to)
			moved++
			from.departingReplicas++
		}
	}
	return moved
}

// chooseGroupToShed chooses a group to move off the node from, which is neededBytes short of free
// space, and the node that it can go to. It takes the smallest group that frees enough, or else the
// largest. g is nil if no space is lacking or no group can move. A read replica that was placed by
// hand stays.
func (p *planner) chooseGroupToShed(from *plannedNode, neededBytes int64) (g *plannedGroup, to *plannedNode) {
	if neededBytes <= 0 {
		return nil, nil
	}
	// A replica may take footprint times its size on disk, so a group of this size frees enough.
	enough := neededBytes / footprint
	for i := range p.data {
		candidate := &p.data[i]
		if candidate.Bytes == 0 || !candidate.hasMovableReplicaOn(from.id) {
			continue
		}
		if g != nil && !betterToShed(candidate.Bytes, g.Bytes, enough) {
			continue
		}
		if s := p.mostFreeSpace(candidate, from); s != nil {
			g, to = candidate, s
		}
	}
	return g, to
}

// hasMovableReplicaOn reports whether g has a replica on node n that the planner may move. A
// learner is movable only if the setting ReadReplicas has placed it.
func (g *plannedGroup) hasMovableReplicaOn(n wire.NodeID) bool {
	if slices.Contains(g.voters, n) {
		return true
	}
	return g.Settings.ReadReplicas > 0 && slices.Contains(g.learners, n)
}

// betterToShed reports whether it is better to move a group of the size candidate than one of the
// size chosen. A group of the size enough frees all the space that is needed.
func betterToShed(candidate, chosen, enough int64) bool {
	if chosen < enough {
		return candidate > chosen
	}
	return candidate >= enough && candidate < chosen
}

// mostFreeSpace returns the node with the most free space that can take the place of from in g, or
// nil. Only nodes that have reported their free space count.
func (p *planner) mostFreeSpace(g *plannedGroup, from *plannedNode) (best *plannedNode) {
	for i := range p.nodeTable {
		s := &p.nodeTable[i]
		if !s.diskMeasured {
			continue
		}
		if s.acceptsOptionalMove() &&
			s.hasSpaceFor(g) &&
			(best == nil || s.disk().headroom() > best.disk().headroom()) &&
			p.canMove(g, from, s) {
			best = s
		}
	}
	return best
}

// evenOut makes up to limit moves from nodes with a high load by measure m to nodes with a low one,
// and returns the number of moves.
func (p *planner) evenOut(m measure, limit int) (moved int) {
	exhausted := map[move]bool{}
	for ; moved < limit; moved++ {
		g, between := p.nextLoadMove(m, exhausted)
		switch {
		case g == nil:
			return moved
		case m == leaderWork:
			// Only the leadership moves. markChanged adds the group to those that get a command.
			p.setLeader(g, between.to)
			p.markChanged(g)
		default:
			p.moveReplica(g, between.from, between.to)
		}
	}
	return moved
}

// nextLoadMove finds the next move for measure m. It tries the most loaded nodes first as the
// source, and the least loaded first as the target. g is nil if there is no move. Pairs of nodes
// between which no group can move are added to exhausted, and not searched again.
func (p *planner) nextLoadMove(m measure, exhausted map[move]bool) (g *plannedGroup, between move) {
	nodes := slices.DeleteFunc(p.nodeTable.byReplicas(fewestFirst), func(s *plannedNode) bool {
		return s.down
	})
	slices.SortStableFunc(nodes, func(a, b *plannedNode) int {
		return cmp.Compare(a.load[m], b.load[m])
	})
	for _, from := range slices.Backward(nodes) {
		if p.dominatedByOneGroup(m, from) {
			continue
		}
		for _, to := range nodes {
			between = move{from: from, to: to}
			// The remaining targets have an even higher load.
			if !m.uneven(from.load[m], to.load[m]) {
				break
			}
			if to.acceptsOptionalMove() && !exhausted[between] {
				g = p.bestLoadMove(m, from, to)
				if g != nil {
					return g, between
				}
				exhausted[between] = true
			}
		}
	}
	return nil, move{}
}

// dominatedByOneGroup reports whether a single group causes at least nine tenths of the node's load
// by measure m. Moving the node's other groups would then gain little.
func (p *planner) dominatedByOneGroup(m measure, node *plannedNode) bool {
	return slices.ContainsFunc(p.votingOn(node.id), func(g *plannedGroup) bool {
		counts := g.leader == node.id || (m != leaderWork && slices.Contains(g.voters, node.id))
		return counts && 10*m.of(g.Weight) >= 9*node.load[m]
	})
}

// bestLoadMove returns the group whose move brings the loads of the two nodes closest together, or
// nil. It considers only busy groups, so that the move wakes no sleeping group.
func (p *planner) bestLoadMove(m measure, from, to *plannedNode) (best *plannedGroup) {
	gap := from.load[m] - to.load[m]
	smallestGap := gap
	for _, g := range p.votingOn(from.id) {
		weight := m.of(g.Weight)
		// The source loses the weight and the target gains it, so the gap changes by twice the
		// weight. With loads of 100 and 40, a group of weight 20 takes the gap from 60 to 20. A
		// group must not weigh nearly the whole gap, or the two nodes would only trade places, and
		// the next measurement could send the group back.
		gapAfter := max(gap-2*weight, 2*weight-gap)
		if g.Busy && 100*weight <= maxGapPercent*gap && gapAfter < smallestGap && p.mayMoveForLoad(m, g, from, to) {
			best, smallestGap = g, gapAfter
		}
	}
	return best
}

// mayMoveForLoad reports whether g, or for leaderWork only its leadership, may move between the two
// nodes to even out measure m.
func (p *planner) mayMoveForLoad(m measure, g *plannedGroup, from, to *plannedNode) bool {
	switch m {
	case leaderWork:
		// The group must not be changing its members, unless this plan changes it anyway. The new
		// leader must be a voter, and no worse suited than the old one, for example by its zone. A
		// majority of the voters must be up. The catalog would refuse the command if the group is
		// wanted on a removed node.
		return g.leader == from.id &&
			(g.changed || !g.moving) &&
			slices.Contains(g.voters, to.id) &&
			p.leaderPenalty(g, to) <= p.leaderPenalty(g, from) &&
			p.nodeTable.quorumMargin(g.voters) > 0 &&
			!p.wantsRemoved(g)
	case replicaWork:
		// The work that moves must be worth the bytes that have to be copied.
		return g.Work*copyBytesPerRequest >= g.Bytes && to.hasSpaceFor(g) && p.canMove(g, from, to)
	}
	// The measure is replicaBytes. Such a move must not cause a move for work.
	return to.hasSpaceFor(g) && p.canMove(g, from, to) && p.keepsBalance(replicaWork, g, from, to)
}

// keepsBalance reports whether g can move between the two nodes without causing another move for
// measure m. That is so if the target ends up with no more load than the source had. It is also so
// if neither of the two nodes is then uneven with any other node.
func (p *planner) keepsBalance(m measure, g *plannedGroup, from, to *plannedNode) bool {
	weight := m.of(g.Weight)
	low := from.load[m] - weight // the source's load after the move
	high := to.load[m] + weight  // the target's load after the move
	if weight == 0 || p.v.ClusterSettings().CountOnly || high <= from.load[m] {
		return true
	}
	for i := range p.nodeTable {
		other := &p.nodeTable[i]
		if other == from || other == to || !other.eligible || other.down {
			continue
		}
		if m.uneven(high, other.load[m]) || m.uneven(other.load[m], low) {
			return false
		}
	}
	return !m.uneven(high, low)
}
