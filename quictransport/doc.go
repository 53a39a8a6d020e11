// Package quictransport carries messages between the nodes of one cluster over QUIC. It handles
// sockets, streams, certificates and reconnecting. Every message that reaches a Handler is well
// formed, is addressed to this node, has passed the epoch fence, and comes from the cluster node
// that its certificate names.
//
// A Transport has one UDP socket and uses one connection per peer. The connection has several
// streams, called lanes: a control lane that goes ahead of queued bulk data, append lanes, and
// forward lanes for requests and replies. Send never blocks. A slow, dead or hostile peer does not
// hold up the others.
//
//	cfg := quictransport.Config{Cluster: id, ClusterName: "flotilla", Self: 1, ...}
//	t, err := quictransport.New(cfg)
//	err = t.Start(handler)
//	err = t.SetPeer(2, "10.0.0.2:7400")
//	err = t.Send(2, wire.LaneControl, msgs)
//	...
//	err = t.Close(ctx)
//
// DESIGN.md describes the protocol and its reasons.
//
// # Files
//
//   - The API: transport.go, config.go, limits.go, event.go, stats.go, reason.go (why a connection
//     ended), close.go, path.go (round trips and loss).
//   - Connecting: dial.go, accept.go, ratemeter.go (of handshakes), peers.go (one connection per
//     peer), conn.go, join.go (new nodes).
//   - Checking a peer: ban.go (removed or shut out), generation.go (its data directory), starts.go
//     (reverted or cloned directories), fence.go (epochs).
//   - Lanes: control.go, appends.go, forward.go and serve.go (the two ends of a request),
//     unawaited.go, snapshot.go, receive.go, write.go, lane.go (small or bulk), appendorder.go,
//     sentexpiry.go.
//   - Liveness: clock.go, heartbeat.go (the peer's own interval), progress.go (receipts),
//     deadpeer.go (closed ports), tail.go (fast loss recovery), pathtest.go (why a dial fails).
//   - Broken paths: detour.go, and the package internal/detour.
//   - Bulk on a long path with loss: carriers.go, and the package internal/carrier.
//   - Warnings: errorthrottle.go (repeated errors), socketerrors.go, buffer*.go (small UDP
//     buffers).
package quictransport
