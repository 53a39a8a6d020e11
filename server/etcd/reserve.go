package etcd

// Connections last for as long as their clients like, so a few keyspaces that leak them would keep
// all others out. The node closes none of them to make room. An idle connection may be the spare
// one of etcd's client, which needs it to keep its leases when another node stops.
//
// Small keyspaces have a reserve instead, on top of Limits.Connections. A connection in the reserve
// does not count against that limit, so it never takes the place of one that has to reconnect.
// Package budget does the same for memory.
const (
	// The reserve has 1/reservePart as many places as Limits.Connections.
	reservePart = 4
	// A keyspace is small while it has at most 1/smallKeyspacePart as many connections as the
	// reserve has places, and at most maxSmallConnections. The latter suffices for a
	// kube-apiserver's share at one node.
	smallKeyspacePart   = 3
	maxSmallConnections = 128
)

// reserveAdmits reports whether one more connection of scope may have a place in the reserve. l.mu
// is held.
func (l *listener) reserveAdmits(scope limitScope) bool {
	own := l.unsharedConnections + 1
	if scope.sharesLimit {
		own = l.keyspaceConnections[scope.keyspace] + 1
	}
	places := l.cfg.Limits.Connections / reservePart
	// A leaker is small at first too. So nobody may have more than stays free, which leaves
	// something for the next keyspace.
	staysFree := places - l.inReserve - 1
	return own <= min(places/smallKeyspacePart, maxSmallConnections, staysFree)
}

// handshakeLimit returns how many connections may be in their handshake. The process has no files
// to spare for the reserve, so that borrows those of the handshakes while it is in use. It has up
// to 3/32 of all files, and they have 4/32. l.mu is held.
func (l *listener) handshakeLimit() int {
	return min(l.maxHandshakes, max(l.handshakeFiles-l.inReserve, 1))
}
