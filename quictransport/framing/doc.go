// Package framing encodes and decodes the streams between two nodes. It has no sockets, goroutines
// or clocks; package quictransport makes the decisions.
//
// Each stream carries one kind of traffic, called its lane. It begins with a Preface, which
// identifies the sender and the lane, and goes on with frames. Besides Raft messages, frames carry:
//   - notices (Notice), which are messages between the two nodes that belong to no group;
//   - items (Item), which are the requests, replies, errors and cancellations of the forward lane.
//
// Every frame has a stamp with the sender's epochs. The receiver's fence refuses a frame whose
// epoch is out of date. A frame is filled first, and gets its stamp only when it is written.
//
// Decoded values are bounded and well formed. Memory grows with the bytes that arrive, not with a
// declared length.
//
//	var box framing.Outbox // the sending end of a lane
//	box.AddMessage(&m)
//	stream.Write(box.Sealed(0, fence.Stamp()))
//
//	frames := framing.NewReader(stream, false) // the receiving end
//	frame, err := frames.Next()
//	r := wire.NewReader(frame)
//	stamp, withNotice, err := framing.ReadHead(r) // check the stamp before reading on
//
// The tables of bytes are in quictransport/FORMAT.md.
package framing
