package wire

// Registration is what a node's catalog says about a connection to one peer. The catalog is the
// state of group 0. It registers one Generation, which identifies a data directory, for each node,
// and a node normally refuses a peer that runs from another directory.
type Registration struct {
	// Applied is how far the catalog has applied group 0.
	Applied Index
	// Peer is the generation registered for the peer. It is 0 unless the node's own data directory
	// is the registered one.
	Peer Generation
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
