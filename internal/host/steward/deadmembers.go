package steward

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/raft/voters"
	"flotilla/raft/wire"
)

// deadMembers tracks for how long each dead member has held nothing, for the setting remove-after.
//
// Every node counts in memory, and whichever reaches the time first proposes the removal. So a
// change of group 0's leader delays nothing, and a restart can only delay it. The zero value is
// ready for use. It is not safe for concurrent use.
type deadMembers struct {
	emptySince map[wire.NodeID]time.Time
}

// observe returns the members that are due for removal at the time now, sorted.
func (d *deadMembers) observe(v *catalog.View, c *placement.Conditions, now time.Time) (due []wire.NodeID) {
	dispensable := dispensableMembers(v, c)
	maps.DeleteFunc(d.emptySince, func(n wire.NodeID, _ time.Time) bool { return !slices.Contains(dispensable, n) })
	if d.emptySince == nil {
		d.emptySince = map[wire.NodeID]time.Time{}
	}
	removeAfter := time.Duration(v.ClusterSettings().RemoveAfter) * time.Second
	for _, n := range dispensable {
		if _, known := d.emptySince[n]; !known {
			d.emptySince[n] = now
		}
		if now.Sub(d.emptySince[n]) >= removeAfter {
			due = append(due, n)
		}
	}
	return due
}

// dispensableMembers returns the members whose time counts towards remove-after. They are absent,
// so this node reaches a quorum of group 0, and no node reaches them. There are none during a
// shared outage, whose nodes are expected back.
func dispensableMembers(v *catalog.View, c *placement.Conditions) (nodes []wire.NodeID) {
	if v.ClusterSettings().RemoveAfter == 0 || len(c.Absent) == 0 || len(c.Held(v)) > 0 {
		return nil
	}
	for _, id := range c.Absent {
		// A listed node has never started, and a leaving one is being removed already.
		n, _ := v.Topology.Find(id)
		stays := n.State == catalog.NodeActive || n.State == catalog.NodeDraining
		if stays && !slices.Contains(v.ClusterSettings().Maintenance, id) && holdsNothing(v, id, c.Down) {
			nodes = append(nodes, id)
		}
	}
	return nodes
}

// holdsNothing reports whether no group has, wants or may need a replica on node n. Its copy of the
// catalog does not count, because every node has one.
func holdsNothing(v *catalog.View, n wire.NodeID, down []wire.NodeID) bool {
	for g := range v.Live() {
		holds := g.Members.Contains(n) || g.Wants(n)
		if g.ID == wire.MetadataGroup {
			holds = g.Members.IsVoter(n) || slices.Contains(g.Voters, n)
		}
		// While a group has no quorum, a replica that it has left behind may be the last one.
		if holds || (g.LeftAt(n) != 0 && !hasQuorum(v, g, down)) {
			return false
		}
	}
	return true
}

func hasQuorum(v *catalog.View, g *catalog.Group, down []wire.NodeID) bool {
	return voters.CountMembers(&g.Members, func(id wire.NodeID) voters.Facts {
		n, _ := v.Topology.Find(id)
		return voters.Facts{
			Removed: n.State == catalog.NodeRemoved,
			Lost:    slices.Contains(g.Lost, id),
			Down:    slices.Contains(down, id),
		}
	}).HasQuorum()
}

// removeDead is the action that begins the removal of a dead member, as Admin.RemoveNode does. It
// has no effect unless the topology still has the version on which it was decided.
type removeDead struct {
	node    wire.NodeID
	version uint64
}

func (removeDead) action() {}

// deadMemberTasks returns the task that removes the first member that is due. The removal changes
// the topology's version, so a second one would be refused.
func (o *Observation) deadMemberTasks() []Task {
	if len(o.dueForRemoval) == 0 {
		return nil
	}
	n := o.dueForRemoval[0]
	return []Task{{
		Key:     TaskKey{kind: taskRemoveDead},
		What:    fmt.Sprintf("remove node %d, which is dead", n),
		Actions: []Action{removeDead{node: n, version: o.View.Topology.Version}},
		backoff: backoffAfterRefusal,
	}}
}

// removeDeadMember performs a. A removal cannot be undone, so it first asks the peers once more:
// what they said last may be old, above all if this process was suspended.
func (s *Steward) removeDeadMember(ctx context.Context, a removeDead) error {
	if err := s.cfg.Administrable(); err != nil {
		return err
	}
	if err := s.confirmQuorum(ctx); err != nil {
		return err
	}
	var reached []wire.NodeID
	if s.cfg.ConnectedAt != nil {
		reached = s.askWitnesses(ctx, placement.Down(s.cfg.Meta.View(), s.alive()))
	}
	if slices.Contains(reached, a.node) || s.alive()(a.node) {
		return nil
	}

	r, err := s.propose(ctx, catalog.SetNodeState{ID: a.node, State: catalog.NodeLeaving, IfVersion: a.version})
	if err == nil && r.Outcome == catalog.Done && s.cfg.RemovesDead != nil {
		s.cfg.RemovesDead(a.node)
	}
	return err
}
