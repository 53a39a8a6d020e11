package steward

import (
	"maps"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// successors tracks which nodes have joined the cluster while another one was down. Such a node
// was most likely started in the other's place, as by an autoscaling group, so there is no point in
// waiting for replace-after. A wrong guess only copies replicas needlessly.
//
// Every node keeps this in memory, like its Absences, so a new leader of group 0 needs no
// hand-over. A leader that has restarted since the join waits for replace-after. The zero value is
// ready for use. It is not safe for concurrent use.
type successors struct {
	// view is the catalog at the last call of observe.
	view *catalog.View
	// joinedAt says when the successor of each pair has joined. A join makes a pair with every
	// member. The pair is dropped as soon as that member proves to be alive.
	joinedAt map[succession]time.Time
}

type succession struct{ predecessor, successor wire.NodeID }

// observe notes the nodes that have joined since the last call, and forgets the predecessors that
// have outlived a join. alive reports whether any node reaches a node. The connection of a killed
// process stays open for a while, so a node proves to be alive only if it is reached for longer
// than linger after the join.
func (s *successors) observe(v *catalog.View, alive func(wire.NodeID) bool, linger time.Duration, now time.Time) {
	if s.joinedAt == nil {
		s.joinedAt = map[succession]time.Time{}
	}
	for _, joined := range s.newcomers(v) {
		for _, n := range v.Topology.Nodes {
			s.joinedAt[succession{predecessor: n.ID, successor: joined}] = now
		}
	}
	s.view = v

	maps.DeleteFunc(s.joinedAt, func(pair succession, joinedAt time.Time) bool {
		predecessor, _ := v.Topology.Find(pair.predecessor)
		outlived := alive(pair.predecessor) && now.Sub(joinedAt) > linger
		return outlived || predecessor.State == catalog.NodeRemoved
	})
}

// newcomers returns the nodes that have joined between the last catalog and v. A founder that
// registers is none, and neither is a member with a new disk.
func (s *successors) newcomers(v *catalog.View) (joined []wire.NodeID) {
	if s.view == nil {
		// A node's first catalog has that node already. It may become the leader of group 0.
		meta, _ := v.FindGroup(wire.MetadataGroup)
		self := v.Identity.NodeID
		if v.Incarnation == 1 && meta.SinceOf(self) != 0 && !meta.Origin.Contains(self) {
			return []wire.NodeID{self}
		}
		return nil
	}
	if v.Topology.Version == s.view.Topology.Version {
		return nil
	}
	for _, n := range v.Topology.Nodes {
		was, _ := s.view.Topology.Find(n.ID)
		if n.Generation != 0 && was.Generation == 0 && !s.view.Eligible(was) {
			joined = append(joined, n.ID)
		}
	}
	return joined
}

// succeeded returns the nodes with a successor that is connected and takes replicas.
func (s *successors) succeeded(v *catalog.View, connected func(wire.NodeID) bool) (nodes []wire.NodeID) {
	for pair := range s.joinedAt {
		successor, _ := v.Topology.Find(pair.successor)
		if connected(pair.successor) && v.Eligible(successor) && !slices.Contains(nodes, pair.predecessor) {
			nodes = append(nodes, pair.predecessor)
		}
	}
	return nodes
}
