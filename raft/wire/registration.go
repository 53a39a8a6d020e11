package wire

// Registration is what a node's catalog says about a connection to one peer.
type Registration struct {
	// Applied is how far the catalog has applied group 0.
	Applied Index
	// Peer is the generation registered for the peer. It is 0 unless the node's own data directory
	// is the registered one.
	Peer Generation
}

// Overrules reports whether a node must accept the sender of r, although its catalog has another
// generation for the sender. applied and own are that node's catalog index and generation.
//
// A node that was down while the sender got a new disk still has the old generation. If the sender
// leads group 0, only the sender can tell it of the new one. The replaced directory never overrules
// the new one: its catalog stops registering it at the very entry that admits the new one. r.Peer
// shows that both catalogs have the same history.
func (r Registration) Overrules(applied Index, own Generation) bool {
	return r.Peer == own && r.Applied > applied
}
