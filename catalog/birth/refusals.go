package birth

import (
	"sync"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Verdict is a tally of the peers that refuse this node for one reason. A single peer may lie or lag, so only a majority
// counts. The zero value is ready; safe for concurrent use.
type Verdict struct {
	by sync.Map // the keys are wire.NodeID
}

// Note records that peer has refused this node.
func (d *Verdict) Note(peer wire.NodeID) { d.by.Store(peer, true) }

// Retract forgets a refusal by peer.
func (d *Verdict) Retract(peer wire.NodeID) { d.by.Delete(peer) }

// Reached reports whether more than half of the other nodes in v refuse self.
func (d *Verdict) Reached(self wire.NodeID, v *catalog.View) bool {
	others, refusing := 0, 0
	for _, n := range v.Topology.Nodes {
		if n.ID == self || n.State == catalog.NodeRemoved {
			continue
		}
		others++
		if _, refuses := d.by.Load(n.ID); refuses {
			refusing++
		}
	}
	return 2*refusing > others
}
