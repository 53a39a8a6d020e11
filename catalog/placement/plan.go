package placement

import (
	"cmp"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Plan decides which nodes should hold the replicas of each group. These nodes are the group's
// wanted members, as opposed to its actual ones. Plan returns the commands that the leader of group
// 0 should propose, or none if the placement is fine. It is deterministic, and the number of
// commands is bounded. It takes into account c, which says for example which nodes are down or
// full.
//
// Propose the commands in order. Each requires the topology version that the previous one produces,
// so it is refused if another change comes between. In that case stop and call Plan again.
//
// Plan does not modify v. The result shares only immutable lists with it.
func (c Conditions) Plan(v *catalog.View) []catalog.Change {
	p := newPlanner(v, c)
	if p.numEligible == 0 {
		return nil // no node could take a replica
	}
	p.planMeta()
	p.repair()
	p.balance()
	p.planLeaders()
	p.retire()
	return p.changes()
}

// Large reports whether v has so many groups that PlanBulk applies.
func Large(v *catalog.View) bool { return len(v.Groups) > bulkGroups }

// Bulk says for which clusters PlanBulk makes a plan: for none, for large ones, or for all.
type Bulk uint8

// The values of Bulk. BulkAlways lets a simulation reach bulk plans with few groups.
const (
	BulkNever Bulk = iota
	BulkIfLarge
	BulkAlways
)

// PlanBulk is like Plan, but for the data groups (all groups but group 0) of a large cluster. It
// moves more groups at a time, in proportion to their number. If it returns nothing, call Plan:
// either there is little to do, or group 0 must be placed first.
//
// Propose the commands together, without waiting for each. They require no topology version,
// because that version rises whenever a moving group reports its members, and they would nearly
// always be refused. Instead, the caller must leave out the groups whose placement has changed
// since v.
func (c Conditions) PlanBulk(v *catalog.View, when Bulk) []catalog.PlaceGroup {
	if when == BulkNever || (when == BulkIfLarge && !Large(v)) {
		return nil
	}
	p := newPlanner(v, c)
	if p.numEligible == 0 || (when == BulkIfLarge && len(p.data) < bulkGroups) {
		return nil
	}

	p.planMeta()
	if p.group0.changed {
		return nil
	}

	// Limit the groups that move at the same time to a share of all groups. For example, of 1,000
	// groups 125 may move (bulkShare is 8).
	maxInMotion := min(max(len(p.data), bulkGroups)/bulkShare, maxBulkMoving)
	p.limits = limits{moving: maxInMotion, changes: maxBulkChanges, leaders: maxInMotion}
	p.repair()
	p.balance()
	p.planLeaders()
	// Return nothing if the changed and the moving groups are few enough for an ordinary Plan.
	if when == BulkIfLarge && len(p.changedGroups) <= maxMovingData && p.moving <= maxMovingData {
		return nil
	}
	return p.placements()
}

// planner holds the state of one call of Plan. It starts from the wanted placement in the catalog.
// Each phase then edits that in memory, and keeps the counts in nodeTable up to date:
//  1. planMeta places group 0. All other groups are "data groups".
//  2. repair finds new members for the data groups that need them.
//  3. balance evens out the nodes' numbers of replicas.
//  4. planLeaders chooses the preferred leaders.
//  5. retire removes the leaving nodes that have no replica left.
//
// At the end, changes turns the edited groups into commands.
//
// A group is "moving" while its members differ from the wanted ones. A node is "eligible" if it may
// be given replicas (catalog.View.Eligible). It is "dead" if it is down and its replicas are to be
// rebuilt elsewhere.
type planner struct {
	v         *catalog.View
	nodeTable nodeTable
	// numEligible is the number of eligible nodes. zoned says that at least one node has a zone,
	// and anyDead that at least one is dead.
	numEligible    int
	zoned, anyDead bool
	// group0 is group 0, and data are the live data groups in order of id. Both include the changes
	// planned so far.
	group0 plannedGroup
	data   []plannedGroup
	// moving counts the data groups that are moving. A group that waits for a recovery, or for
	// nodes that are down (stalled), does not count, because it copies nothing.
	moving int
	// movingInDoubt counts the moving groups whose quorum is in doubt. They may copy or wait for
	// ever, so they have a limit of their own, and hold up no other group.
	movingInDoubt int
	// limits bounds the moving groups, the commands and the changes of leader in one plan.
	limits limits
	// groupsByVoter and searched speed up the search for a group that can move from one node to
	// another. groupsByVoter caches, for each node, the data groups that want it as a voter.
	// searched has, for each such pair of nodes, the position in the first node's list that the
	// search has reached.
	groupsByVoter map[wire.NodeID][]*plannedGroup
	searched      map[move]int
	// changedGroups are the groups that this Plan changes, in that order.
	changedGroups []*plannedGroup
	// retired are the leaving nodes that are in no group any more, and that this Plan removes.
	retired []wire.NodeID
}

// plannedGroup is a group with its planned members and leader, in the fields voters, learners and
// leader. The embedded Group is its unchanged row in the catalog. There, Voters, Learners and
// Leader are what was wanted before this plan, and Members are the actual members. Weight is the
// group's measured load.
type plannedGroup struct {
	*catalog.Group
	Weight
	voters, learners []wire.NodeID
	leader           wire.NodeID
	// moving says that the members differ from the wanted ones, or that one is lost. changed says
	// that this plan changes the group.
	moving, changed bool
	// isGroup0 is true for group 0. targetVoters is how many voters the group should have.
	// leaderZones are the zones in which its leader should be, from the group's settings
	// or else from the cluster's.
	isGroup0     bool
	targetVoters int
	leaderZones  []string
}

func (p *planner) newPlannedGroup(g *catalog.Group) plannedGroup {
	return plannedGroup{
		Group:        g,
		voters:       g.Voters,
		learners:     g.Learners,
		leader:       g.Leader,
		moving:       !g.Settled(),
		targetVoters: wantedVoters(p.v, g, p.numEligible),
		leaderZones:  leaderZonesOf(p.v, g),
	}
}

// wantedVoters returns how many voters the data group g should have. That is its configured
// replication, kept between 1 and wire.MaxMembers, but no more than the number of eligible nodes.
func wantedVoters(v *catalog.View, g *catalog.Group, eligible int) int {
	return min(max(int(min(v.ReplicationOf(g), wire.MaxMembers)), 1), eligible)
}

func newPlanner(v *catalog.View, c Conditions) *planner {
	p := &planner{
		v:         v,
		nodeTable: newNodeTable(v, c),
		data:      make([]plannedGroup, 0, len(v.Groups)),
		searched:  map[move]int{},
	}
	p.limits = limits{moving: maxMovingData, changes: maxChanges, leaders: maxLeaderMoves}
	p.numEligible = p.nodeTable.countEligible()
	p.zoned = p.nodeTable.zoned()
	for _, n := range c.dead(v) {
		if node := p.nodeTable.find(n); node != nil {
			node.dead, p.anyDead = true, true
		}
	}

	// A node's baseDisk is the usage of its disk without any replicas, to which the planned
	// replicas are added later. Begin with the measured usage. countStored, below, subtracts the
	// replicas that the node holds at present.
	load := cmp.Or(c.Load, &Load{})
	for n, disk := range load.Disks {
		if node := p.nodeTable.find(n); node != nil {
			node.baseDisk, node.diskMeasured = disk, true
		}
	}

	for i := range v.Groups {
		g := &v.Groups[i]
		switch {
		case g.ID == wire.MetadataGroup:
			p.group0 = p.newPlannedGroup(g)
			p.group0.isGroup0, p.group0.leaderZones = true, nil
		case !g.Deleted:
			p.data = append(p.data, p.newPlannedGroup(g))
			last := &p.data[len(p.data)-1]
			last.Weight = load.Groups[g.ID]
			if last.Bytes > 0 {
				p.nodeTable.countStored(last)
			}
			p.count(last)
		}
	}
	return p
}

// count adds g's wanted members and leader to the counts in the nodeTable.
func (p *planner) count(g *plannedGroup) {
	p.countReplicas(g, 1)
	p.nodeTable.countLeader(g.leader, 1, g.Weight)
	if g.moving && !p.stalled(g) {
		p.moving++
	}
	if g.moving && p.quorumInDoubt(g) {
		p.movingInDoubt++
	}
}

// quorumInDoubt reports whether g has a dead voter, and has a majority only with the nodes that
// others reach. Those do not help a group in which the planning node votes: it has lost them.
func (p *planner) quorumInDoubt(g *plannedGroup) bool {
	if !p.anyDead || g.Members.IsVoter(p.v.Identity.NodeID) {
		return false
	}
	hasDead, reachedByOthers := false, 0
	for _, n := range g.Members.Voters {
		if node := p.nodeTable.find(n); node != nil {
			hasDead = hasDead || node.dead
			reachedByOthers += boolToInt(node.reachedByOthers)
		}
	}
	margin := p.nodeTable.quorumMargin(g.Members.Voters)
	return hasDead && margin <= 0 && margin+2*reachedByOthers > 0
}

// stalled reports whether the moving group g waits for a recovery, or for nodes that are down: it
// has no majority, or a node that is down is to become a voter.
func (p *planner) stalled(g *plannedGroup) bool {
	if len(g.Lost) > 0 && 2*p.v.LostVoters(g.Group) >= len(g.Members.Voters) {
		return true
	}
	awaited := func(n wire.NodeID) bool {
		node := p.nodeTable.find(n)
		return node != nil && node.down && !g.Members.IsVoter(n)
	}
	return p.nodeTable.quorumMargin(g.Members.Voters) <= 0 || slices.ContainsFunc(g.voters, awaited)
}

// countReplicas adds delta to the counts of g's wanted members.
func (p *planner) countReplicas(g *plannedGroup, delta int) {
	p.nodeTable.count(g.voters, delta, g.Weight)
	p.nodeTable.count(g.learners, delta, g.Weight)
}

// mayChangeMore reports whether this Plan may change another group.
func (p *planner) mayChangeMore() bool { return len(p.changedGroups)+len(p.retired) < p.limits.changes }

// markChanged records that this Plan changes g.
func (p *planner) markChanged(g *plannedGroup) {
	if !g.changed {
		g.changed = true
		p.changedGroups = append(p.changedGroups, g)
	}
}

// placements turns the plan into commands that require no version of the topology.
func (p *planner) placements() (out []catalog.PlaceGroup) {
	for _, g := range p.changedGroups {
		out = append(out, catalog.PlaceGroup{
			ID:       g.ID,
			Voters:   g.voters,
			Learners: g.learners,
			Leader:   g.leader,
		})
	}
	return out
}

// changes turns the plan into commands. Each command raises the topology's version by one, and
// requires the version that the previous one leaves.
func (p *planner) changes() []catalog.Change {
	var out []catalog.Change
	version := p.v.Topology.Version
	for _, c := range p.placements() {
		c.IfVersion = version
		out = append(out, c)
		version++
	}
	for _, n := range p.retired {
		out = append(out, catalog.SetNodeState{
			ID:        n,
			State:     catalog.NodeRemoved,
			IfVersion: version,
		})
		version++
	}
	return out
}

// isInUse reports whether n is an actual or wanted member of a data group, or voter of group 0,
// before this plan.
func (p *planner) isInUse(n wire.NodeID) bool {
	return p.group0.Members.IsVoter(n) || slices.Contains(p.group0.Voters, n) ||
		slices.ContainsFunc(p.data, func(g plannedGroup) bool {
			return g.Members.Contains(n) || g.Wants(n)
		})
}

// retire finds the leaving nodes that are in no group any more, so that the plan removes them.
//
// A node that the catalog shows only as a learner of group 0 is not removed either, until group 0
// reports that the node has left it. That node may have become a voter since the last report, and
// stopping it could then cost the quorum.
func (p *planner) retire() {
	for _, s := range p.nodeTable {
		member := p.group0.Group != nil && (p.group0.Members.Contains(s.id) || p.group0.Wants(s.id))
		if s.state == catalog.NodeLeaving && !p.isInUse(s.id) && !member && p.mayChangeMore() {
			p.retired = append(p.retired, s.id)
		}
	}
}
