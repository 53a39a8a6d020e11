package wire

// Registration is what a node tells a peer about its own catalog, the state of group 0. The catalog
// registers one data directory (a Generation) for each node, and a node normally refuses a peer
// that runs from another directory. A Registration lets the receiver see that its own catalog is
// the outdated one; see Overrules.
type Registration struct {
	// Applied is the index up to which the sender's catalog has applied group 0.
	Applied Index
	// Peer is the generation that the sender's catalog registers for the receiver. It is 0 if the
	// sender does not itself run from its registered data directory.
	Peer Generation
	// Founded is the founding mark in the sender's catalog.
	Founded Founding
}

// Overrules reports whether a node must accept the sender of r, although the node's catalog has
// another generation for the sender. applied and own are the receiving node's catalog index and
// generation.
//
// Example: B is down while A gets a new disk, so B's catalog still has A's old generation. If A now
// leads group 0, only A can tell B of the new one. B therefore accepts A if A's catalog is further
// ahead. That catalog must also register B's own generation (r.Peer), which shows that both
// catalogs have the same history.
//
// A process that runs from A's old directory can never get accepted in this way. To be further
// ahead, its catalog would have to include the entry that registers the new directory. From that
// entry on, the old directory is not the registered one, so it sends 0 in r.Peer.
func (r Registration) Overrules(applied Index, own Generation) bool {
	return r.Peer == own && r.Applied > applied
}
