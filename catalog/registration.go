package catalog

import "flotilla/raft/wire"

// Registration returns what this node sends to peer about its catalog when they connect.
func (s *View) Registration(peer wire.NodeID) wire.Registration {
	r := wire.Registration{Applied: s.Applied}
	if self, _ := s.Topology.Find(s.Identity.NodeID); self.Generation == s.Identity.Generation {
		n, _ := s.Topology.Find(peer)
		r.Peer = n.Generation
	}
	return r
}
