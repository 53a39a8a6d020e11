package bootstrap

import (
	"slices"
	"sync"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Verdict is a tally of the peers that refuse this node for one reason, such as that it was removed
// from the cluster. The node uses it to decide whether to stop. A single peer may lie or lag, so
// its report alone does not stop a node that a quorum accepts. The zero value is ready for use, and
// safe for concurrent use.
type Verdict struct {
	refusers sync.Map // the refusing peers, as keys of type wire.NodeID
}

// Note records that peer has refused this node.
func (d *Verdict) Note(peer wire.NodeID) { d.refusers.Store(peer, true) }

// Retract forgets a refusal by peer.
func (d *Verdict) Retract(peer wire.NodeID) { d.refusers.Delete(peer) }

// Reached reports whether more than half of the other nodes in v refuse self, or several that are a
// majority of group 0. The latter decide even if half of the members are dead.
func (d *Verdict) Reached(self wire.NodeID, v *catalog.View) bool {
	meta, _ := v.FindGroup(wire.MetadataGroup)
	refusingVoters := 0
	others, refusing := 0, 0
	for _, n := range v.Topology.Nodes {
		if n.ID == self || n.State == catalog.NodeRemoved {
			continue
		}
		others++
		if _, refuses := d.refusers.Load(n.ID); refuses {
			refusing++
			if slices.Contains(meta.Members.Voters, n.ID) {
				refusingVoters++
			}
		}
	}
	return 2*refusing > others || (refusingVoters > 1 && 2*refusingVoters > len(meta.Members.Voters))
}

// Unopposed reports whether this node, self, should believe a refusal although only a minority
// refuses it. It should if at least one node refuses it, and self and the peers in accepting are
// not a quorum of group 0 in v.
//
// This complements Reached. Nodes that were removed together still accept each other, so the
// refusals alone may never reach a majority.
func (d *Verdict) Unopposed(self wire.NodeID, v *catalog.View, accepting []wire.NodeID) bool {
	meta, _ := v.FindGroup(wire.MetadataGroup)
	voters := meta.Members.Voters
	accepted := 0
	if len(voters) == 0 { // no leader has reported the members yet, so take the planned voters
		voters = meta.Voters
	}
	for _, id := range voters {
		if id == self || slices.Contains(accepting, id) {
			accepted++
		}
	}
	hasQuorum := 2*accepted > len(voters)
	return d.anyRefuses() && !hasQuorum
}

// anyRefuses reports whether at least one peer refuses this node.
func (d *Verdict) anyRefuses() bool {
	for range d.refusers.Range {
		return true
	}
	return false
}
