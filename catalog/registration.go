package catalog

import "flotilla/raft/wire"

// Registration returns what this node tells peer about its catalog when they connect: its applied
// index, its founding mark, and the generation (data directory) that it has on record for peer. It
// sends that generation only if its own data directory is the registered one.
func (s *View) Registration(peer wire.NodeID) wire.Registration {
	r := wire.Registration{Applied: s.Applied, Founded: s.Founded()}
	if self, _ := s.Topology.Find(s.Identity.NodeID); self.Generation == s.Identity.Generation {
		n, _ := s.Topology.Find(peer)
		r.Peer = n.Generation
	}
	return r
}
