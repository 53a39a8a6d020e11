// Package carrier spreads the bytes of a connection's bulk lanes over further connections to the
// same peer, its carriers (quictransport/DESIGN.md#carriers). Each has a congestion window of its
// own, so that a lost packet slows only a part of the bulk.
//
// The rules are:
//
//  1. A carrier moves only bytes, and only from the node that has dialled it. The lane's own stream
//     says which carrier has the next chunk. So the receiver reads the same frames in the same
//     order, and the fence and the receipts know nothing of carriers.
//  2. There is at most one carrier for each group that sends bulk. A lone group gets none.
//  3. A carrier gets chunks only after the receiver has accepted it.
//  4. The sender closes a carrier, and uses its number again, only when receipts cover its chunks.
//     If they never do, the connection must be replaced.
//  5. Carriers close for a while if they keep losing many packets, or if the path keeps a queue.
//     They may be the cause.
//  6. All carriers end with their connection.
//  7. A lane is at most one window ahead of its receipts, on all carriers together.
//
// # Files
//
//	format.go    the bytes
//	demand.go    how many groups send bulk
//	sender.go    when carriers are opened and closed
//	crowding.go  how many the path has room for
//	outgoing.go  one carrier, at its sender
//	writer.go    the sending end of a lane
//	window.go    how far it may be ahead of the receipts
//	receiver.go  the carriers of the peer
//	reader.go    the receiving end of a lane
package carrier
