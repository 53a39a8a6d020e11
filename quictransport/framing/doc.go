// Package framing encodes and decodes the streams between two nodes: prefaces, stamped frames,
// notices and the items of the forward lane. It has no sockets, goroutines or clocks; package
// quictransport makes the decisions.
//
// Decoded values are bounded and well formed. Memory grows with the bytes that arrive, not with a
// declared length. A frame is filled first and gets its epoch stamp only when it is written.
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
// The tables of bytes are in docs/internals/format.md.
package framing
